"""Connections to other datacenters on a link with delay and limited bandwidth, in virtual time."""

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
from proconsul.rpc.errors import DeadlineError, TransportError, complete_by
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.routing.cross_dc import CALL_S
from proconsul.rpc.server.session import RpcServerSession
from proconsul.rpc.yamux.core import SessionCore, YamuxConfig
from proconsul.rpc.yamux.progress import QUEUE_FACTOR
from proconsul.rpc.yamux.session import YamuxSession
from proconsul.rpc.yamux.window import WINDOW_BYTES_MAX
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from proconsul.wire import yamux as wire
from tests.support.memory_stream import memory_pair

pytestmark = pytest.mark.virtual_time


SERVER = Destination("dc2", "s1", ("10.0.0.1", 8300))
ROUND_TRIP_S = 0.16
MEGABIT_BYTES = 125_000


@pytest.fixture(autouse=True, params=[0, 1000], ids=["own streams", "batched"])
def _batched_s(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proconsul.rpc.client.connection.BATCHED_S_MAX", request.param)


def now() -> float:
    return asyncio.get_running_loop().time()


class Wan:
    """A pool, and a server that returns as many bytes as it is asked for.

    With `next_hop`, the server is in the pool's datacenter, and forwards its calls there.
    """

    def __init__(self, scope: TaskScope, next_hop: Wan | None = None) -> None:
        self.scope = scope
        self.next_hop = next_hop
        self.pool = ConnectionPool(self, Metrics(), batches=True, is_remote=lambda _: not next_hop)
        self.timeout_s = 600.0
        self.bytes_per_s = 1e9
        self.dials = 0
        self.stalled_until: dict[int, float] = {}
        """By the number of the connection, from 1."""
        self.responds_at = 0.0
        self.served: list[str] = []

    async def call(self, method: str = "KVS.Get", size: int = 1, sent: int = 0) -> float:
        """Returns the duration of a call whose response has `size` bytes, and whose request has `sent`."""
        began = now()
        request = msgspec.msgpack.encode({"size": size, "value": bytes(sent)})
        body = await self.pool.rpc(SERVER, method, request, began + self.timeout_s)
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
        if self.next_hop is not None:
            return [await self.next_hop.pool.rpc(SERVER, method, body, now() + CALL_S)]
        await asyncio.sleep(self.responds_at - now())
        return [msgspec.msgpack.encode(bytes(msgspec.msgpack.decode(body).get("size", 0)))]

    async def _carry(self, source: PushStream, target: PushStream, number: int) -> None:
        def deliver(data: bytes) -> None:
            with suppress(StreamError):
                target.write_nowait(data)

        sent = 0.0
        with suppress(StreamError):
            while data := await source.read(16_384 if self.bytes_per_s > 1e6 else 4096):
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


@pytest.fixture
def slow(wan: Wan) -> Wan:
    wan.bytes_per_s = MEGABIT_BYTES
    wan.timeout_s = CALL_S
    return wan


@pytest.fixture
async def client(slow: Wan) -> AsyncIterator[Wan]:
    """A client agent, whose calls pass a follower and the leader before they cross the slow link."""
    follower = Wan(slow.scope, next_hop=slow)
    client = Wan(slow.scope, next_hop=follower)
    client.timeout_s = CALL_S
    for _ in range(3):
        await client.call()
    yield client
    await client.pool.aclose()
    await follower.pool.aclose()


async def test_a_long_response_takes_few_round_trips_and_frees_its_window(wan: Wan) -> None:
    assert await wan.call(size=8_000_000) < 6 * ROUND_TRIP_S
    assert wan.pool._windows.total == 0


async def test_a_full_link_raises_no_alarm(wan: Wan) -> None:
    wan.bytes_per_s = 20_000
    bulk = asyncio.create_task(wan.call(size=1_500_000))
    await asyncio.sleep(20)
    assert await wan.pool.is_responsive(SERVER, now() + 2)
    assert await wan.call() < 3
    await bulk
    assert wan.dials == 1


async def test_a_client_gets_a_response_that_takes_longer_than_its_timeout(client: Wan) -> None:
    assert await client.call(size=3_000_000) > 24


async def test_a_client_sends_a_request_that_takes_longer_than_the_servers_timeout(
    client: Wan, slow: Wan
) -> None:
    slow.bytes_per_s = 10_000
    assert 70 < await client.call("KVS.Apply", sent=700_000) < 75


@pytest.mark.ci
@pytest.mark.parametrize(("count", "size"), [(30, 100_000), (100, 30_000)])
async def test_concurrent_calls_share_a_link_at_less_than_the_minimum_rate_each(
    client: Wan, count: int, size: int
) -> None:
    assert max(await asyncio.gather(*(client.call(size=size) for _ in range(count)))) < 27


@pytest.mark.parametrize("direction", ["size", "sent"])
async def test_a_short_call_overtakes_bulk_data(slow: Wan, direction: str) -> None:
    async def transfer() -> None:
        for _ in range(5):
            await slow.call("KVS.Apply", **{direction: 256 << 10})

    began = now()
    bulk = asyncio.gather(transfer(), transfer())
    await asyncio.sleep(3)  # The first window is sent before the rate is known.
    while not bulk.done():
        assert await slow.call() < 1.2
    assert now() - began < 1.1 * 10 * (256 << 10) / MEGABIT_BYTES


async def test_an_upload_on_a_full_link_raises_no_alarm(slow: Wan) -> None:
    slow.bytes_per_s = 20_000
    upload = asyncio.create_task(slow.call("KVS.Apply", sent=500_000))
    await asyncio.sleep(1)
    assert await slow.pool.is_responsive(SERVER, now() + 2)
    await upload
    assert slow.dials == 1


@pytest.mark.parametrize("silent_after_s", [0, 20])
async def test_a_call_ends_within_15_s_after_its_site_fell_silent(
    client: Wan, slow: Wan, silent_after_s: float
) -> None:
    calls = [asyncio.create_task(caller.call(size=4_000_000)) for caller in (client, slow)]
    await asyncio.sleep(silent_after_s)
    slow.stalled_until = dict.fromkeys(range(100), 1e6)
    began = now()
    for call in calls:
        with pytest.raises(ProconsulError, match=r"deadline|keepalive"):
            await call
    assert now() - began < CALL_S + 1


@pytest.mark.ci
async def test_a_long_read_is_repeated_if_its_connection_is_forgotten_after_the_deadline(
    client: Wan, slow: Wan, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.rpc.client.connection.BATCHED_S_MAX", CALL_S)
    call = asyncio.create_task(client.call(size=3_000_000))
    await asyncio.sleep(20)
    slow.stalled_until[1] = 1e6
    await call
    assert slow.dials == 2


async def test_a_trickled_response_ends_at_the_deadline(slow: Wan) -> None:
    slow.bytes_per_s = 4000
    began = now()
    with pytest.raises(DeadlineError):
        await slow.call(size=1_000_000)
    assert now() - began < CALL_S + 2


async def test_a_burst_earns_a_trickled_response_only_limited_time(slow: Wan) -> None:
    call = asyncio.create_task(slow.call(size=3_000_000))
    await asyncio.sleep(15)
    slow.bytes_per_s = 4000
    slow.stalled_until = dict.fromkeys(range(2, 100), 1e6)  # No other connection is better.
    began = now()
    with pytest.raises(TransportError, match=r"deadline|reset"):  # Both ends apply the rule.
        await call
    assert 60 < now() - began < 130


async def test_the_bytes_of_another_call_keep_an_unanswered_one_only_for_a_minute(
    slow: Wan,
) -> None:
    slow.bytes_per_s = 10_000
    bulk = asyncio.create_task(slow.call(size=1_000_000))
    await asyncio.sleep(1)
    slow.responds_at = 1e6
    began = now()
    with pytest.raises(DeadlineError):
        await slow.call()
    assert now() - began == pytest.approx(QUEUE_FACTOR * CALL_S)
    await bulk


async def test_heartbeats_from_another_datacenter_keep_no_call_waiting(slow: Wan) -> None:
    slow.next_hop = Wan(slow.scope)
    slow.next_hop.bytes_per_s = MEGABIT_BYTES
    began = now()
    with pytest.raises(DeadlineError):
        await slow.call(size=3_000_000)
    assert now() - began == pytest.approx(CALL_S)
    await slow.next_hop.pool.aclose()


async def test_a_report_ends_at_its_deadline_although_it_makes_progress(slow: Wan) -> None:
    deadline = now() + 5
    request = msgspec.msgpack.encode({"size": 1_000_000})
    with pytest.raises(DeadlineError):
        await complete_by(deadline, slow.pool.rpc(SERVER, "Internal.Links", request, deadline))
    assert now() < deadline + 1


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
