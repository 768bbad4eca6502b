"""Intentions beside a current Consul: in one quorum, in snapshots, and replicated in both directions."""

import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import (
    OURS,
    STEADY,
    THEIRS,
    AgentProcess,
    Agents,
    current,
    needs_consul,
    ready,
    until,
    version_of,
)
from tests.interop.intention_histories import (
    ENTRIES,
    IXN,
    JWT,
    PERMISSIONS,
    PROVIDER,
    stored,
    write_randomly,
)

pytestmark = [*needs_consul, pytest.mark.nightly, pytest.mark.given("CONSUL")]

ROOT, REPLICATION = (f"{digit * 8}-2222-3333-4444-555555555555" for digit in "12")
RULES = (
    'acl = "write"\noperator = "write"\nservice_prefix "" { policy = "read", intentions = "read" }'
)
MESH: dict[str, Any] = {
    "primary_datacenter": "dc1",
    "connect": {"enabled": True},
    "log_level": "info",
}
QUORUM: dict[str, Any] = MESH | {
    "autopilot": {"server_stabilization_time": "1s"},
    "performance": STEADY,
}
ACL = {
    "enabled": True,
    "default_policy": "deny",
    "enable_token_replication": True,
    "tokens": {"master": ROOT, "default": ROOT, "replication": REPLICATION},
}
HTTP = {"Kind": "service-defaults", "Name": "db", "Protocol": "http"}
CALLERS = ("web", "admin", "old", "new", "other")


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    started = Agents(tmp_path)
    yield started
    started.close()


def entry(*sources: Any, name: str = "db", **fields: Any) -> dict[str, Any]:
    return {"Kind": "service-intentions", "Name": name, "Sources": sources, **fields}


def create(agent: AgentProcess, source: str, to: str, action: str) -> str:
    row = {"SourceName": source, "DestinationName": to, "Action": action}
    status, _, body = agent.request("POST", IXN, row)
    assert status == 200, body
    return str(json.loads(body)["ID"])


def denied(agent: AgentProcess, to: str = "db") -> set[str]:
    path = f"{IXN}/check?stale&destination={to}&source="
    return {name for name in CALLERS if not agent.get(path + name)["Allowed"]}


def all_deny(everybody: list[AgentProcess], *names: str) -> None:
    def check() -> bool:
        assert {a.name: denied(a) for a in everybody} == {a.name: set(names) for a in everybody}
        return True

    until(check, timeout_s=40, interval_s=0.2)


def with_both_forms(server: AgentProcess) -> str:
    """Denies `web`, `admin` and `old` in an entry, and leaves a row for `cache`. Returns the ID of `old`."""
    create(server, "old", "cache", "deny")
    row_id = create(server, "old", "db", "deny")
    server.put("/v1/config", HTTP)
    server.put(f"{IXN}/exact?source=web&destination=db", {"Permissions": PERMISSIONS})
    create(server, "admin", "db", "deny")
    return row_id


def beside(agents: Agents, first: AgentProcess, **config: Any) -> AgentProcess:
    """Starts a server of the other program in the same datacenter."""
    program = current() if first.ours else OURS
    name = f"{first.name}b"
    return agents.server(
        program, name, bootstrap=False, retry_join=[first.address], **QUORUM, **config
    )


def lead(agents: Agents, server: AgentProcess) -> None:
    def transferred() -> bool:
        for other in agents.all:
            if other is not server and server.leader().startswith(other.address):
                other.request("POST", "/v1/operator/raft/transfer-leader")
        return server.leader().startswith(server.address) and bool(server.put("/v1/kv/led", b""))

    until(transferred, timeout_s=45, interval_s=1.0)


def agree(servers: list[AgentProcess]) -> None:
    def check() -> bool:
        assert stored(servers[0]) == stored(servers[1])
        return True

    until(check, timeout_s=10)


def test_a_quorum_keeps_both_forms_and_agrees_under_either_leader(agents: Agents) -> None:
    ours = ready(agents.server(OURS, "s1", **QUORUM))
    row_id = with_both_forms(ours)
    snapshot = ours.request("GET", "/v1/snapshot")[2]
    theirs = ready(beside(agents, ours))
    both = [ours, theirs]
    rng = random.Random(1)
    for leader, follower in (both, both[::-1]):
        lead(agents, leader)
        all_deny(both, "web", "admin", "old")
        assert theirs.get(f"{IXN}/{row_id}?stale")["SourceName"] == "old"
        for command in ("create new api", "create -replace -deny new api", "create -replace admin db",
                        "get admin db", "delete admin db", "delete new api"):  # fmt: skip
            status, *output = follower.cli(follower.command, "intention", *command.split())
            assert status == 0, (command, output)
        for _ in range(60):
            for _ in range(4):
                write_randomly(rng.choice(both), rng)
            agree(both)
        leader.put("/v1/snapshot?access=restore", snapshot)
        all_deny(both, "web", "admin", "old")
    theirs.put(f"{IXN}/exact?source=new&destination=db", {"Action": "deny"})
    all_deny(both, "web", "admin", "old", "new")
    agree(both)


