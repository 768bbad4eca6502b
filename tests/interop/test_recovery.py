"""Whole servers come back: by peers.json, at another address, from a snapshot in a mixed quorum."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    free_address,
    needs_consul,
    ready,
    until,
)
from tests.interop.quorum_support import insist, leader_of, pass_leadership

pytestmark = [*needs_consul, pytest.mark.ci]


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    found = Agents(tmp_path)
    try:
        yield found
    finally:
        found.close()


def quorum(agents: Agents, *commands: tuple[str, ...]) -> list[AgentProcess]:
    """Servers that found each other, with a leader."""
    servers: list[AgentProcess] = []
    for number, command in enumerate(commands, 1):
        join = [server.address for server in servers[:1]]
        servers.append(
            agents.server(
                command,
                f"s{number}",
                bootstrap_expect=len(commands),
                retry_join=join,
                autopilot=KEEP_DEAD,
            )
        )
    for server in servers:
        ready(server)
    until(lambda: all(len(peers(server)) == len(servers) for server in servers))
    return servers


def peers(server: AgentProcess) -> dict[str, dict[str, Any]]:
    """Raft's servers by node name."""
    found = server.get("/v1/operator/raft/configuration?stale")
    return {row["Node"]: row for row in found["Servers"]}


def values(server: AgentProcess) -> dict[str, Any]:
    return {row["Key"]: row["Value"] for row in server.get("/v1/kv/?recurse&stale")}


def leads(server: AgentProcess) -> bool:
    return server.leader() == f"{server.address}:8300"


def test_a_survivor_of_three_goes_on_by_peers_json(agents: Agents) -> None:
    servers = quorum(agents, OURS, OURS, OURS)
    for i in range(5):
        insist(servers[0], f"/v1/kv/{i}", "x")
    survivor = servers[2]
    until(lambda: len(values(survivor)) == 5)
    for server in servers:
        server.stop()
    raft = survivor.path / "data" / "raft"
    assert "peers.json" in (raft / "peers.info").read_text()
    node_id = (survivor.path / "data" / "node-id").read_text().strip()
    (raft / "peers.json").write_text("[")
    survivor.start()
    assert survivor.wait_exit() == 1
    assert "recovery failed to parse peers.json" in survivor.log()
    (raft / "peers.json").write_text(
        json.dumps([{"id": node_id, "address": f"{survivor.address}:8300"}])
    )
    ready(survivor.start())
    assert not (raft / "peers.json").exists()
    assert len(values(survivor)) == 5
    assert list(peers(survivor)) == ["s3"]
    insist(survivor, "/v1/kv/after", "1")
    # A real server comes to it, is sent the snapshot, and gets its vote.
    fresh = agents.server(
        THEIRS, "fresh", bootstrap_expect=3, retry_join=[survivor.address], retry_interval="1s"
    )
    ready(fresh)
    until(lambda: len(values(fresh)) == 6)
    until(lambda: peers(survivor)["fresh"]["Voter"])


def test_a_server_returns_with_another_address(agents: Agents) -> None:
    servers = quorum(agents, OURS, OURS, OURS)
    leader = leader_of(servers)
    moved = next(s for s in servers if s is not leader)
    rest = [s for s in servers if s is not moved]
    node_id = until(lambda: peers(rest[0])[moved.name]["ID"])
    moved.stop()
    insist(rest[0], "/v1/kv/meanwhile", "1")
    moved.address = free_address()
    moved.config.update(
        bind_addr=moved.address, client_addr=moved.address, retry_join=[rest[0].address]
    )
    ready(moved.start())

    def at_home() -> bool:
        row = peers(rest[0]).get(moved.name, {})
        return row.get("Address") == f"{moved.address}:8300"

    until(at_home)
    row = peers(rest[0])[moved.name]
    assert (row["ID"], row["Voter"]) == (node_id, True)
    assert len(peers(rest[0])) == 3
    until(lambda: "meanwhile" in values(moved))
    insist(moved, "/v1/kv/from-there", "1")


