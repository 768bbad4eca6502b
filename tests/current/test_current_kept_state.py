"""A quorum with a current Consul that has a peering, and uses the features that we lack.

With `PROCONSUL_RECORD=1`, this rewrites tests/golden/kept/history.msgpack.xz.
"""

import json
import lzma
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.system_metadata import SERVER_TOKEN
from proconsul.raft.store import LmdbStore
from proconsul.state.fsm import Fsm
from proconsul.wire.msgpack import pack
from proconsul.wire.raft import encode_entry
from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    ROOT,
    STEADY,
    AgentProcess,
    Agents,
    current,
    ready,
    until,
)
from tests.interop.quorum_support import insist, leader_of, voters
from tests.support.kept_records import assert_same_records, records_in, replayed, state_in

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(400),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

COMMON: dict[str, Any] = {
    "disable_update_check": True,
    "connect": {"enabled": True},
    "performance": {**STEADY, "raft_multiplier": 5},
    "autopilot": {**KEEP_DEAD, "server_stabilization_time": "1s", "last_contact_threshold": "2s"},
}
AUTHZ = {
    "Name": "builtin/ext-authz",
    "Arguments": {"Config": {"GrpcService": {"Target": {"URI": "127.0.0.1:9191"}}}},
}
GATEWAY = {
    "Kind": "api-gateway",
    "Name": "edge",
    "Listeners": [{"Name": "l", "Port": 1, "Protocol": "tcp"}],
}
ENTRIES = (
    GATEWAY,
    {"Kind": "tcp-route", "Name": "r", "Parents": [{"Name": "edge"}], "Services": [{"Name": "web"}]},
    {"Kind": "service-defaults", "Name": "api", "Protocol": "http", "EnvoyExtensions": [AUTHZ]},
    {"Kind": "service-resolver", "Name": "api", "Redirect": {"Service": "db", "Peer": "east"}},
    {"Kind": "service-resolver", "Name": "web", "Failover": {"*": {"Targets": [{"Peer": "east"}]}}},
    {"Kind": "service-intentions", "Name": "web",
     "Sources": [{"Name": "db", "Peer": "east", "Action": "allow"}]},
    GATEWAY | {"Meta": {"changed": "yes"}},
)  # fmt: skip


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path)) as group:
        yield group


def join(
    agents: Agents, command: tuple[str, ...], name: str, to: AgentProcess, **more: Any
) -> AgentProcess:
    return agents.server(command, name, bootstrap=False, retry_join=[to.address], **COMMON, **more)


def post(agent: AgentProcess, target: str, body: Any = None) -> Any:
    status, _, response = agent.request("POST", target, body)
    assert status == 200, response
    return json.loads(response)


def saved(agent: AgentProcess) -> bytes:
    status, _, archive = agent.request("GET", "/v1/snapshot?stale")
    assert status == 200, archive
    return archive


def export(agent: AgentProcess, service: str, peer: str) -> None:
    """Registers a service with a sidecar. The node has the same name in both clusters."""
    upstream = {"DestinationName": "other", "DestinationPeer": peer, "LocalBindPort": 1}
    proxy = {"DestinationServiceName": service, "Upstreams": [upstream]}
    for row in (
        {"Service": service},
        {"Service": f"{service}-sidecar-proxy", "Kind": "connect-proxy", "Proxy": proxy},
        {"Service": "gateway", "Kind": "mesh-gateway"},
    ):
        name = row["Service"]
        check = {"Name": name, "ServiceID": name, "Status": "passing", "Interval": "5s"}
        body = {
            "Node": "n1",
            "Address": agent.address,
            "Service": row | {"Port": 80},
            "Check": check,
        }
        insist(agent, "/v1/catalog/register", body)
    exported = [{"Name": service, "Consumers": [{"Peer": peer}]}]
    insist(
        agent, "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": exported}
    )


def test_our_voter_has_all_rows_of_consul_and_passes_them_on(agents: Agents) -> None:
    verifier = {"verification": {"enabled": True, "interval": "5s"}}
    consul = agents.server(current(), "consul", raft_logstore=verifier, **COMMON)
    peer = agents.server(current(), "peer", datacenter="east", **COMMON)
    voter = join(agents, OURS, "voter", consul)
    until(lambda: voters(consul) == {"consul", "voter"})
    export(ready(peer), "db", "west")
    export(consul, "web", "east")
    token = until(lambda: post(consul, "/v1/peering/token", {"PeerName": "east"}))
    until(lambda: post(peer, "/v1/peering/establish", {"PeerName": "west", **token}) is not None)
    alone = agents.server(OURS, "alone", **COMMON)
    for entry in ENTRIES:
        consul.put("/v1/config", entry)
    post(consul, "/v1/query", {"Name": "far", "Service": {"Service": "web", "Peer": "east"}})
    until(lambda: consul.get("/v1/health/connect/db?peer=east"))
    until(lambda: consul.get("/v1/health/service/db?peer=east"))
    until(lambda: voter.get("/v1/health/service/db?peer=east&stale"))
    assert voter.get("/v1/health/service/db?stale") == []
    peered = until(lambda: saved(consul))

    consul.request("DELETE", "/v1/peering/east")
    consul.request("DELETE", "/v1/config/tcp-route/r")
    until(lambda: consul.get("/v1/peerings") == [])
    states = [state_in(peered), state_in(until(lambda: saved(consul)))]
    voter.stop()
    with closing(LmdbStore(voter.path / "data/raft")) as store:
        log = [
            encode_entry(row) for index in range(1, states[-1][0] + 1) if (row := store.get(index))
        ]
    if os.environ.get("PROCONSUL_RECORD"):
        (ROOT / "tests/golden/kept/history.msgpack.xz").write_bytes(
            lzma.compress(pack([log, states]))
        )

    ready(alone).put("/v1/snapshot?force", peered)
    assert alone.get("/v1/query/far/execute")["Nodes"] in (None, [])
    peer.config["datacenter"] = "dc1"
    peer.config["data_dir"] = str(peer.path / "empty")
    peer.stop()
    ready(peer.start()).put("/v1/snapshot", saved(alone))
    # Leaders remove the servers that gossip does not know, and bind routes again.
    # Each program stores the key of the CA under its own ID.
    rewritten = "api-gateway|^FEDERATION_STATE|^CONNECT_CA_PROVIDER_STATE|'Node': b'(consul|voter)'"
    for agent in (alone, peer):
        lost = records_in(states[0][1]) - records_in(state_in(until(partial(saved, agent)))[1])
        assert [row for row in lost if not re.search(rewritten, row)] == []
    # Consul keeps its former roots in its cache if the restored ones have the same index.
    peer.stop()
    ready(peer.start())
    assert until(lambda: peer.get("/v1/agent/connect/ca/leaf/web"))
    assert peer.get("/v1/config/tcp-route/r")["Parents"][0]["Name"] == "edge"
    for index, state in states:
        assert_same_records(b"".join(replayed(log, index).snapshot()), state)


