"""One server of a secondary datacenter that has never reached its primary."""

import json
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.interop.agent_support import OURS, AgentProcess, Agents, ready, until

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    with closing(Agents(tmp_path_factory.mktemp("lone"))) as agents:
        config = {"connect": {"enabled": True}, "raft_snapshot_interval": "50ms"}
        yield ready(agents.server(OURS, "s1", primary_datacenter="other", **config))


def test_a_ca_that_is_not_initialized_gives_an_error_and_no_empty_bundle(
    server: AgentProcess,
) -> None:
    """Consul #11514."""
    for path in ("connect/ca/roots", "connect/ca/roots?pem=true", "agent/connect/ca/roots"):
        assert server.request("GET", f"/v1/{path}")[::2] == (
            500,
            b"CA has not finished initializing",
        )


def test_a_reload_changes_when_the_log_is_compacted(server: AgentProcess) -> None:
    """Consul #10129."""
    assert "snapshot up to index" not in server.log()
    changed = {"raft_snapshot_threshold": 1, "raft_trailing_logs": 1}
    (server.path / "agent.json").write_text(json.dumps(server.config | changed))
    server.put("/v1/agent/reload")
    until(lambda: "snapshot up to index" in server.log())
    assert "needs a restart" not in server.log()