@pytest.mark.parametrize(
    "simultaneously", [True, False], ids=["simultaneously", "one after the other"]
)
def test_servers_that_swap_addresses_keep_their_votes(agents: Agents, simultaneously: bool) -> None:
    servers = quorum(agents, OURS, OURS, OURS)
    until(lambda: sum(row["Voter"] for row in peers(servers[0]).values()) == 3)
    first, second, third = servers
    for server in (first, second):
        server.stop()
    first.address, second.address = second.address, first.address
    for server in (first, second):
        server.config.update(
            bind_addr=server.address, client_addr=server.address, retry_join=[third.address]
        )
    first.start()
    if not simultaneously:
        ready(first)
        until(lambda: peers(third)["s1"]["Address"] == f"{first.address}:8300")
        assert len(peers(third)) == 3
    second.start()

    def at_home() -> bool:
        found = peers(third)
        return all(found[s.name]["Address"] == f"{s.address}:8300" for s in servers)

    until(at_home)
    assert all(row["Voter"] for row in peers(third).values())
    assert not any(
        "removed server" in server.log() or "removing server" in server.log() for server in servers
    )
    ready(second)


def test_a_server_at_the_address_of_another_does_not_elect_itself(agents: Agents) -> None:
    first, second, third = servers = quorum(agents, OURS, OURS, OURS)
    for server in servers:
        until(lambda server=server: sum(row["Voter"] for row in peers(server).values()) == 3)
    for server in servers:
        server.stop()
    first.address = second.address
    before = len(first.log())
    first.config.update(
        bind_addr=first.address, client_addr=first.address, retry_join=[third.address]
    )
    first.start()
    until(lambda: first.log()[before:].count("entering candidate state") >= 2)
    assert "entering leader state" not in first.log()[before:]
    third.start()
    insist(first, "/v1/kv/with-a-majority", "1")


def test_servers_that_all_change_places_find_each_other_without_retry_join(agents: Agents) -> None:
    servers = quorum(agents, OURS, OURS, OURS)
    addresses = [server.address for server in servers]
    for server in servers:
        known = server.path / "data/serf/local.snapshot"
        until(lambda known=known: all(address in known.read_text() for address in addresses))
    insist(servers[0], "/v1/kv/before", "1")
    for server in servers:
        server.stop()
    for server, address in zip(servers, (*addresses[1:], addresses[0]), strict=True):
        server.address = address
        server.config.update(bind_addr=address, client_addr=address, retry_join=[])
        server.start()
    for server in servers:
        until(lambda server=server: server.get("/v1/kv/before"))


def test_snapshots_in_a_quorum_of_both(agents: Agents, tmp_path: Path) -> None:
    servers = quorum(agents, THEIRS, THEIRS, OURS)
    ours = servers[2]
    for i in range(5):
        insist(servers[0], f"/v1/kv/{i}", "x")
    until(lambda: len(values(ours)) == 5)
    expected = values(ours)
    path = tmp_path / "archive"
    # With either leader, each program saves and restores through the other's server.
    for leader_ours in (leads(ours), not leads(ours)):
        pass_leadership(servers, to_ours=leader_ours)
        until(lambda: all(server.get("/v1/kv/0?consistent") for server in servers))
        target = servers[0] if leader_ours else ours
        assert target.cli(OURS, "snapshot", "save", str(path))[0] == 0
        assert target.cli(THEIRS, "snapshot", "save", "-stale", str(path) + ".stale")[0] == 0
        for server in servers:
            insist(server, f"/v1/kv/goes-{server.name}", "away")
        status, out, err = target.cli(OURS, "snapshot", "restore", str(path))
        assert (status, out.splitlines()[0], err) == (0, "Restored snapshot", "")
        assert ("were not compared" in out) is not leader_ours
        for server in servers:
            until(lambda server=server: values(server) == expected)
        refused = target.request("PUT", "/v1/snapshot", b"no archive")
        assert (refused[0], refused[2]) == (
            500, b"failed to decompress snapshot: gzip: invalid header",
        )  # fmt: skip
        insist(ours, "/v1/kv/on", "1")
        assert ours.request("DELETE", "/v1/kv/on")[0] == 200