def test_consul_joins_once_it_can_store_the_state_and_either_one_leads(agents: Agents) -> None:
    acl = {"enabled": True, "default_policy": "allow", "tokens": {"initial_management": "root"}}
    ours = ready(agents.server(OURS, "ours", acl=acl, **COMMON))
    mesh = {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True}
    later = mesh | {"TLS": {"Incoming": {"ECDHCurves": ["X25519"]}}}  # No tested Consul stores it.
    ours.put("/v1/config", later)
    consul = join(agents, current(), "consul", ours, acl=acl)
    until(lambda: "cannot share ECDHCurves of mesh/mesh" in ours.log())
    ours.put("/v1/config", mesh)
    until(
        lambda: consul.put("/v1/agent/leave") is None
    )  # otherwise the next attempt takes a minute
    consul.wait_exit()
    consul.start()
    until(lambda: voters(ours) == {"ours", "consul"})
    assert consul.get("/v1/config/mesh/mesh?stale")["AllowEnablingPermissiveMutualTLS"]

    until(lambda: "1.8.7" not in str(consul.get("/v1/agent/members")))

    secrets = []
    for number, leader in enumerate((ours, consul, ours), 1):
        if (former := leader_of([ours, consul])) is not leader:
            until(lambda agent=former: post(agent, "/v1/operator/raft/transfer-leader?token=root"))
        until(lambda agent=leader: leader_of([ours, consul]) is agent)
        insist(
            ours,
            "/v1/config",
            {"Kind": "service-defaults", "Name": "a", "MaxInboundConnections": number},
        )
        insist(ours, "/v1/config", mesh | {"Meta": {"round": str(number)}})
        insist(ours, "/v1/kv/chunked", bytes([number]) * (512 << 10))
        for entry in (later, {"Kind": "service-failover", "Name": "a"}):
            refusal = ours.request("PUT", "/v1/config", entry)[2]
            assert re.search(rb"Consul( 2\.0\.4)?, which cannot", refusal)
        until(lambda: consul.get("/v1/operator/autopilot/health")["Healthy"])

        def same_state() -> bytes:
            states = [
                state_in(agent.request("GET", "/v1/snapshot?stale&token=root")[2])[1]
                for agent in (ours, consul)
            ]
            assert_same_records(*states)
            return states[0]

        fsm = Fsm()
        fsm.restore([until(same_state, timeout_s=20, interval_s=2)])
        secrets.append(fsm.store.metadata.row(SERVER_TOKEN).value)
    assert [ours.request("GET", f"/v1/acl/tokens?token={secret}")[0] for secret in secrets[1:]] == [
        403,
        200,
    ]


def test_consul_gets_the_whole_state_even_if_our_server_did_not_leave(agents: Agents) -> None:
    leader = ready(agents.server(OURS, "leader", **COMMON))
    join(agents, OURS, "other", leader)
    replaced = join(agents, OURS, "replaced", leader)
    until(lambda: len(voters(leader)) == 3)
    leader.put("/v1/config", {"Kind": "mesh", "Meta": {"type": "one that Consul skips"}})
    replaced.stop()
    shutil.rmtree(replaced.path / "data/raft")
    replaced.command = current()
    replaced.start()
    until(lambda: leader.log().count("added raft peer: node=replaced") == 2)
    until(lambda: len(voters(leader)) == 3)
    assert "replaced without `leave`" in leader.log()

    target = replaced.get("/v1/agent/self")["Config"]["NodeID"]
    until(lambda: post(leader, f"/v1/operator/raft/transfer-leader?id={target}"))
    insist(replaced, "/v1/config", GATEWAY)
    assert replaced.get("/v1/config/mesh/mesh")["Meta"]
    assert leader.get("/v1/config/api-gateway/edge")["Listeners"]
    assert leader.request("DELETE", "/v1/config/api-gateway/edge")[0] == 200
    assert not replaced.get("/v1/config/api-gateway")


def test_consul_restores_a_snapshot_with_our_own_kind(agents: Agents) -> None:
    consul = agents.server(current(), "consul", **COMMON)
    ours = ready(agents.server(OURS, "ours", **COMMON))
    ours.put("/v1/config", {"Kind": "service-failover", "Name": "a", "Mode": "nearest"})
    ours.put("/v1/kv/key", b"value")
    ready(consul).put("/v1/snapshot", saved(ours))
    assert until(lambda: consul.get("/v1/kv/key"))
