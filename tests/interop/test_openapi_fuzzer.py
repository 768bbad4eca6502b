"""Schemathesis finds no response that violates the served description, and no unhandled exception.

FUZZ_SECONDS   starts longer rounds with random seeds for this long; without it, one short round has seed 1
FUZZ_SEED      the first seed, to repeat a failure
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev import netns
from proconsul.interfaces.http.routes import OPERATIONS
from tests.interop.agent_support import ROOT
from tests.support import peers

_SECONDS = float(os.environ.get("FUZZ_SECONDS", "0"))
pytestmark = [pytest.mark.nightly, pytest.mark.netns, pytest.mark.timeout(900 + _SECONDS)]

FAULTY_AGENT = """
from proconsul.cli.main import main
from proconsul.interfaces.http import agent, views

member = views.member
views.member = lambda row: member(row) | {"Colour": "blue"}
agent.VERSION = 7
agent.platform = None
main()
"""


def fuzz(folder: Path, *options: str) -> dict[str, Any]:
    """Runs the agents and the fuzzer in a network that has only loopback, and returns the report."""
    peers.namespaces()
    namespace = f"pc{os.getpid()}-openapi"
    command = [sys.executable, "-m", "tests.interop.openapi_fuzzer", str(folder), *options]
    netns.add(namespace)
    try:
        done = subprocess.run(
            netns.command(namespace, command),
            cwd=ROOT,
            env=os.environ | {"PYTHONHASHSEED": "1"},
            capture_output=True,
            text=True,
            check=False,
        )
    finally:
        netns.remove(namespace)
    assert done.returncode == 0, f"{options}\n{done.stderr}\n{done.stdout}"
    return json.loads(done.stdout)


def test_generated_requests_get_described_responses_and_raise_nothing(tmp_path: Path) -> None:
    deadline = time.monotonic() + _SECONDS
    seed = int(os.environ.get("FUZZ_SEED") or (time.time_ns() % 10**9 if _SECONDS else 1))
    while True:
        report = fuzz(tmp_path / str(seed), f"--seed={seed}", f"--examples={20 if _SECONDS else 2}")
        faults = [f"{fault}\nafter {request}" for fault, request in report["faults"].items()]
        assert not faults, "\n\n".join([f"FUZZ_SEED={seed}", *faults])
        left_out = {operation.id for operation in OPERATIONS} - set(report["sent"])
        assert left_out == {"agent.monitor", "agent.stream_metrics", "agent.leave"}
        # Errors always conform, so a run in which the agents refuse most requests would prove nothing.
        assert len(report["succeeded"]) > 0.85 * len(OPERATIONS), seed
        if time.monotonic() > deadline:
            return
        seed += 1


def test_an_exception_a_wrong_type_and_an_undeclared_field_are_found(tmp_path: Path) -> None:
    report = fuzz(tmp_path, "--only=agent.(host|version|members)", f"--agent={FAULTY_AGENT}")
    faults = {fault.partition(":")[0]: fault for fault in report["faults"]}
    assert "AttributeError" in faults["agent.host"]
    assert '7 is not of type "string"' in faults["agent.version"]
    assert "Colour" in faults["agent.members"]
