"""Real servers compare their states, also beside Consul and an older release (docs/design/consensus.md)."""

import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    until,
)
from tests.support.digest_support import edit_snapshot

pytestmark = [*needs_consul, pytest.mark.nightly, pytest.mark.timeout(400)]

_OFTEN = (
    sys.executable,
    "-c",
    (
        "import runpy; from proconsul.server.integrity import comparison;"
        " comparison.INTERVAL_S = 5; runpy.run_module('proconsul', run_name='__main__')"
    ),
)


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path)) as started:
        yield started


def _start(agents: Agents, command: tuple[str, ...], name: str) -> AgentProcess:
    others = [agent.address for agent in agents.all]
    return agents.server(command, name, bootstrap_expect=3, retry_join=others, autopilot=KEEP_DEAD)


def _gauge(server: AgentProcess, name: str) -> float:
    rows = server.get("/v1/agent/metrics")["Gauges"]
    return {row["Name"].rpartition("integrity.")[2]: row["Value"] for row in rows}[name]


def _value(server: AgentProcess) -> bytes:
    return server.request("GET", "/v1/kv/k?stale&raw")[2]


def test_a_server_that_starts_from_an_edited_snapshot_exits_and_is_repaired(agents: Agents) -> None:
    first, _, faulty = (_start(agents, _OFTEN, name) for name in ("s1", "s2", "s3"))
    until(lambda: first.put("/v1/kv/k", b"correct"))
    until(lambda: _value(faulty) == b"correct")
    assert faulty.request("GET", "/v1/snapshot?stale")[0] == 200
    faulty.stop()
    for path in faulty.path.glob("data/raft/snapshots/*"):
        edit_snapshot(path, fixes_checksum=True)

    assert faulty.start().wait_exit(120) == 1
    assert "s3 differed from that of the majority" in faulty.log()
    assert "s1 and s3 differ" in first.log()
    faulty.start()
    until(lambda: _value(faulty) == b"correct" and _gauge(faulty, "verifiedIndex"))
    assert _gauge(faulty, "alerts") == 1
    kept = max(faulty.path.glob("data/raft.set-aside-*/snapshots/*/state.bin"))
    assert "Y29ycnVwdA==" in faulty.cli(OURS, "snapshot", "decode", str(kept))[1]


def test_consul_ignores_checkpoints(agents: Agents) -> None:
    ours = [_start(agents, _OFTEN, name) for name in ("s1", "s2", "s3")]
    until(ours[0].leader)
    consul = _start(agents, THEIRS, "consul")
    for value in (b"before", b"after"):
        until(lambda value=value: ours[0].put("/v1/kv/k", value))
        until(lambda value=value: _value(consul) == value)
        index = ours[0].index("/v1/kv/k")
        until(lambda index=index: all(_gauge(server, "verifiedIndex") > index for server in ours))
    assert not any(_gauge(server, "alerts") for server in ours)
    assert "unknown message type" not in consul.log()
    assert "StateDigest" not in consul.log()
