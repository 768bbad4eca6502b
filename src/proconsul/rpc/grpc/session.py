"""Serves gRPC on one connection of the server port (gRPC's PROTOCOL-HTTP2.md, on RFC 9113).

`net.http2` runs the connection. This module adds gRPC's framing, a task for each call, and limits.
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
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes

from proconsul.net.http2 import Http2Driver
from proconsul.net.stream import PushStream, StreamError, hold_unfinished
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.server.listener import StreamSlot
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError, WireError

log = logging.getLogger("proconsul.rpc")

REQUEST_BYTES_MAX = 16 << 10
"""The limit for a request, and for its headers. They hold a few names and a token."""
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


class GrpcCall:
    """One call. `metadata` has the request's headers, including `:path`."""

    def __init__(self, session: GrpcSession, stream_id: int, metadata: dict[str, str]) -> None:
        self._driver, self._limits, self._id = session.driver, session.limits, stream_id
        self.peer, self.metadata = session.stream.peer, metadata
        self.response_metadata: dict[str, str] = {}
        """Is sent before the first response."""
        self.body = b""
        self.received = asyncio.Event()
        self.task: asyncio.Task[None] | None = None
        self._has_headers = False

    async def request(self) -> bytes:
        """Waits for the request's message. Raises `GrpcError`, `TimeoutError`."""
        async with asyncio.timeout(STALL_S):
            await self.received.wait()
        if len(self.body) > REQUEST_BYTES_MAX:
            raise GrpcError(Status.INVALID_ARGUMENT, f"request exceeds {REQUEST_BYTES_MAX} bytes")
        if self.body != frame(message := self.body[_PREFIX_BYTES:]):
            raise GrpcError(Status.INVALID_ARGUMENT, "send exactly one uncompressed message")
        return message

    async def send(self, messages: Iterable[bytes]) -> None:
        """Sends responses as fast as the peer reads them. Raises `TimeoutError` if it stops reading."""
        self._send_headers()
        data = b"".join(map(frame, messages))
        self._limits.hold_response(self, data, len(data))
        try:
            await self._driver.send_data(self._id, data)
        finally:
            self._limits.unsent.release(self)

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
            self._driver.http2.send_headers(self._id, trailers, end_stream=True)
            self._driver.http2.reset_stream(self._id)  # only if the request has not ended
        self._driver.flush()

    def abort(self) -> None:
        """Resets the stream and cancels its handler."""
        with suppress(H2Error):
            self._driver.http2.reset_stream(self._id, ErrorCodes.CANCEL)
        self._driver.flush()
        if self.task is not None:
            self.task.cancel()

    def _headers(self) -> list[tuple[str, str]]:
        fixed = {":status": "200", "content-type": "application/grpc"}
        return list((fixed | self.response_metadata).items())

    def _send_headers(self) -> None:
        if not self._has_headers:
            self._has_headers = True
            self._driver.http2.send_headers(self._id, self._headers())
            self._driver.flush()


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
        # No limit of streams is announced, because a client would silently queue its further calls.
        settings = {SettingCodes.MAX_HEADER_LIST_SIZE: REQUEST_BYTES_MAX}
        self.driver = Http2Driver(stream, settings, stall_s=STALL_S, keepalive_s=KEEPALIVE_S)
        self._calls: dict[int, GrpcCall] = {}
        self._scope = TaskScope("grpc")
        self._held_bytes = 0

    async def serve(self) -> None:
        """Serves until the peer closes, falls silent or violates the protocol. Raises `StreamError`."""
        address = self.stream.peer.address
        try:
            async with self._scope:
                await throttle(self.driver.receive(self._on_event), address[0])
        except (H2Error, WireError, TimeoutError) as error:
            # The messages of `h2` may quote headers, and so tokens.
            reason = error if isinstance(error, WireError) else type(error).__name__
            log.error("closing a gRPC connection: from=%s error=%s", host_port(address), reason)

    def _on_event(self, event: events.Event) -> None:
        call = self._calls.get(getattr(event, "stream_id", 0))
        match event:
            case events.RequestReceived():
                self._begin(event)
            case events.DataReceived():
                self.driver.http2.acknowledge_received_data(
                    event.flow_controlled_length, event.stream_id
                )
                if call and not call.received.is_set():
                    call.body += event.data
                    if len(call.body) > REQUEST_BYTES_MAX:
                        call.received.set()
                    self._hold(len(event.data))
            case events.StreamEnded() if call:
                call.received.set()
            case events.StreamReset() if call:
                call.abort()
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
