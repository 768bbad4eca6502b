"""The snapshot RPC over streams in memory: headers, bytes both ways, half-close, refusals."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

from proconsul.domain.base import decode, encode
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.operator.types import SnapshotOp, SnapshotRequest, SnapshotResponse
from proconsul.net.stream import StreamError
from proconsul.net.tcp import connect
from proconsul.net.tcp_server import TcpServer
from proconsul.rpc import snapshot_stream
from proconsul.rpc.dialer import Destination, DialStage, HopError, Purpose
from proconsul.rpc.errors import TransportError
from proconsul.rpc.snapshot_stream import (
    SnapshotBody,
    SnapshotFailed,
    SnapshotRelay,
    call,
    nothing,
    serve,
)
from proconsul.runtime.clients import client
from proconsul.wire.msgpack import size_of_first
from tests.support.memory_stream import MemoryStream, memory_pair

TO = Destination("dc1", "s1", ("127.0.0.1", 8300))
BIG = [bytes([i]) * 100_000 for i in range(8)]


async def chunks(*parts: bytes) -> AsyncIterator[bytes]:
    for part in parts:
        yield part


def _parts(*parts: bytes) -> SnapshotBody:
    left = list(parts)

    async def read() -> bytes:
        return left.pop(0) if left else b""

    return SnapshotBody(read, left.clear)


class _Caller:
    """Responds with as many bytes as it got, or refuses."""

    def __init__(self) -> None:
        self.error: Exception | None = None
        self.requests: list[SnapshotRequest] = []

    async def snapshot(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        self.requests.append(request)
        if self.error is not None:
            raise self.error
        got = b"".join([part async for part in body])
        return SnapshotResponse(index=len(got), known_leader=True), _parts(*BIG)


class _Dialer:
    """Leads to a `_Caller`, or to whatever `peer` does."""

    def __init__(self, peer: Any) -> None:
        self.peer = peer
        self.tasks: set[asyncio.Task[None]] = set()

    async def dial(self, to: Destination, purpose: Purpose, _deadline: float) -> MemoryStream:
        assert (to, purpose) == (TO, Purpose.RPC_SNAPSHOT)
        one, two = memory_pair()
        task = asyncio.get_running_loop().create_task(self.peer(two))
        self.tasks.add(task)
        return one


async def test_bytes_flow_both_ways() -> None:
    caller = _Caller()
    dialer = _Dialer(lambda stream: serve(stream, caller))
    request = SnapshotRequest("dc1", "token", op=SnapshotOp.RESTORE)
    response, result = await call(dialer, TO, request, chunks(*BIG), 99.0)
    assert (response.index, response.known_leader) == (800_000, True)
    assert b"".join([part async for part in result]) == b"".join(BIG)
    assert caller.requests == [request]
    await asyncio.wait(dialer.tasks)


async def test_refusals_carry_the_peers_message() -> None:
    caller = _Caller()
    caller.error = NoLeaderError()
    dialer = _Dialer(lambda stream: serve(stream, caller))
    with pytest.raises(SnapshotFailed, match="No cluster leader"):
        await call(dialer, TO, SnapshotRequest(), nothing(), 99.0)
    caller.error = OSError(28, "No space left on device")
    with pytest.raises(SnapshotFailed, match="No space left"):
        await call(dialer, TO, SnapshotRequest(), nothing(), 99.0)


@pytest.mark.virtual_time
@pytest.mark.parametrize(("clients", "connections"), [(1, 2), (2, 4), (100, 8)])
async def test_a_flood_of_requests_opens_few_connections_at_a_time(
    clients: int, connections: int
) -> None:
    caller = _Caller()
    may_answer = asyncio.Event()
    caller.error = NoLeaderError()

    async def slow_server(stream: MemoryStream) -> None:
        await may_answer.wait()
        await serve(stream, caller)

    dialer = _Dialer(slow_server)
    relay = SnapshotRelay(dialer)

    async def refused(number: int) -> None:
        client.set(number % clients)
        with pytest.raises(SnapshotFailed):
            await relay.call(TO, SnapshotRequest(), nothing())

    flood = asyncio.gather(*map(refused, range(200)))
    await asyncio.sleep(1)
    assert len(dialer.tasks) == connections
    may_answer.set()
    await flood


@pytest.mark.virtual_time
async def test_requests_to_a_server_that_hangs_end_and_so_do_those_behind_them() -> None:
    relay = SnapshotRelay(_Dialer(lambda _: asyncio.Event().wait()))
    calls = (relay.call(TO, SnapshotRequest(), nothing()) for _ in range(3))
    first, _, third = map(str, await asyncio.gather(*calls, return_exceptions=True))
    assert "no response in 900s" in first
    assert "try again later" in third


@pytest.mark.virtual_time
async def test_a_refusal_does_not_wait_for_the_end_of_the_body() -> None:
    async def endless() -> AsyncIterator[bytes]:
        yield b"first"
        await asyncio.Event().wait()

    caller = _Caller()
    caller.error = NoLeaderError()
    dialer = _Dialer(lambda stream: serve(stream, caller))
    with pytest.raises(SnapshotFailed):
        await asyncio.wait_for(call(dialer, TO, SnapshotRequest(), endless(), 99.0), 10)


async def test_a_refusal_reaches_a_peer_that_reads_only_after_it_has_sent_its_archive() -> None:
    """Consul does so always. Ours does so if a write comes before it has seen the refusal."""
    caller = _Caller()
    caller.error = NoLeaderError()
    async with aclosing(TcpServer(lambda stream: serve(stream, caller))) as server:
        await server.start("127.0.0.1", 0)
        stream = await connect(server.address, asyncio.get_running_loop().time() + 10)
        async with aclosing(stream):
            await stream.write(encode(SnapshotRequest(op=SnapshotOp.RESTORE)))
            await stream.peek()
            for chunk in BIG:
                await stream.write(chunk)
                await asyncio.sleep(0)
            await stream.write_eof()
            assert decode(await stream.read(), SnapshotResponse).error == "No cluster leader"


@pytest.mark.virtual_time
async def test_a_refused_peer_that_goes_on_sending_is_not_read_for_ever() -> None:
    async def trickle() -> None:
        while True:
            await one.write(b"more")
            await asyncio.sleep(1)

    caller = _Caller()
    caller.error = NoLeaderError()
    one, two = memory_pair()
    await one.write(encode(SnapshotRequest(op=SnapshotOp.RESTORE)))
    sending = asyncio.create_task(trickle())
    await asyncio.wait_for(serve(two, caller), snapshot_stream.LINGER_S + 1)
    sending.cancel()
    await asyncio.gather(sending, return_exceptions=True)


@pytest.mark.virtual_time
async def test_a_body_that_cannot_be_read_fails_the_call_with_its_own_error() -> None:
    async def unreadable() -> AsyncIterator[bytes]:
        yield b"first"
        await asyncio.sleep(1)
        raise OSError(5, "Input/output error")

    dialer = _Dialer(lambda stream: stream.read_exactly(1 << 20))
    with pytest.raises(OSError, match="Input/output error"):
        await call(dialer, TO, SnapshotRequest(), unreadable(), 99.0)
    await asyncio.gather(*dialer.tasks, return_exceptions=True)


async def test_a_peer_that_goes_away_or_speaks_otherwise() -> None:
    async def gone(stream: MemoryStream) -> None:
        stream.abort()

    async def mute(stream: MemoryStream) -> None:
        await stream.aclose()

    async def other(stream: MemoryStream) -> None:
        await stream.write(b"\xc1\xc1\xc1")

    for peer in (gone, mute, other):
        with pytest.raises(TransportError, match="failed to decode response"):
            await call(_Dialer(peer), TO, SnapshotRequest(), nothing(), 99.0)


@pytest.mark.parametrize(
    "sent", [b"", b"\xc1", b"\x81\xa2Op\xa1x", b"\x81\xa1a\xdb\xff\xff\xff\xff"]
)
async def test_a_header_that_is_none_gets_a_response(sent: bytes) -> None:
    one, two = memory_pair()
    serving = asyncio.get_running_loop().create_task(serve(two, _Caller()))
    await one.write(sent)
    await one.write_eof()
    data = b""
    while part := await one.read():
        data += part
    await serving
    end = size_of_first(data)
    assert decode(data[:end], SnapshotResponse).error.startswith("failed to decode request: ")
    assert end == len(data)


async def test_the_header_may_come_in_chunks_and_with_the_body() -> None:
    one, two = memory_pair()
    serving = asyncio.get_running_loop().create_task(serve(two, _Caller()))
    data = encode(SnapshotRequest("dc1")) + b"body"
    for byte in data:
        await one.write(bytes([byte]))
        await asyncio.sleep(0)
    await one.write_eof()
    response = b""
    while part := await one.read():
        response += part
    await serving
    end = size_of_first(response)
    assert decode(response[:end], SnapshotResponse).index == 4
    assert response[end:] == b"".join(BIG)


@pytest.mark.virtual_time
async def test_a_peer_that_takes_or_sends_nothing_holds_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshot_stream, "IDLE_S", 0.01)
    released: list[bool] = []

    async def endless() -> bytes:
        return bytes(100_000)

    class Endless(_Caller):
        async def snapshot(
            self, request: SnapshotRequest, body: AsyncIterator[bytes]
        ) -> tuple[SnapshotResponse, SnapshotBody]:
            if request.op == SnapshotOp.RESTORE:
                return await super().snapshot(request, body)
            return SnapshotResponse(), SnapshotBody(endless, lambda: released.append(True))

    one, two = memory_pair()
    await one.write(encode(SnapshotRequest()))
    with pytest.raises(StreamError, match="took no bytes"):
        await asyncio.wait_for(serve(two, Endless()), 10)
    assert released == [True]
    one, two = memory_pair()
    await one.write(encode(SnapshotRequest(op=SnapshotOp.RESTORE)) + b"some")
    await asyncio.wait_for(serve(two, Endless()), 10)
    response = await one.read()
    assert "sent no bytes" in decode(response, SnapshotResponse).error


async def test_a_server_that_cannot_be_dialled_has_got_nothing() -> None:
    class Nowhere:
        async def dial(self, to: Destination, purpose: Purpose, _deadline: float) -> MemoryStream:
            raise HopError(DialStage.DIAL, to.datacenter, "refused")

    with pytest.raises(HopError):
        await call(Nowhere(), TO, SnapshotRequest(), nothing(), 99.0)
