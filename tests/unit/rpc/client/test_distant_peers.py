"""Connections to other datacenters on a link with delay and limited bandwidth, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

import msgspec
import pytest

from proconsul.net.stream import PeerInfo, PushStream, StreamError
from proconsul.rpc.batch.server import BatchStreams
from proconsul.rpc.client.pings import PingTable
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.rpc.errors import TransportError
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.server.session import RpcServerSession
from proconsul.rpc.yamux.core import SessionCore, YamuxConfig
from proconsul.rpc.yamux.session import YamuxSession
from proconsul.rpc.yamux.window import WINDOW_BYTES_MAX
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.wire import yamux as wire
from tests.support.memory_stream import memory_pair

pytestmark = pytest.mark.virtual_time


SERVER = Destination("dc2", "s1", ("10.0.0.1", 8300))
ROUND_TRIP_S = 0.16


@pytest.fixture(autouse=True, params=[0, 1000], ids=["own streams", "batched"])
def _batched_s(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proconsul.rpc.client.connection.BATCHED_S_MAX", request.param)


def now() -> float:
    return asyncio.get_running_loop().time()


class Wan:
    """A pool, and a server that returns as many bytes as it is asked for."""

    def __init__(self, scope: TaskScope) -> None:
        self.scope = scope
        self.pool = ConnectionPool(self, Metrics(), batches=True, is_remote=lambda _: True)
        self.bytes_per_s = 1e9
        self.dials = 0
        self.stalled_until: dict[int, float] = {}
        """By the number of the connection, from 1."""
        self.responds_at = 0.0
        self.served: list[str] = []

    async def call(self, method: str = "KVS.Get", size: int = 1) -> float:
        began = now()
        body = await self.pool.rpc(SERVER, method, msgspec.msgpack.encode(size), began + 600)
        assert len(msgspec.msgpack.decode(body)) == size
        return now() - began

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        self.dials += 1
        (client, near) = memory_pair()
        (far, server) = memory_pair()
        _ = self.scope.spawn("out", self._carry(near, far, self.dials))
        _ = self.scope.spawn("back", self._carry(far, near, self.dials))
        YamuxSession(server, client=False, on_stream=self._serve)
        await asyncio.sleep(2 * ROUND_TRIP_S)
        return client

    def _serve(self, stream: PushStream) -> None:
        batches = BatchStreams(
            self._respond, lambda _, done: done(False), Metrics(), SharedLimits()
        )
        session = RpcServerSession(stream, self._respond, Metrics(), serve_batches=batches.serve)
        _ = self.scope.spawn("serve", session.serve())

    async def _respond(self, method: str, body: bytes, _peer: PeerInfo) -> list[bytes]:
        self.served.append(method)
        await asyncio.sleep(self.responds_at - now())
        return [msgspec.msgpack.encode(bytes(msgspec.msgpack.decode(body) or 0))]

    async def _carry(self, source: PushStream, target: PushStream, number: int) -> None:
        def deliver(data: bytes) -> None:
            with suppress(StreamError):
                target.write_nowait(data)

        sent = 0.0
        with suppress(StreamError):
            while data := await source.read(16_384):
                sent = max(sent, now(), self.stalled_until.get(number, 0))
                sent += len(data) / self.bytes_per_s
                asyncio.get_running_loop().call_at(sent + ROUND_TRIP_S / 2, deliver, data)


@pytest.fixture
async def wan() -> AsyncIterator[Wan]:
    async with TaskScope("wan") as scope:
        wan = Wan(scope)
        await wan.call()
        await wan.call()
        await asyncio.sleep(5)
        wan.served.clear()
        yield wan
        await wan.pool.aclose()


async def test_a_long_response_takes_few_round_trips_and_frees_its_window(wan: Wan) -> None:
    assert await wan.call(size=8_000_000) < 6 * ROUND_TRIP_S
    assert wan.pool._windows.total == 0


async def test_a_full_link_raises_no_alarm_and_queues_only_the_initial_window(wan: Wan) -> None:
    wan.bytes_per_s = 20_000
    bulk = asyncio.create_task(wan.call(size=1_500_000))
    await asyncio.sleep(20)
    assert await wan.pool.is_responsive(SERVER, now() + 2)
    assert await wan.call() < wire.INITIAL_WINDOW / wan.bytes_per_s + 1
    await bulk
    assert wan.dials == 1


@pytest.mark.parametrize("reads", [1, 300])
async def test_reads_on_a_forgotten_connection_are_repeated_on_a_new_one(
    wan: Wan, reads: int
) -> None:
    wan.stalled_until[1] = 1e6
    assert max(await asyncio.gather(*(wan.call() for _ in range(reads)))) < 3
    assert wan.dials == 2


@pytest.mark.parametrize("after_s", [1.0, 10.0, 20.0, 21.0])
async def test_a_blocking_query_notices_a_forgotten_connection(wan: Wan, after_s: float) -> None:
    wan.responds_at = now() + after_s + 0.01
    query = asyncio.create_task(wan.call())
    await asyncio.sleep(after_s)
    wan.stalled_until[1] = 1e6
    assert await query < after_s + 23


async def test_a_write_on_a_forgotten_connection_is_never_repeated(wan: Wan) -> None:
    wan.stalled_until[1] = 1e6
    with pytest.raises(TransportError) as raised:
        await wan.call("KVS.Apply")
    assert (raised.value.safe_to_retry, wan.served) == (False, [])


async def test_a_write_succeeds_if_its_connection_was_replaced_needlessly(wan: Wan) -> None:
    wan.stalled_until[1] = now() + 6
    await wan.call("KVS.Apply")
    assert (wan.dials, wan.served) == (2, ["KVS.Apply"])


@pytest.mark.parametrize("busy_s", [2, 5, 20])
async def test_a_busy_server_keeps_its_connection(
    wan: Wan, busy_s: int, caplog: pytest.LogCaptureFixture
) -> None:
    wan.stalled_until = dict.fromkeys(range(20), now() + busy_s) | {1: now() + busy_s + 0.3}
    await wan.call()
    await asyncio.sleep(5)
    assert wan.served == ["KVS.Get"]
    assert "silent" not in caplog.text


def test_a_peer_that_pretends_to_be_distant_gets_no_more_than_the_budget() -> None:
    budget = ByteBudget[object](8 << 20)
    core = SessionCore(YamuxConfig(), client=True, now=0, windows=budget)
    core.round_trip_s = 10.0
    core.receive(wire.encode_header(wire.WINDOW_UPDATE, wire.SYN, 2, 0), 0)
    streams = [2, *(core.open() for _ in range(20))]
    size = wire.INITIAL_WINDOW
    for stream_id in streams * 4:
        core.receive(wire.encode_header(wire.DATA, 0, stream_id, size) + bytes(size), 1)
        core.consumed(stream_id, size)
    granted = sum(stream.receive_window - size for stream in core._streams.values())
    assert 0 < granted == budget.total <= budget.limit
    assert not core.has_grown(2), "a stream that we have not accepted never grows"
    core.receive(wire.encode_header(wire.DATA, 0, 1, WINDOW_BYTES_MAX), 2)
    assert (core.failure, budget.total) == ("yamux: recv window exceeded", 0)


async def test_traffic_replaces_pings_and_a_suspicion_closes_nothing(wan: Wan) -> None:
    pings = PingTable(wan.pool)
    await wan.call()
    for _ in range(3):
        assert await pings.is_prompt([SERVER], 0)
    assert pings.round_trip_s(SERVER) == pytest.approx(ROUND_TRIP_S, abs=0.01)
    await asyncio.sleep(10)
    await wan.call()
    wan.stalled_until[1] = now() + 12
    assert await pings.is_prompt([SERVER], 6)
    await asyncio.sleep(7)
    assert not await pings.is_prompt([SERVER], 6)
    await asyncio.sleep(5)
    await wan.call()
    assert (wan.dials, wan.served) == (1, ["KVS.Get"] * 3)
