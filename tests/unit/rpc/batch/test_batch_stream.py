"""Short calls share a stream, and keep the guarantees that they have on streams of their own."""

import asyncio
import random
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager

import pytest

from proconsul.domain.base import encode
from proconsul.net.stream import PeerInfo, PushStream
from proconsul.rpc.batch.outbox import CORKED_MAX, Outbox
from proconsul.rpc.batch.server import BatchStreams
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.rpc.errors import DeadlineError, TransportError
from proconsul.rpc.etag import NOT_MODIFIED, ConditionalBody
from proconsul.rpc.server.session import RpcServerSession
from proconsul.rpc.yamux.session import YamuxSession
from proconsul.rpc.yamux.stream import YamuxStream
from proconsul.runtime.budget import Account, ByteBudget
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.wire.batch import CALLS_MAX, OFFER, OFFER_METHOD, BatchCall, encode_batch
from tests.support.memory_stream import memory_pair
from tests.support.rpc_support import Service, soon

pytestmark = pytest.mark.virtual_time


S1 = Destination("dc1", "s1", ("10.0.0.1", 8300))
LONG = encode("x" * 600_000)


class Link:
    """A pool and a server. `KVS.List` has a long response, and the tag `current` is confirmed."""

    def __init__(self, scope: TaskScope, *, knows_batches: bool) -> None:
        service = self.service = Service()
        self.pool = ConnectionPool(self, service.metrics, batches=True)
        self.scope = scope
        self.streams = 0
        batches = BatchStreams(
            self._dispatch,
            lambda etag, done: done(etag == b"current"),
            service.metrics,
            service.shared,
        )
        self._serve_batches = batches.serve if knows_batches else None

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        near, far = memory_pair()
        self.session = YamuxSession(far, client=False, on_stream=self._accept)
        return near

    def call(
        self, method: str, body: bytes = b"\x01", timeout_s: float = 10
    ) -> asyncio.Task[bytes]:
        return asyncio.create_task(self.pool.rpc(S1, method, body, soon(timeout_s)))

    async def raw_stream(self, session: YamuxSession | None = None) -> YamuxStream:
        if session is None:
            session = YamuxSession(await self.dial(S1, Purpose.RPC_MULTI, 0), client=True)
        stream = await session.open_stream()
        assert await RpcClientStream(stream).call(OFFER_METHOD, OFFER) == OFFER
        return stream

    def _accept(self, stream: YamuxStream) -> None:
        self.streams += 1
        session = RpcServerSession(
            stream, self._dispatch, self.service.metrics, serve_batches=self._serve_batches
        )
        _ = self.scope.spawn("stream", session.serve())

    async def _dispatch(self, method: str, body: bytes, peer: PeerInfo) -> list[bytes]:
        if method == "Test.LongError":
            raise ProconsulError("é" * 100_000)
        fixed = {"KVS.List": LONG, "Status.Ping": b"\x80"}
        return await self.service.dispatch(method, fixed.get(method, body), peer)


@asynccontextmanager
async def linked(*, knows_batches: bool = True) -> AsyncIterator[Link]:
    async with TaskScope("server") as scope:
        link = Link(scope, knows_batches=knows_batches)
        for _ in range(2):
            await link.call("Test.Echo")
            await asyncio.sleep(1)
        link.streams = 0
        yield link
        await link.pool.aclose()
    assert not link.service.shared.unsent.total


@pytest.mark.parametrize("knows_batches", [True, False])
async def test_only_a_server_that_accepts_the_offer_gets_batches(knows_batches: bool) -> None:
    async with linked(knows_batches=knows_batches) as link:
        bodies = [encode(number) for number in range(100)]
        assert await asyncio.gather(*(link.call("Test.Echo", body) for body in bodies)) == bodies
        assert (link.streams == 0) is knows_batches
        assert link.service.calls.count(OFFER_METHOD) == (0 if knows_batches else 1)
        response = await link.call("KVS.Get", ConditionalBody.of(b"\x01", b"current"))
        assert response == (NOT_MODIFIED if knows_batches else b"\x01")


@pytest.mark.parametrize("slow", [1, 2 * CALLS_MAX])
async def test_slow_calls_delay_no_other_and_end_on_both_sides_at_their_deadline(slow: int) -> None:
    async with linked() as link:
        waiting = [link.call("Test.Slow", timeout_s=5) for _ in range(slow)]
        assert await link.call("Test.Echo", timeout_s=0.1) == b"\x01"
        await asyncio.sleep(5.1)
        assert all(isinstance(call.exception(), DeadlineError) for call in waiting)
        assert link.service.cancelled == slow


