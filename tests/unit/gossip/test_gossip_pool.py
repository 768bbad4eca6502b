"""Pools on a network in memory, in virtual time: membership, refusals, limits, conflicts, rejoin."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from proconsul.gossip.core.memberlist import MemberlistConfig
from proconsul.gossip.core.serf import (
    MemberEvent,
    MemberEventKind,
    MemberStatus,
    QueryEvent,
    QueryParams,
    SerfConfig,
    SerfError,
    UserEvent,
)
from proconsul.gossip.pool import GossipPool, PoolEvent
from proconsul.gossip.targets import JoinError
from proconsul.util.refusal import Refusal
from tests.support.gossip_in_memory import MemoryNetwork, MemoryTransport
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


class World:
    def __init__(self) -> None:
        self.network = MemoryNetwork()
        self.pools: list[GossipPool] = []
        self.events: dict[GossipPool, list[PoolEvent]] = {}

    async def pool(
        self,
        name: str,
        host: str = "10.0.0.1",
        port: int = 0,
        snapshot: Path | None = None,
        **settings: Any,
    ) -> GossipPool:
        memberlist = MemberlistConfig(
            name=name,
            advertise=(host, 0),
            probe_interval_s=0.05,
            probe_timeout_s=0.02,
            gossip_interval_s=0.01,
            suspicion_mult=2,
        )
        config = SerfConfig(
            node_name=name, memberlist=memberlist, leave_propagate_delay_s=0.05, **settings
        )
        events: list[PoolEvent] = []

        def on_event(event: PoolEvent) -> None:
            events.append(event)
            if isinstance(event, QueryEvent):
                pool.respond(event, name.encode())

        pool = GossipPool(
            config,
            MemoryTransport(self.network, host, port),
            on_event=on_event,
            snapshot_path=snapshot,
        )
        await pool.start()
        self.pools.append(pool)
        self.events[pool] = events
        return pool

    async def close(self) -> None:
        for pool in self.pools:
            await pool.shutdown()


@asynccontextmanager
async def gossip_world() -> AsyncIterator[World]:
    world = World()
    try:
        async with asyncio.timeout(30):
            yield world
    finally:
        await world.close()


def place(pool: GossipPool) -> str:
    host, port = pool.local().address
    return f"{host}:{port}"


def status(pool: GossipPool, name: str) -> MemberStatus | None:
    member = pool.member(name)
    return member.status if member else None


async def test_three_join_one_leaves_one_dies_and_is_pruned():
    async with gossip_world() as world:
        a, b, c = [await world.pool(name) for name in "abc"]
        assert await b.join([f"a/{place(a)}"]) == 1
        assert await c.join([place(a), place(b)]) == 2
        for pool in (a, b, c):
            await until(lambda p=pool: len(p.members()) == 3, "all see all", 10, 0.01)
        await b.leave()
        assert b.left
        await b.shutdown()
        await until(lambda: status(a, "b") is MemberStatus.LEFT, "b left", 10, 0.01)
        await c.shutdown()
        await until(lambda: status(a, "c") is MemberStatus.FAILED, "c failed", 10, 0.01)
        assert a.stats()["failed"] == "1"
        with pytest.raises(SerfError, match="nobody"):
            await a.force_leave("nobody")
        await a.force_leave("c", prune=True)
        assert status(a, "c") is None
        kinds = [e.kind for e in world.events[a] if isinstance(e, MemberEvent)]
        assert kinds == [
            *[MemberEventKind.JOIN] * 3,
            MemberEventKind.LEAVE,
            MemberEventKind.FAILED,
            MemberEventKind.LEAVE,
            MemberEventKind.REAP,
        ]


async def test_events_are_delivered_once_and_old_ones_can_be_ignored():
    async with gossip_world() as world:
        a = await world.pool("a")
        b = await world.pool("b")
        await a.user_event("before", b"1")
        await b.join([place(a)], ignore_old=True)
        c = await world.pool("c")
        await c.join([place(a)])
        await a.user_event("after", b"2")

        def heard(pool: GossipPool) -> list[str]:
            return [e.name for e in world.events[pool] if isinstance(e, UserEvent)]

        await until(lambda: "after" in heard(b) and "after" in heard(c), "events", 10, 0.01)
        await asyncio.sleep(5)
        assert heard(b) == ["after"]
        assert heard(c) == ["before", "after"]
        with pytest.raises(SerfError, match="512 bytes before encoding"):
            await a.user_event("x", bytes(512))
        with pytest.raises(SerfError, match="512 bytes after encoding"):
            await a.user_event("x", bytes(500))


async def test_queries_filter_relay_and_refuse_what_is_too_large():
    async with gossip_world() as world:
        a = await world.pool("a", tags={"role": "x"})
        others = [await world.pool(name, tags={"role": "db-1"}) for name in "bcd"]
        for pool in others:
            await pool.join([place(a)])
        await until(lambda: len(a.members()) == 4, "all see all", 10, 0.01)
        everyone = QueryParams(request_ack=True, relay_factor=2, timeout_s=0.5)
        result = await a.query("q", b"", everyone)
        assert sorted(result.acks) == ["a", "b", "c", "d"]
        assert result.responses == {name: name.encode() for name in "abcd"}
        tagged = QueryParams(filter_tags={"role": "^db-[0-9]"}, timeout_s=0.3)
        assert sorted((await a.query("q", b"", tagged)).responses) == ["b", "c", "d"]
        runaway = QueryParams(filter_tags={"role": "^(d|d)*(b|b)*$"}, timeout_s=0.1)
        assert (await a.query("q", b"", runaway)).responses == {}
        with pytest.raises(SerfError, match="query exceeds limit of 1024"):
            await a.query("q", bytes(2000))


async def test_merge_refusal_names_the_reason():
    async with gossip_world() as world:

        def only_dc1(members: Any) -> Refusal | None:
            wrong = [m.name for m in members if m.tags.get("dc") != "dc1"]
            return Refusal(f"Member '{wrong[0]}' part of wrong datacenter") if wrong else None

        a = await world.pool("a", tags={"dc": "dc1"}, merge=only_dc1)
        b = await world.pool("b", tags={"dc": "dc2"})
        await b.join([place(a)])  # the receiver responds before it refuses, as in memberlist
        with pytest.raises(JoinError, match="wrong datacenter"):
            await a.join([place(b)])
        assert len(a.members()) == 1


async def test_rejoin_by_snapshot_but_not_after_a_leave(tmp_path: Path):
    async with gossip_world() as world:
        snapshot = tmp_path / "s"
        a = await world.pool("a")
        b = await world.pool("b", snapshot=snapshot)
        await b.join([place(a)])
        await a.user_event("once", b"")
        await until(lambda: UserEvent in map(type, world.events[b]), "event", 10, 0.01)
        port = b.local().address[1]
        await b.shutdown()
        assert f"alive: a {place(a)}" in snapshot.read_text().splitlines()
        again = await world.pool("b", snapshot=snapshot, port=port)
        await until(lambda: status(again, "a") is MemberStatus.ALIVE, "rejoined", 10, 0.01)
        await asyncio.sleep(5)
        assert UserEvent not in map(type, world.events[again])
        await again.leave()
        await again.shutdown()
        third = await world.pool("b", snapshot=snapshot, port=port)
        await asyncio.sleep(5)
        assert [m.name for m in third.members()] == ["b"]


async def test_a_node_with_the_address_of_a_former_member_does_not_rejoin_itself(tmp_path: Path):
    async with gossip_world() as world:
        a = await world.pool("a")
        former = "".join(f"alive: gone{number} 10.0.0.2:7946\n" for number in range(50))
        (tmp_path / "s").write_text(f"alive: a {place(a)}\n{former}")
        b = await world.pool("b", "10.0.0.2", 7946, tmp_path / "s")
        await until(lambda: status(b, "a") is MemberStatus.ALIVE, "rejoined", 10, 0.01)


async def test_nodes_that_have_swapped_addresses_rejoin_each_other(tmp_path: Path):
    async with gossip_world() as world:
        a = await world.pool("a")
        (tmp_path / "s").write_text(f"alive: a 10.0.0.2:7946\nalive: b {place(a)}\n")
        b = await world.pool("b", "10.0.0.2", 7946, tmp_path / "s")
        await until(lambda: status(b, "a") is MemberStatus.ALIVE, "rejoined", 10, 0.01)


@pytest.mark.parametrize(("delay_s", "members"), [(5, 2), (15, 1)])
async def test_a_lone_node_tries_its_snapshot_until_the_reconnect_timeout(
    tmp_path: Path, delay_s: float, members: int
):
    async with gossip_world() as world:
        (snapshot := tmp_path / "s").write_text("alive: a 10.0.0.2:7946\n")
        b = await world.pool("b", snapshot=snapshot, reconnect_interval_s=1, reconnect_timeout_s=10)
        await asyncio.sleep(delay_s)
        await world.pool("a", "10.0.0.2", 7946)
        await asyncio.sleep(2)
        assert len(b.members()) == members


async def test_failed_members_are_reconnected_and_reaped():
    async with gossip_world() as world:
        a = await world.pool("a", reconnect_interval_s=0.1)
        b = await world.pool("b")
        c = await world.pool("c", reap_interval_s=0.1, reconnect_timeout_s=0.0)
        await a.join([place(b), place(c)])
        await until(lambda: len(b.members()) == len(c.members()) == 3, "all see all", 10, 0.01)
        world.network.cut |= {b.local().address}
        await until(lambda: status(a, "b") is MemberStatus.FAILED, "b failed", 10, 0.01)
        await until(lambda: status(c, "b") is None, "b was reaped", 10, 0.01)
        world.network.cut.clear()
        await until(lambda: status(a, "b") is MemberStatus.ALIVE, "b is back", 10, 0.01)


async def test_requests_on_a_pool_that_is_not_running_are_refused():
    async with gossip_world() as world:
        a = await world.pool("a")
        with pytest.raises(SerfError, match="tags exceeds limit of 512"):
            await a.set_tags({"k": "v" * 600})
        waiting = asyncio.ensure_future(a.query("q", b"", QueryParams(timeout_s=20)))
        await asyncio.sleep(0)
        await a.shutdown()
        await a.shutdown()
        assert (await waiting).responses == {"a": b"a"}
        with pytest.raises(SerfError, match="not running"):
            a.members()
        with pytest.raises(JoinError):
            await (await world.pool("b")).join(["10.0.0.9:1"])
