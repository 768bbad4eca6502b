"""The snapshot RPC: a header and a stream of bytes of unknown length, in both directions.

Follows agent/consul/snapshot_endpoint.go. A half-close ends the bytes of the request. Those of the response
end with the connection.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing, suppress
from typing import Protocol

from proconsul.domain.base import decode, encode
from proconsul.domain.error_decoder import decode_error
from proconsul.domain.errors import DomainError
from proconsul.domain.operator.types import SnapshotRequest, SnapshotResponse
from proconsul.net.stream import Stream, StreamError
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.errors import TransportError
from proconsul.runtime.clients import PoolFullError, client
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError, WireError
from proconsul.wire.msgpack import unpack_small
from proconsul.wire.msgpack_stream import ValueSplitter

HEADER_ITEMS_MAX = 64
HEADER_BYTES_MAX = 64 * 1024
HEADER_S = 30.0
"""A peer must send its header within this time."""
IDLE_S = 60.0
"""A peer must send or accept some bytes within this time, so that it cannot keep files open for ever."""
LINGER_S = 5.0
"""After a refusal, the rest of the request is read and dropped for this long at most."""
READ_BYTES = 64 * 1024
DIAL_S = 10.0
SLOT_WAIT_S = 60.0
RESPONSE_S = 900.0
"""The time for the response once the body is sent. A server may take several minutes for a restore."""

# How many requests of one agent wait for the response of another server, and how many of one client.
PENDING_MAX = 8
PENDING_OF_CLIENT_MAX = 2


class SnapshotBody:
    """Bytes that are still to come. Read them to the end, or call `aclose` to release their source."""

    def __init__(self, read: Callable[[], Awaitable[bytes]], close: Callable[[], None]) -> None:
        """`read` returns b"" at the end. `close` never raises and may be called twice."""
        self._read = read
        self._close = close

    def __aiter__(self) -> SnapshotBody:
        return self

    async def __anext__(self) -> bytes:
        data = await self._read()
        if not data:
            self._close()
            raise StopAsyncIteration
        return data

    def limited(self, bytes_max: int, timeout_s: float) -> SnapshotBody:
        """Returns the same bytes. Reading them raises `StreamError` beyond this size or total time."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        size = 0

        async def read() -> bytes:
            nonlocal size
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    data = await self._read()
                size += len(data)
                if size <= bytes_max:
                    return data
            raise StreamError(
                f"the snapshot exceeds {bytes_max} bytes or {timeout_s:g}s: save it in its datacenter"
            )

        return SnapshotBody(read, self._close)

    async def aclose(self) -> None:
        """Releases the source if the bytes are not read to the end."""
        self._close()


