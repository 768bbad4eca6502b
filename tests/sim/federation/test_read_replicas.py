"""A read replica has no vote, and serves the stale reads of clients while it is current.

See docs/design/reads.md.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import pytest

from proconsul.cluster.router import AREA_LAN
from proconsul.raft.core.machine import Raft
from tests.sim.federation.layouts import starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.services import Service


def with_replica(federation: Federation) -> None:
    *_, c1 = federation.add_datacenter("dc1", s1="server", r1="replica", c1="client")
    federation.until(c1.agent.core.router.read_replica)


@contextmanager
def counted_calls(client: Machine) -> Iterator[Counter[tuple[str, str]]]:
    """Counts the RPCs of a client by server and method."""
    counts = Counter[tuple[str, str]]()
    pool = client.agent.core.pool
    send = pool.rpc

    def count(to: Any, method: str, *arguments: Any) -> Any:
        counts[to.node, method] += 1
        return send(to, method, *arguments)

    with mock.patch.object(pool, "rpc", count):
        yield counts


def reader(client: Machine) -> str:
    """Returns the server that responds to a stale read."""
    with counted_calls(client) as counts:
        client.get("/v1/catalog/nodes?stale")
    return [node for node, method in counts if method == "Catalog.ListNodes"][-1]


def voters(server: Machine) -> set[str]:
    peers = server.get("/v1/operator/raft/configuration")["Servers"]
    return {peer["Node"] for peer in peers if peer["Voter"]}


@pytest.mark.ci
@starts_from(with_replica)
def test_stale_reads_dns_views_and_proxies_use_the_replica(federation: Federation) -> None:
    s1, _, c1 = federation.of("dc1")
    s1.run("intention create web api")
    with counted_calls(c1) as counts:
        web = Service(c1, "web", ["api.dc1"])
        api = Service(s1, "api")
        federation.until(lambda: web.calls(api))
        for number in range(5):
            c1.put(f"/v1/kv/{number}")
            c1.http("GET", f"/v1/kv/{number}?stale")
            c1.dig(f"n{number}.node.consul")
        c1.get("/v1/health/service/api?index=1000000&wait=3s")
    assert counts["r1", "KVS.Get"] == counts["s1", "KVS.Apply"] == 5
    for method in ("KVS.Get", "Catalog.NodeServices", "Subscription.Poll", "DiscoveryChain.Get"):
        assert counts["r1", method], method
        assert not counts["s1", method], method
    assert {row.node for row in server_of(s1).ready_servers() if row.offers_reads} == {"r1"}


@pytest.mark.ci
@starts_from(with_replica)
def test_a_replica_is_shown_as_one_and_cannot_lead(federation: Federation) -> None:
    s1, r1, _ = federation.of("dc1")
    state = s1.get("/v1/operator/autopilot/state")
    (replica_id,) = state["ReadReplicas"]
    assert (state["Healthy"], state["FailureTolerance"], voters(s1)) == (True, 0, {"s1"})
    for command in ("members", "operator raft list-peers", "operator autopilot state"):
        assert s1.run(command).count("read-replica") == 1
    assert not s1.try_run(f"operator raft transfer-leader -id {replica_id}")
    s1.power_off()
    federation.sleep(30)
    assert not r1.get("/v1/status/leader")
    assert federation.until(lambda: reader(federation["c1"])) == "r1"


@pytest.mark.ci
@pytest.mark.parametrize(
    "fault",
    ["cut off", *(pytest.param(name, marks=pytest.mark.nightly) for name in ("dead", "lagging"))],
)
@starts_from(with_replica)
def test_clients_leave_a_faulty_replica_and_return(federation: Federation, fault: str) -> None:
    s1, r1, c1 = federation.of("dc1")
    s1.put("/v1/kv/a", b"1")
    index = s1.get("/v1/kv/a")[0]["ModifyIndex"]

    def fail_and_write() -> None:
        federation.sleep(1)
        if fault == "cut off":
            federation.cut([s1, r1], [s1, r1])
        elif fault == "dead":
            r1.power_off()
        r1.is_disk_full = fault == "lagging"
        s1.put("/v1/kv/a", b"2")

    def watch() -> None:
        assert c1.get(f"/v1/kv/a?stale&raw&index={index}") == 2

    started = federation.now
    federation.network.kernel.run_concurrently(watch, fail_and_write)
    assert federation.now - started < 20
    federation.sleep(40)
    assert reader(c1) == "s1"
    assert [row.node for row in server_of(s1).ready_servers()] == ["s1"]

    federation.heal()
    r1.is_disk_full = False
    r1.power_on()
    federation.until(lambda: reader(c1) == "r1")
    assert voters(s1) == {"s1"}


@pytest.mark.ci
@starts_from(with_replica)
def test_a_read_that_times_out_at_a_replica_succeeds_at_a_voter(federation: Federation) -> None:
    c1 = federation["c1"]
    pool = c1.agent.core.pool
    send = pool.rpc

    async def hang(to: Any, method: str, body: bytes, deadline: float) -> Any:
        if (to.node, method) == ("r1", "Catalog.ListNodes"):
            await asyncio.sleep(deadline - asyncio.get_running_loop().time())
        return await send(to, method, body, deadline)

    with (
        mock.patch.object(pool, "rpc", hang),
        mock.patch.object(c1.agent.core._calls, "_timeout_s", 10),
    ):
        assert reader(c1) == "s1"


@pytest.mark.ci
@starts_from(with_replica)
def test_a_revoked_replica_that_keeps_its_offer_gets_no_reads(federation: Federation) -> None:
    s1, _, c1 = federation.of("dc1")
    router = c1.agent.core.router
    offer = router.read_replica()
    s1.run("machines revoke dc1/r1")
    federation.sleep(5)
    router.add_server(AREA_LAN, offer)  # Its thief still has the gossip key.
    assert reader(c1) == "s1"
    assert router.read_replica() is None


@pytest.mark.nightly
@starts_from(with_replica)
def test_a_replica_keeps_its_clients_during_a_long_election(federation: Federation) -> None:
    s1, r1, c1 = federation.of("dc1")
    with (
        mock.patch.object(Raft, "_campaign"),
        mock.patch.object(Raft, "_may_campaign", return_value=False),
    ):
        s1.restart()
        federation.sleep(30)
        assert not r1.get("/v1/status/leader")
        assert c1.agent.core.router.read_replica()


@pytest.mark.ci
@starts_from(with_replica)
def test_the_last_voter_becomes_a_replica_only_once_it_has_a_successor(
    federation: Federation,
) -> None:
    s1, r1, _ = federation.of("dc1")
    assert s1.converge("-read-replica")
    federation.until(lambda: s1.put("/v1/kv/a", b"1"))
    federation.sleep(15)
    assert voters(s1) == {"s1"}
    assert r1.converge("-read-replica=false")
    federation.until(lambda: voters(r1) == {"r1"})
    assert "Kept the files" in s1.as_root("setup").output
    s1.power_off()
    assert r1.get("/v1/kv/a?raw&consistent") == 1


@pytest.mark.nightly
@starts_from(with_replica)
def test_a_datacenter_can_be_recovered_from_its_replica(federation: Federation) -> None:
    s1, r1, _ = federation.of("dc1")
    s1.put("/v1/kv/a", b"1")
    federation.sleep(1)
    s1.lose_state()
    federation.sleep(20)
    result = r1.as_root("operator raft recover")
    assert result, result.output
    s1.power_on()
    federation.until(lambda: voters(s1) == {"s1"})
    assert s1.get("/v1/kv/a?raw") == 1


@pytest.mark.nightly
def test_a_replica_cannot_begin_a_datacenter(federation: Federation) -> None:
    assert "leave -read-replica out" in Machine(federation, "r0", "dc1", "replica").set_up().output
    federation.add_datacenter("dc1", s1="server,gateway")
    result = federation.machine("dc2", "r1", "replica").set_up(f"-join {federation.invite('dc2')}")
    assert "set up its voters first" in result.output
