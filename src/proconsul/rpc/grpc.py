"""Serves gRPC on one connection of the server port (gRPC's PROTOCOL-HTTP2.md, on RFC 9113).

`h2` implements HTTP/2. This module adds gRPC's framing, a task for each call, backpressure and limits.
A call has one request and any number of responses. `server.grpc` has the methods.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from enum import IntEnum
from functools import partial
from urllib.parse import quote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes, Settings
from typing_extensions import override

from proconsul.net.stream import PushStream, StreamError, hold_unfinished
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.listener import StreamSlot
from proconsul.runtime.scheduler import checkpoint, throttle
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError, WireError

log = logging.getLogger("proconsul.rpc")

REQUEST_BYTES_MAX = 16 << 10
"""The limit for a request, and for its headers. They hold a few names and a token."""
UNPARSED_BYTES_MAX = 64 << 10
"""`h2` buffers up to 16 MiB of a frame before it checks the length."""
READ_BYTES = 1024
"""How much is parsed between two checkpoints. This may be a hundred frames."""
SETTINGS_MAX = 64
"""A change of settings visits every stream. gRPC sends about ten while its windows grow."""
STALL_S = 60.0
"""How long a request may take to arrive, and how long a peer may leave a response unread."""
KEEPALIVE_S = 45.0
"""A peer gets a ping after this much silence, and is disconnected after twice as much."""
_PREFIX_BYTES = 5
"""Each message follows a byte that says whether it is compressed, and its length."""


class Status(IntEnum):
    """The status codes of gRPC that we send."""

    OK = 0
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    RESOURCE_EXHAUSTED = 8
    ABORTED = 10
    UNIMPLEMENTED = 12
    INTERNAL = 13


class GrpcError(ProconsulError):
    """Ends a call with this status. Any other `ProconsulError` becomes `UNKNOWN`, as in Consul."""

    def __init__(self, status: Status, message: str) -> None:
        super().__init__(message)
        self.status = status


class _Http2(H2Connection):
    """`h2` visits all streams for each new one, to count them and drop closed ones. This amortizes that."""

    MAX_CLOSED_STREAMS = 1024
    _open = 0

    @property
    @override
    def open_inbound_streams(self) -> int:
        if len(self.streams) > 2 * self._open:
            self._open = super().open_inbound_streams
        return self._open


class GrpcCall:
    """One call. `metadata` has the request's headers, including `:path`."""

    def __init__(self, session: GrpcSession, stream_id: int, metadata: dict[str, str]) -> None:
        self._session, self._id = session, stream_id
        self.peer, self.metadata = session.stream.peer, metadata
        self.response_metadata: dict[str, str] = {}
        """Is sent before the first response."""
        self.body = b""
        self.is_received = False
        self.progress = asyncio.Event()
        """Is set when the request is complete, and when the stream's window grows."""
        self.task: asyncio.Task[None] | None = None
        self._has_headers = False

    async def request(self) -> bytes:
        """Waits for the request's message. Raises `GrpcError`, `TimeoutError`."""
        async with asyncio.timeout(STALL_S):
            while not self.is_received:
                await self._wait()
        if len(self.body) > REQUEST_BYTES_MAX:
            raise GrpcError(Status.INVALID_ARGUMENT, f"request exceeds {REQUEST_BYTES_MAX} bytes")
        if self.body != frame(message := self.body[_PREFIX_BYTES:]):
            raise GrpcError(Status.INVALID_ARGUMENT, "send exactly one uncompressed message")
        return message

    async def send(self, messages: Iterable[bytes]) -> None:
        """Sends responses as fast as the peer reads them. Raises `TimeoutError` if it stops reading."""
        session, http2 = self._session, self._session.http2
        self._send_headers()
        rest = memoryview(b"".join(map(frame, messages)))
        session.limits.hold_response(self, rest.obj, len(rest))
        try:
            while rest:
                async with asyncio.timeout(STALL_S):
                    await session.writable()
                    while (window := http2.local_flow_control_window(self._id)) <= 0:
                        await self._wait()
                        await session.writable()
                size = min(window, 16 << 10)  # every peer accepts frames of this size
                http2.send_data(self._id, bytes(rest[:size]))
                session.flush()
                if rest := rest[size:]:
                    await checkpoint()
        finally:
            session.limits.unsent.release(self)

    def finish(self, status: Status, message: str = "") -> None:
        """Sends the trailers."""
        trailers = [
            ("grpc-status", str(status.value)),
            ("grpc-message", quote(message[:1024], errors="replace")),
        ]
        with suppress(H2Error):  # the peer has reset the stream
            # gRPC retries a call that got no headers, which hides the error from the caller for seconds.
            # That is only useful if another server has capacity.
            if self._has_headers or status is not Status.RESOURCE_EXHAUSTED:
                self._send_headers()
            else:
                trailers = self._headers() + trailers
            self._session.http2.send_headers(self._id, trailers, end_stream=True)
            self._session.http2.reset_stream(self._id)  # only if the request has not ended
        self._session.flush()

    def abort(self) -> None:
        """Resets the stream and cancels its handler."""
        with suppress(H2Error):
            self._session.http2.reset_stream(self._id, ErrorCodes.CANCEL)
        self._session.flush()
        if self.task is not None:
            self.task.cancel()

    async def _wait(self) -> None:
        self.progress.clear()
        await self.progress.wait()

    def _headers(self) -> list[tuple[str, str]]:
        fixed = {":status": "200", "content-type": "application/grpc"}
        return list((fixed | self.response_metadata).items())

    def _send_headers(self) -> None:
        if not self._has_headers:
            self._has_headers = True
            self._session.http2.send_headers(self._id, self._headers())
            self._session.flush()


