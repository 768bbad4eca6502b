"""An agent runs on every machine, so it loads large libraries only when it needs them."""

import subprocess
import sys

import pytest


@pytest.mark.ci
def test_an_agent_starts_without_the_libraries_that_few_agents_need() -> None:
    code = "import sys, proconsul.cli.agent.run, proconsul.app.agent; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    large = {"cryptography", "h2", "google.protobuf", "dnslib", "tarfile", "difflib", "pickle"}
    large |= {"proconsul.config.sockaddr_functions", "proconsul.telemetry.metrics_push"}
    large |= {"proconsul.federation.status.collector", "proconsul.raft.snapshot_archive", "gzip"}
    large |= {"proconsul.app.watches", "proconsul.domain.api.watches", "proconsul.audit"}
    assert large.intersection(loaded) == set()


def test_joining_addresses_loads_no_providers() -> None:
    code = (
        "import asyncio, sys; from proconsul.cluster.discovery.resolver import JoinResolver;"
        "asyncio.run(JoinResolver().join_addresses(['10.0.0.1'])); print(*sys.modules)"
    )
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {"proconsul.cluster.discovery.cloud", "importlib.metadata"}.isdisjoint(loaded)


@pytest.mark.nightly
def test_a_server_starts_without_the_libraries_for_acme_and_alerts() -> None:
    code = "import sys, proconsul.app.server; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {"proconsul.mesh.edge.acme.routine", "proconsul.diagnostics.alerts.endpoints"} <= {
        *loaded
    }
    assert {"acme", "apprise", "josepy", "requests"}.isdisjoint(loaded)
