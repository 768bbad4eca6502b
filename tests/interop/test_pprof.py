"""Go's own `pprof` fetches and reads the profiles of an agent."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.interop.agent_support import OURS, AgentProcess, Agents, ready
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    with closing(Agents(tmp_path_factory.mktemp("pprof"))) as agents:
        yield ready(agents.server(OURS, "s1", enable_debug=True))


def _top(agent: AgentProcess, profile: str) -> str:
    """Returns the table that pprof prints, and keeps the agent busy meanwhile."""
    url = f"http://{agent.address}:8500/debug/pprof/{profile}"
    environment = {**os.environ, "PPROF_TMPDIR": str(agent.path)}
    table = agent.path / "top"
    command = [peers.go(), "tool", "pprof", "-top", "-nodefraction=0", f"-output={table}", url]
    with subprocess.Popen(command, env=environment) as pprof:
        while pprof.poll() is None:
            agent.get("/v1/agent/self")
    assert pprof.returncode == 0
    return table.read_text()


def test_the_cpu_profile_names_the_function_that_responds(agent: AgentProcess) -> None:
    table = _top(agent, "profile?seconds=3")
    assert "Type: cpu" in table
    assert "HttpApi." in table


def test_the_heap_profile_names_the_types_in_memory(agent: AgentProcess) -> None:
    table = _top(agent, "heap")
    assert "Type: inuse_space" in table
    assert "dict" in table


def test_the_goroutine_profile_names_the_tasks(agent: AgentProcess) -> None:
    table = _top(agent, "goroutine")
    assert "Type: goroutine" in table
    assert "AntiEntropy.run" in table
