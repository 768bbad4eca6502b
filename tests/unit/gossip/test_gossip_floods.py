"""Floods of datagrams and events: the queues are limited, and other work goes on."""

import asyncio
import logging
import random
from itertools import pairwise

import pytest

from proconsul.gossip import relay
from proconsul.gossip.core.serf import Member, MemberEvent, MemberStatus, UserEvent
from proconsul.gossip.core.serf import MemberEventKind as Kind
from proconsul.gossip.relay import EventRelay, PoolEvent
from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import SLICE_S, running_scheduler
from proconsul.util.address import host_port
from proconsul.wire import serf as wire
from proconsul.wire.memberlist_packet import make_compound
from proconsul.wire.memberlist_stream import encode_push_pull
from tests.support.memory_stream import memory_pair
from tests.support.scheduling import one_step_at_a_time, use_clock
from tests.support.virtual_time import VirtualTimeLoop
from tests.support.waiting import until
from tests.unit.gossip.test_gossip_pool import gossip_world

pytestmark = pytest.mark.virtual_time


def changed(kind: Kind, name: str, version: int = 0) -> MemberEvent:
    return MemberEvent(kind, (Member(name, ("10.0.0.1", version), {}, MemberStatus.ALIVE),))


async def relayed(events: list[PoolEvent]) -> list[PoolEvent]:
    """Returns what arrives if the receiver has time for one event in each loop iteration."""
    heard: list[PoolEvent] = []
    events_relay = EventRelay(heard.append, logging.getLogger("test"))
    one_step_at_a_time()
    running_scheduler().has_time()  # begins the slice, which the first event then exceeds
    for event in events:
        events_relay.put(event)
    await asyncio.sleep(0)
    assert len(heard) < len(events)
    await events_relay.drain()
    return heard


async def test_ordinary_events_all_arrive_in_order() -> None:
    events: list[PoolEvent] = []
    for number in range(100):
        events += (
            changed(Kind.JOIN, "a"),
            UserEvent(number, "e", b"", False),
            changed(Kind.FAILED, "a"),
        )
    assert await relayed(events) == events


async def test_in_a_flood_the_last_event_of_each_kind_arrives_for_each_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(relay, "EXACT_MAX", 2)
    early: list[PoolEvent] = [changed(Kind.JOIN, name) for name in "abcd"]
    flapping = [changed(kind, "x", n) for n in range(100) for kind in (Kind.JOIN, Kind.FAILED)]
    last = changed(Kind.JOIN, "x", 100)
    assert await relayed([*early, *flapping, last]) == [*early, flapping[-1], last]


async def test_user_events_beyond_the_limit_are_dropped_but_no_member_event(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(relay, "WAITING_BYTES_MAX", 3 * 1201)
    events: list[PoolEvent] = [UserEvent(number, "e", bytes(1000), False) for number in range(10)]
    events.append(changed(Kind.FAILED, "a"))
    assert await relayed(events) == [*events[:4], events[-1]]


async def test_a_sender_of_many_datagrams_delays_only_itself() -> None:
    def packet(name: str, count: int) -> bytes:
        events = (wire.UserEventMessage(5, name, b"%d" % number) for number in range(count))
        return make_compound([b"\x08" + wire.encode_user_event(event) for event in events])

    async with gossip_world() as world:
        pool = await world.pool("a")
        pump = pool._pump
        ticks = iter(range(10**9))
        use_clock(lambda: next(ticks) * SLICE_S / 5)
        assert pump is not None
        for number in range(20):
            pump.packet(packet(f"flood{number}", 20), ("10.0.0.66", 1))
        pump.packet(packet("honest", 1), ("10.0.0.2", 1))
        assert client.get() == ""

        def names() -> list[str]:
            return [event.name for event in world.events[pool] if isinstance(event, UserEvent)]

        assert len(names()) < 40
        await until(lambda: len(names()) == 401, "all events", 10, 0.01)
        assert names().index("honest") < 40


async def test_gossip_goes_on_after_an_error_in_a_timer(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with gossip_world() as world:
        pool = await world.pool("a")
        await pool.join([host_port((await world.pool("b")).local().address)])
        calls: list[float] = []

        def failing(now: float) -> None:
            calls.append(now)
            raise OverflowError

        monkeypatch.setattr(pool._machine().memberlist._prober, "tick", failing)
        await until(lambda: len(calls) >= 3, "further probes", 10, 0.01)
    assert "a timer of gossip failed" in caplog.text


async def test_gossip_rests_after_a_long_timer_although_the_next_one_is_due(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with gossip_world() as world:
        pool = await world.pool("a")
        await pool.join([host_port((await world.pool("b")).local().address)])
        serf = pool._machine()
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        spans: list[tuple[float, float]] = []

        def long_work(now: float) -> None:
            loop._virtual.now += 0.005
            spans.append((now, loop.time()))

        monkeypatch.setattr(serf, "handle_timer", long_work)
        monkeypatch.setattr(serf, "get_timer", loop.time)
        await until(lambda: len(spans) >= 5, "five timers", 10, 0.01)
        monkeypatch.undo()
        assert min(began - ended for (_, ended), (began, _) in pairwise(spans)) >= 0.0049


async def test_peers_that_do_not_read_our_state_lose_their_streams_beyond_a_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.gossip.pump.UNREAD_BYTES_MAX", 3_500_000)
    async with gossip_world() as world:
        pump = (await world.pool("a"))._pump
        assert pump is not None
        for ltime in range(1, 112):  # the state now has a megabyte
            event = wire.UserEventMessage(ltime, "e", random.Random(ltime).randbytes(9000))
            pump.serf.node.handle_user_event(event)
        peers = []
        served = []
        for _ in range(10):
            peer, ours = memory_pair()
            peers.append(peer)
            served.append(asyncio.create_task(pump.accept(ours)))
            await peer.write(encode_push_pull(False, [], b""))
            await peer.read(1)  # the state has been encoded
        await asyncio.wait(served[:7], timeout=30)
        assert [task.done() for task in served] == [True] * 7 + [False] * 3