@pytest.mark.parametrize("seed", range(3))
async def test_any_mix_of_calls_and_cancellations_gives_each_caller_its_own_outcome(
    seed: int,
) -> None:
    rng = random.Random(seed)
    outcomes = {
        "KVS.List": LONG, "Test.Fail": "no such thing", "Test.LongError": "é" * 100_000,
        "Test.Bug": "internal error, see the server's log",
    }  # fmt: skip

    async def caller(link: Link) -> None:
        for _ in range(20):
            method = rng.choice([*outcomes, *["KVS.Apply", "Test.Echo"] * 4])
            body = encode(rng.randbytes(rng.randrange(1500)).hex())
            call = link.call(method, body)
            for _ in range(rng.randrange(12)):
                await asyncio.sleep(0)
            if rng.random() < 0.4 and call.cancel():
                continue
            (outcome,) = await asyncio.gather(call, return_exceptions=True)
            shown = str(outcome) if isinstance(outcome, RemoteError) else outcome
            assert shown == outcomes.get(method, body)

    async with linked() as link:
        before = len(link.session.core)
        await asyncio.gather(*(caller(link) for _ in range(10)))
        await asyncio.sleep(1)
        assert (link.streams, len(link.session.core)) == (0, before)


async def test_a_long_response_is_computed_once_and_charged_to_its_caller() -> None:
    async with linked() as link:
        with Account(ByteBudget[Hashable](1 << 30)) as account:
            assert await link.pool.rpc(S1, "KVS.List", b"\x80", soon(10)) == LONG
        assert account.size > len(LONG) // 2
        assert link.service.calls.count("KVS.List") == 1


async def test_a_lost_connection_leaves_the_outcome_unknown() -> None:
    async with linked() as link:
        call = link.call("Test.Slow")
        await asyncio.sleep(1)
        link.session.abort()
        with pytest.raises(TransportError) as failure:
            await call
        assert not failure.value.safe_to_retry
        assert link.service.calls.count("Test.Slow") == 1


@pytest.mark.parametrize("closes", [True, False])
async def test_a_write_that_was_given_up_before_the_server_read_it_is_dropped(closes: bool) -> None:
    async with linked() as link:
        stream = await link.raw_stream()
        stream.write_nowait(encode_batch([BatchCall(1, "KVS.Apply", b"\x80")]))
        await (stream.aclose() if closes else stream.write(encode_batch([BatchCall(1)])))
        await asyncio.sleep(1)
        assert "KVS.Apply" not in link.service.calls


@pytest.mark.parametrize(
    "data",
    [
        encode_batch([BatchCall(number, "Test.Slow") for number in range(CALLS_MAX + 1)]),
        encode_batch([BatchCall(1, "Test.Slow")] * 2),
        encode_batch([BatchCall(1, "Test.Echo", bytes(5000))]),
        encode_batch([BatchCall(1)]) * 1000,
        encode_batch([]),
        b"\xff" * 4,
    ],
    ids=["many", "same number", "long call", "cancellations", "empty", "long message"],
)
async def test_a_caller_that_breaks_the_limits_loses_its_stream(data: bytes) -> None:
    async with linked() as link:
        stream = await link.raw_stream()
        await stream.write(data)
        await asyncio.sleep(1)
        assert stream.broken


async def test_a_connection_has_one_batch_stream() -> None:
    async with linked() as link:
        first = await link.raw_stream()
        second = await link.raw_stream(first.session)
        await asyncio.sleep(1)
        assert (first.broken, second.broken) == (False, True)


async def test_unread_replies_are_counted_and_close_the_stream() -> None:
    async with linked() as link:
        stream = await link.raw_stream()
        for number in range(100):
            await stream.write(encode_batch([BatchCall(number, "Test.Echo", bytes(4000))]))
        await asyncio.sleep(1)
        assert link.service.shared.unsent.total > 100_000
        await asyncio.sleep(61)
        assert stream.broken


@pytest.mark.parametrize(
    ("corked", "waits"),
    [
        ([True], False),
        ([True] * 2, True),
        ([True] * CORKED_MAX, False),
        ([True, False, True], False),
    ],
)
async def test_writes_wait_unless_alone_or_enough_or_beside_a_read(
    corked: list[bool], waits: bool
) -> None:
    messages = list[bytes]()
    outbox = Outbox(messages.append)
    for is_corked in corked:
        outbox.add(BatchCall(1), corked=is_corked)
    await asyncio.sleep(0)
    assert (not messages) is waits
    await asyncio.sleep(0.001)
    assert messages == [encode_batch([BatchCall(1)] * len(corked))]
