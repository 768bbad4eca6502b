"""Our agents start in the data directories of Consul, and Consul starts there again."""

import hashlib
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
    current,
    ready,
    until,
)
from tests.interop.quorum_support import MixedQuorum

pytestmark = [pytest.mark.nightly, pytest.mark.given("CONSUL")]

KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path)) as agents:
        yield agents


def _hashes(agent: AgentProcess) -> set[tuple[Path, str]]:
    """Both programs append to Serf's snapshots."""
    files = (p for p in (agent.path / "data").rglob("*") if p.is_file() and p.suffix != ".snapshot")
    return {(path, hashlib.sha256(path.read_bytes()).hexdigest()) for path in files}


def _become(agent: AgentProcess, command: tuple[str, ...]) -> None:
    agent.stop()
    agent.command = command
    agent.start()


@pytest.mark.parametrize("store", ["1.8", "wal"])
def test_a_killed_voter_is_taken_over_and_given_back(agents: Agents, store: str) -> None:
    consul = THEIRS if store == "1.8" else current()
    config = {} if store == "1.8" else {"raft_logstore": {"backend": store}}
    first, *others = (
        agents.server(consul, name, bootstrap_expect=3, encrypt=KEY, autopilot=KEEP_DEAD, **config)
        for name in "abc"
    )
    for other in others:
        until(lambda o=other: first.put(f"/v1/agent/join/{o.address}") is None)
    ready(first).put("/v1/kv/before", "1")
    assert first.request("GET", "/v1/snapshot?stale")[0] == 200
    node_id = first.get("/v1/agent/self")["Config"]["NodeID"]
    del first.config["encrypt"]

    for count in (1, 2):
        first.stop()
        ours = {"raft", "raft-proconsul", "history"}
        before = {row for row in _hashes(first) if ours.isdisjoint(row[0].parts)}
        _become(first, OURS)
        until(lambda n=count: first.log().count("took over from Consul") == n)
        until(lambda: first.get("/v1/kv/before?stale"))
        assert first.get("/v1/agent/self")["Config"]["NodeID"] == node_id
        first.put(f"/v1/kv/{count}", "1")
        assert before <= _hashes(first)
        first.put("/v1/agent/leave")
        first.wait_exit()
        first.config["retry_join"] = [others[0].address]
        _become(first, consul)
        until(lambda n=count: first.log().count("not a directory") >= n)
        first.wait_exit()
        (first.path / "data/raft").unlink()
        (first.path / "data/server_metadata.json").unlink(missing_ok=True)
        first.start()
        until(lambda n=count: first.get(f"/v1/kv/{n}?stale"))


def test_a_lone_server_keeps_its_files_and_does_not_start_empty(agents: Agents) -> None:
    acl = {"enabled": True, "enable_token_persistence": True}
    agent = ready(agents.server(current(), "s", acl=acl, encrypt=KEY))
    sidecar = {"SidecarService": {"Proxy": {"EnvoyExtensions": [{"Name": "builtin/lua"}]}}}
    for service in ({"Name": "web", "Connect": sidecar}, {"Name": "gone"}):
        agent.put("/v1/agent/service/register", {**service, "Port": 1, "Check": {"TTL": "1h"}})
    agent.put("/v1/agent/check/warn/service:web")
    agent.put("/v1/agent/token/agent_recovery", {"Token": "recover"})
    agent.put("/v1/kv/k", "1")
    agent.stop()
    before = _hashes(agent)

    _become(agent, OURS)
    until(lambda: "there are none. Start Consul here again" in agent.log())
    assert not agent.leader()
    assert agent.get("/v1/agent/self?token=recover")
    agent.config["acl"] = {}
    _become(agent, OURS)
    assert set(until(lambda: agent.get("/v1/agent/services"))) == {
        "web",
        "web-sidecar-proxy",
        "gone",
    }
    assert agent.get("/v1/agent/checks")["service:web"]["Status"] == "warning"
    assert before <= _hashes(agent)
    agent.put("/v1/agent/service/deregister/gone")

    _become(agent, current())
    assert ready(agent).get("/v1/kv/k")
    assert set(agent.get("/v1/agent/services")) == {"web", "web-sidecar-proxy"}
    assert len(agent.get("/v1/agent/checks")) == 3


def test_a_killed_voter_is_taken_over_under_our_leader(agents: Agents) -> None:
    cluster = MixedQuorum(agents, "ooc")
    cluster.led_by(ours=True)
    server = cluster.servers[2]
    server.put("/v1/kv/k", "1")
    _become(server, OURS)
    until(lambda: "took over from Consul" in server.log())
    cluster.leader().stop()
    until(lambda: server.get("/v1/kv/k?consistent"))