class SnapshotCaller(Protocol):
    """Saves or restores a snapshot, on this server or on another one."""

    async def snapshot(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        """Returns the response and the bytes, which the caller must read to the end or close."""
        ...


class SnapshotFailed(DomainError):
    """The other server refused. The text is its own."""


async def serve(stream: Stream, caller: SnapshotCaller) -> None:
    """Answers one request and closes. Raises `StreamError` if the peer disappears or accepts no bytes."""
    try:
        async with asyncio.timeout(HEADER_S):
            header, rest = await _header(stream)
        request = decode(header, SnapshotRequest)
    except (WireError, TimeoutError) as error:
        await _refuse(stream, f"failed to decode request: {error}")
        return
    client.set((stream.peer.address[0],))
    try:
        response, result = await caller.snapshot(request, _body(stream, rest))
    except (ProconsulError, OSError, TimeoutError) as error:
        await _refuse(stream, str(error) or "timeout")
        return
    async with aclosing(result):
        await _write(stream, encode(response))
        async for chunk in result:
            await _write(stream, chunk)
    await stream.aclose()


async def _refuse(stream: Stream, reason: str) -> None:
    """Sends the reason, and closes once the peer has stopped sending (RFC 9112, 9.6).

    A refusal comes before the end of the archive. A socket that is closed with unread bytes resets the
    connection, so the peer's next write would fail, and it would report "broken pipe" instead of the reason.
    """
    await _write(stream, encode(SnapshotResponse(error=reason)))
    with suppress(TimeoutError, StreamError):
        async with asyncio.timeout(LINGER_S):
            while await stream.read(READ_BYTES):
                pass
    await stream.aclose()


class SnapshotRelay:
    """Passes the snapshot requests of one agent on to other servers, a few at a time.

    Each request needs a connection of its own, and only the last server checks its token. That server accepts
    100 connections from an address. Raft and the federation need some of them.
    """

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._pending = FairSemaphore(PENDING_MAX, of_client=PENDING_OF_CLIENT_MAX)

    async def call(
        self, to: Destination, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        """Waits for a slot of the current `client`, and sends the request.

        Raises `HopError` (nothing was sent), `BusyError`, `TransportError` or `SnapshotFailed`.
        """
        async with AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(SLOT_WAIT_S):
                    await stack.enter_async_context(self._pending.slot())
            except TimeoutError:
                raise PoolFullError(
                    "other snapshots are being passed on: try again later"
                ) from None
            deadline = asyncio.get_running_loop().time() + DIAL_S
            return await call(self._dialer, to, request, body, deadline)


async def call(
    dialer: Dialer,
    to: Destination,
    request: SnapshotRequest,
    body: AsyncIterator[bytes],
    deadline: float,
) -> tuple[SnapshotResponse, SnapshotBody]:
    """Sends the request to another server. `deadline` limits only dialling.

    Raises `HopError` (nothing was sent), `TransportError` or `SnapshotFailed`.
    """
    stream = await dialer.dial(to, Purpose.RPC_SNAPSHOT, deadline)
    try:
        header, rest = await _exchange(stream, encode(request), body)
        response = decode(header, SnapshotResponse)
    except (StreamError, WireError) as error:
        stream.abort()
        raise TransportError(f"failed to decode response: {error}", safe_to_retry=False) from error
    except BaseException:
        stream.abort()
        raise
    if response.error:
        await stream.aclose()
        raise decode_error(response.error, SnapshotFailed)
    held = [rest] if rest else []

    async def read() -> bytes:
        return held.pop() if held else await stream.read(READ_BYTES)

    return response, SnapshotBody(read, stream.abort)


async def _exchange(
    stream: Stream, request: bytes, body: AsyncIterator[bytes]
) -> tuple[bytes, bytes]:
    """Sends the body until the response comes, because a refusal must not wait for an endless body."""

    async def send() -> Exception:
        try:
            # Without a body, the end follows at once. Consul does not read a later one, and so resets
            # the connection when it closes, which discards the unsent part of its response.
            await stream.write(request)
            async for chunk in body:
                await stream.write(chunk)
            await stream.write_eof()
            await asyncio.sleep(RESPONSE_S)
        except Exception as error:  # noqa: BLE001 - it is raised below
            return error
        finally:
            if not scope.closed:
                stream.abort()
        return StreamError(f"the server gave no response in {RESPONSE_S:g}s")

    async with TaskScope("snapshot") as scope:
        sending = scope.spawn("body", send())
        try:
            return await _header(stream)
        except StreamError:
            if sending.done():
                raise sending.result() from None
            raise


async def _header(stream: Stream) -> tuple[bytes, bytes]:
    """Returns the first msgpack value, and the bytes that came after it."""
    splitter = ValueSplitter(READ_BYTES + HEADER_BYTES_MAX)
    received = 0
    while (header := splitter.next()) is None:
        if received > HEADER_BYTES_MAX:
            raise WireError("header of a snapshot request is too large")
        data = await stream.read(READ_BYTES)
        if not data:
            raise WireError("EOF")
        splitter.feed(data)
        received += len(data)
    unpack_small(header, HEADER_ITEMS_MAX)  # refuses long lists and deep nesting
    return header, splitter.next_raw(received)


async def _write(stream: Stream, data: bytes) -> None:
    try:
        async with asyncio.timeout(IDLE_S):
            await stream.write(data)
    except TimeoutError:
        stream.abort()
        raise StreamError(f"peer took no bytes of a snapshot for {IDLE_S:g}s") from None


async def _body(stream: Stream, first: bytes) -> AsyncIterator[bytes]:
    data = first or await _read(stream)
    while data:
        yield data
        data = await _read(stream)


async def _read(stream: Stream) -> bytes:
    try:
        async with asyncio.timeout(IDLE_S):
            return await stream.read(READ_BYTES)
    except TimeoutError:
        raise StreamError(f"peer sent no bytes of a snapshot for {IDLE_S:g}s") from None


async def nothing() -> AsyncIterator[bytes]:  # noqa: ASYNC124 - a body is waited for
    """An empty request body."""
    chunks: tuple[bytes, ...] = ()
    for chunk in chunks:
        yield chunk