def test_consul_restores_our_snapshots_without_allowing_more(agents: Agents) -> None:
    ours = agents.server(OURS, "ours", **MESH)
    theirs = agents.server(current(), "theirs", **MESH)
    row_id = create(ready(ours), "other", "db", "deny")
    ready(theirs).put("/v1/snapshot", ours.request("GET", "/v1/snapshot")[2])
    assert denied(theirs) == {"other"}
    assert until(lambda: theirs.get(f"{ENTRIES}/db"))["Sources"][0]["LegacyID"] == row_id
    with_both_forms(ours)
    rule = {
        "Action": "allow",
        "HTTP": {"PathPrefix": "/", "Header": [{"Name": "a", "Contains": "b"}]},
    }
    exact = f"{IXN}/exact?source=new&destination=db"
    ours.put(exact, {"Permissions": [rule]})
    client = ready(agents.client(current(), "client", ours, **MESH))
    assert denied(client) == set(CALLERS)
    matches = client.get(f"{IXN}/match?by=destination&name=db")["db"]
    enforced = ["new", "web"] if version_of(current()) >= (2, 0) else ["web"]  # 1.16 lacks Contains
    assert [row["SourceName"] for row in matches if row.get("Permissions")] == enforced
    theirs.put("/v1/snapshot", ours.request("GET", "/v1/snapshot")[2])
    assert denied(theirs) == set(CALLERS)
    assert denied(theirs, "cache") == {"old"}
    assert theirs.get(exact)["Action"] == "deny"
    assert theirs.get(f"{IXN}/exact?source=web&destination=db")["Permissions"] == PERMISSIONS


def test_secondaries_of_all_versions_follow_our_primary(agents: Agents) -> None:
    primary = ready(agents.server(OURS, "p", **MESH))
    row_id = with_both_forms(primary)
    primary.put("/v1/config", {"Kind": "service-failover", "Name": "db", "Mode": "none"})
    snapshot = primary.request("GET", "/v1/snapshot")[2]
    everybody = [
        agents.server(
            program, f"s{n}", datacenter=f"dc{n}", retry_join_wan=[primary.address], **MESH
        )
        for n, program in enumerate((OURS, THEIRS, current()), 2)
    ]
    all_deny(everybody, "web", "admin", "old")
    for secondary in map(ready, everybody):
        new_id = create(secondary, "new", "db", "deny")
        all_deny(everybody, "web", "admin", "old", "new")
        assert secondary.request("DELETE", f"{IXN}/{new_id}")[0] == 200
        all_deny(everybody, "web", "admin", "old")
    primary.request("DELETE", f"{IXN}/{row_id}")
    all_deny(everybody, "web", "admin")
    primary.put("/v1/snapshot?access=restore", snapshot)
    all_deny(everybody, "web", "admin", "old")


def test_mixed_quorums_replicate_under_every_pair_of_leaders(agents: Agents) -> None:
    theirs = ready(agents.server(current(), "p", acl=ACL, **QUORUM))
    theirs.put("/v1/acl/policy", {"Name": "copy", "Rules": RULES})
    theirs.put("/v1/acl/token", {"SecretID": REPLICATION, "Policies": [{"Name": "copy"}]})
    create(theirs, "*", "*", "allow")
    foreign = {"Name": "web", "Peer": "p", "Action": "allow"}, {"Name": "web", "Action": "deny"}
    for row in (
        HTTP,
        PROVIDER,
        entry(*foreign),
        entry({"Name": "web", "Action": "allow"}, name="api", JWT=JWT),
    ):
        theirs.put("/v1/config", row)
    dc2: dict[str, Any] = {"datacenter": "dc2", "retry_join_wan": [theirs.address], "acl": ACL}
    ours2 = ready(agents.server(OURS, "s", **dc2, **QUORUM))
    until(lambda: ours2.cli(OURS, "federation", "status")[0] == 0, interval_s=1)
    assert denied(ours2) == denied(ours2, "api") == {"web"}
    lua = {
        "Name": "builtin/lua",
        "Arguments": {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": "-"},
    }
    theirs.put("/v1/config", {"Kind": "tcp-route", "Name": "kept"})
    theirs.put("/v1/config", HTTP | {"Name": "lua", "EnvoyExtensions": [lua]})
    until(lambda: ours2.get("/v1/config/service-defaults/lua"))

    ours = beside(agents, theirs, acl=ACL)
    theirs2 = beside(agents, ours2, **dc2)
    everybody = [theirs, ours, ours2, theirs2]
    names = ["web"]
    for name, leader in zip(CALLERS[1:], (ours2, ours, theirs2, theirs), strict=True):
        lead(agents, leader)
        path = f"{IXN}/exact?source={name}&destination=db"
        until(lambda path=path: theirs2.put(path, {"Permissions": PERMISSIONS}))
        names.append(name)
        all_deny([ours, ours2], *names)
        for server in everybody:
            assert until(lambda s=server, p=path: s.get(f"{p}&stale"))["Permissions"] == PERMISSIONS
            assert "p" in {row.get("Peer") for row in server.get(f"{ENTRIES}/db?stale")["Sources"]}
        assert theirs2.get("/v1/config/tcp-route/kept?stale")
        assert theirs2.get("/v1/config/service-defaults/lua?stale")["EnvoyExtensions"]


def test_a_federation_that_came_from_consul_promotes_without_conflicts(agents: Agents) -> None:
    theirs = agents.server(current(), "theirs", **MESH)
    old = agents.server(OURS, "old", **MESH)
    row_id = create(ready(theirs), "old", "db", "deny")
    ready(old).put("/v1/snapshot", theirs.request("GET", "/v1/snapshot")[2])
    new = ready(agents.server(OURS, "new", datacenter="dc2", retry_join_wan=[old.address], **MESH))
    until(
        lambda: new.cli(OURS, "federation", "promote", "-dry-run", "dc2")[0] == 0,
        timeout_s=30,
        interval_s=1,
    )
    status, *output = new.cli(OURS, "federation", "promote", "dc2")
    assert status == 0, output
    create(old, "new", "db", "deny")
    all_deny([old, new], "old", "new")
    assert new.get(f"{IXN}/{row_id}")["SourceName"] == "old"
    assert "intentions" not in old.cli(OURS, "federation", "conflicts")[1]
