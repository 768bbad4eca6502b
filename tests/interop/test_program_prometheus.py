"""Prometheus finds its targets in our catalog (`consul_sd_configs`)."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.interop.acl_support import call_json
from tests.interop.agent_support import AgentProcess, until
from tests.interop.programs_support import denying_client, denying_server, fetch, running, token_for
from tests.support import peers
from tests.support.certs import TestAuthority

pytestmark = [pytest.mark.peer, pytest.mark.ci]

RULES = """
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service "web" { policy = "read" }
"""
PORT = 9090


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    with denying_server(tmp_path_factory.mktemp("prometheus")) as server:
        yield server


@contextmanager
def prometheus(
    program: str, server: AgentProcess, discovery: dict[str, Any], tmp_path: Path
) -> Iterator[Callable[[], list[dict[str, Any]]]]:
    """Runs Prometheus, and yields a function that returns the labels of its targets."""
    relabelling = {"source_labels": ["__meta_consul_service"], "target_label": "job"}
    scrape = {"job_name": "c", "consul_sd_configs": [discovery], "relabel_configs": [relabelling]}
    (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": [scrape]}))
    command = [
        program, f"--config.file={tmp_path / 'prometheus.yml'}",
        f"--storage.tsdb.path={tmp_path / 'data'}", f"--web.listen-address={server.address}:{PORT}",
    ]  # fmt: skip

    def targets() -> list[dict[str, Any]]:
        status, text = fetch(server.address, PORT, "/api/v1/targets?state=active")
        assert status == 200
        return [target["discoveredLabels"] for target in json.loads(text)["data"]["activeTargets"]]

    with running(command, tmp_path / "log"):
        yield targets


def test_targets_follow_the_catalog(server: AgentProcess, tmp_path: Path) -> None:
    discovery = {
        "server": f"{server.address}:8500",
        "token": token_for(server, RULES),
        "tags": ["metrics"],
        "refresh_interval": "1s",
    }
    web = {"Name": "web", "Port": 80, "Address": "127.0.0.9", "Meta": {"team": "a"}}
    register = "/v1/agent/service/register"
    call_json(server, "PUT", register, {**web, "ID": "web1", "Tags": ["metrics"]})
    call_json(server, "PUT", register, {**web, "ID": "web2", "Port": 81})
    call_json(server, "PUT", register, {"Name": "hidden", "Port": 82, "Tags": ["metrics"]})
    with prometheus(peers.prometheus(), server, discovery, tmp_path) as targets:
        # Prometheus takes news of its targets every 5 s
        (found,) = until(targets)
        assert found["__address__"] == "127.0.0.9:80"
        assert found["__meta_consul_node"] == "srv"
        assert found["__meta_consul_dc"] == "dc1"
        assert found["__meta_consul_health"] == "passing"
        assert found["__meta_consul_tags"] == ",metrics,"
        assert found["__meta_consul_service_metadata_team"] == "a"
        call_json(server, "PUT", register, {**web, "ID": "web2", "Port": 81, "Tags": ["metrics"]})
        call_json(server, "PUT", "/v1/agent/service/deregister/web1")
        until(lambda: [target["__address__"] for target in targets()] == ["127.0.0.9:81"])


@pytest.mark.nightly
def test_300_services_are_watched_over_a_few_connections(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).issue("https", ["localhost"])
    https = {"cert_file": files.certificate, "key_file": files.key}
    with denying_client(tmp_path, ports={"dns": -1, "https": 8501}, **https) as agent:

        def register(number: int, port: int) -> None:
            service = {"Service": f"web{number}", "Port": port}
            row = {"Node": f"n{number}", "Address": "127.0.0.9", "Service": service}
            call_json(agent, "PUT", "/v1/catalog/register", row)

        for number in range(300):
            register(number, 80)
        discovery = {
            "server": f"{agent.address}:8501",
            "scheme": "https",
            "tls_config": {"ca_file": files.ca, "server_name": "localhost"},
            "token": token_for(agent, RULES.replace("service ", "service_prefix ")),
            "refresh_interval": "1s",
        }
        with prometheus(peers.prometheus_with_http2(), agent, discovery, tmp_path) as targets:
            until(lambda: len(targets()) == 300, interval_s=0.5)
            register(299, 81)
            until(lambda: "127.0.0.9:81" in str(targets()), interval_s=0.5)
            sockets = ["ss", "-Htn", "state", "established", "src", discovery["server"]]
            until(
                lambda: 0 < len(subprocess.check_output(sockets).splitlines()) <= 3, interval_s=0.5
            )
            assert "Error refreshing" not in (tmp_path / "log").read_text()