class GrpcSession:
    """One connection. A handler is cancelled when its stream or the connection ends."""

    def __init__(
        self,
        stream: PushStream,
        handle: Callable[[GrpcCall], Awaitable[None]],
        limits: SharedLimits,
        stream_slot: StreamSlot,
    ) -> None:
        self.stream, self.limits = stream, limits
        self._handle, self._stream_slot = handle, stream_slot
        self.http2 = _Http2(H2Configuration(client_side=False))
        # No limit of streams is announced, because a client would silently queue its further calls.
        self.http2.local_settings = Settings(
            client=False, initial_values={SettingCodes.MAX_HEADER_LIST_SIZE: REQUEST_BYTES_MAX}
        )
        self.http2.decoder.max_header_list_size = REQUEST_BYTES_MAX
        self._senders, self._window_grew = asyncio.Lock(), asyncio.Event()
        self._calls: dict[int, GrpcCall] = {}
        self._scope = TaskScope("grpc")
        self._held_bytes = self._settings = 0

    async def serve(self) -> None:
        """Serves until the peer closes, falls silent or violates the protocol. Raises `StreamError`."""
        address = self.stream.peer.address
        try:
            async with self._scope:
                await throttle(self._receive(), address[0])
        except (H2Error, WireError, TimeoutError) as error:
            # The messages of `h2` may quote headers, and so tokens.
            reason = error if isinstance(error, WireError) else type(error).__name__
            log.error("closing a gRPC connection: from=%s error=%s", host_port(address), reason)
            self.flush()

    async def writable(self) -> None:
        """Waits until the connection can take data. Callers queue, which avoids a thundering herd."""
        async with self._senders:
            await self.stream.drain()
            while self.http2.outbound_flow_control_window <= 0:
                self._window_grew.clear()
                await self._window_grew.wait()

    def flush(self) -> None:
        """Writes the pending frames. `serve` notices if the connection has failed."""
        if data := self.http2.data_to_send():
            with suppress(StreamError):
                self.stream.write_nowait(data)

    async def _receive(self) -> None:
        self.http2.initiate_connection()
        self.flush()
        unparsed = 0
        while data := await self._read():
            received = self.http2.receive_data(data)
            unparsed = 0 if received else unparsed + len(data)
            if unparsed > UNPARSED_BYTES_MAX:
                raise WireError("a frame is too large")
            for event in received:
                if isinstance(event, events.ConnectionTerminated):
                    return
                self._on_event(event)
            self.flush()
            async with asyncio.timeout(STALL_S):
                await self.stream.drain()  # bounds the replies to a peer that does not read
            await asyncio.sleep(0)  # new calls take their slots before more are read

    async def _read(self) -> bytes:
        with suppress(TimeoutError):
            async with asyncio.timeout(KEEPALIVE_S):
                return await self.stream.read(READ_BYTES)
        self.http2.ping(bytes(8))
        self.flush()
        async with asyncio.timeout(KEEPALIVE_S):
            return await self.stream.read(READ_BYTES)

    def _on_event(self, event: events.Event) -> None:
        call = self._calls.get(getattr(event, "stream_id", 0))
        match event:
            case events.RequestReceived():
                self._begin(event)
            case events.DataReceived():
                self.http2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                if call and not call.is_received:
                    call.body += event.data
                    call.is_received = len(call.body) > REQUEST_BYTES_MAX
                    call.progress.set()
                    self._hold(len(event.data))
            case events.StreamEnded() if call:
                call.is_received = True
                call.progress.set()
            case events.StreamReset() if call:
                call.abort()
            case events.WindowUpdated() if call:
                call.progress.set()
            case events.WindowUpdated():
                self._window_grew.set()
            case events.RemoteSettingsChanged():
                self._settings += 1
                if self._settings > SETTINGS_MAX:
                    raise WireError("too many changes of settings")
                for call in self._calls.values():
                    call.progress.set()
            case _:
                pass

    def _begin(self, event: events.RequestReceived) -> None:
        metadata = {k.decode("latin-1"): v.decode("latin-1") for k, v in event.headers}
        call = self._calls[event.stream_id] = GrpcCall(self, event.stream_id, metadata)
        size = sum(len(name) + len(value) + 128 for name, value in metadata.items())
        call.task = self._scope.spawn("call", self._run(call))
        call.task.add_done_callback(partial(self._end, event.stream_id, size))
        self._hold(size)

    def _end(self, stream_id: int, header_bytes: int, _task: object) -> None:
        call = self._calls.pop(stream_id)
        call.task = None  # a cancelled task refers to the call, which would form a cycle
        self._hold(-header_bytes - len(call.body))

    def _hold(self, change: int) -> None:
        self._held_bytes += change
        hold_unfinished(self.limits.unfinished, self.stream, self._held_bytes)

    async def _run(self, call: GrpcCall) -> None:
        try:
            with self._stream_slot():
                await throttle(self._respond(call), call.peer.address[0])
        except StreamError as error:
            call.finish(Status.RESOURCE_EXHAUSTED, f"{error}: raise rpc_max_conns_per_client")

    async def _respond(self, call: GrpcCall) -> None:
        try:
            await self._handle(call)
        except (TimeoutError, H2Error):
            call.abort()
        except GrpcError as error:
            call.finish(error.status, str(error))
        except ProconsulError as error:
            call.finish(Status.UNKNOWN, str(error))
        except Exception:
            log.exception("gRPC call failed: from=%s", host_port(call.peer.address))
            call.finish(Status.INTERNAL, "internal error, see the server's log")
        else:
            call.finish(Status.OK)


def frame(message: bytes) -> bytes:
    """Returns a message with its prefix."""
    return len(message).to_bytes(_PREFIX_BYTES) + message
