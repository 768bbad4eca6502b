"""One gRPC call as its handler sees it: metadata, messages and a status (gRPC's PROTOCOL-HTTP2.md)."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from enum import IntEnum
from urllib.parse import quote

from h2.errors import ErrorCodes
from h2.exceptions import H2Error

from proconsul.net.http2 import Http2Driver
from proconsul.net.stream import PeerInfo
from proconsul.rpc.limits import SharedLimits
from proconsul.runtime.clients import client
from proconsul.util.errors import ProconsulError

TOKEN_KEY = "x-consul-token"
REQUEST_BYTES_MAX = 16 << 10
"""The limit for headers, and for the only request of a call. They hold a few names and a token."""
STALL_S = 60.0
"""How long the only request may take to arrive, and how long a peer may leave a response unread."""
WINDOW_BYTES = 65_535
"""How much a peer may send before the handler asks for it. This is HTTP/2's initial window."""
PREFIX_BYTES = 5
"""Each message follows a byte that says whether it is compressed, and its length."""
_UNESCAPED = bytes(range(0x20, 0x7F)).replace(b"%", b"")
"""A status message keeps these characters, since Envoy logs it without decoding it."""


class Status(IntEnum):
    """The status codes of gRPC that we send or tell apart."""

    OK = 0
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class GrpcError(ProconsulError):
    """Ends a call with this status."""

    def __init__(self, status: Status, message: str) -> None:
        super().__init__(message)
        self.status = status


class Inbox:
    """The messages that arrive in one call, on either side."""

    def __init__(
        self,
        driver: Http2Driver,
        stream_id: int,
        on_buffered: Callable[[int], None] = lambda _: None,
    ) -> None:
        """`on_buffered` gets each change in the size of `unread`."""
        self._driver = driver
        self._id = stream_id
        self._on_buffered = on_buffered
        self._noun = "response" if driver.http2.config.client_side else "request"
        self.unread = bytearray()
        self._window = WINDOW_BYTES
        self._arrived = asyncio.Event()
        self._has_ended = False

    async def next_size(self) -> int | None:
        """Waits for the next message to begin, and returns its size in bytes, or None after the last."""
        if not await self.buffer(1):
            return None
        await self.buffer(PREFIX_BYTES)
        return int.from_bytes(self.unread[1:PREFIX_BYTES])

    async def receive(
        self, bytes_max: int, too_large: Status = Status.RESOURCE_EXHAUSTED
    ) -> bytes | None:
        """Returns the next message, or None after the last. It has no deadline. Raises `GrpcError`."""
        if (size := await self.next_size()) is None:
            return None
        if (end := PREFIX_BYTES + size) > bytes_max:
            raise GrpcError(too_large, f"{self._noun} exceeds {bytes_max} bytes")
        if self.unread[0] or not await self.buffer(end):
            raise GrpcError(Status.INVALID_ARGUMENT, "send whole, uncompressed messages")
        message = bytes(self.unread[PREFIX_BYTES:end])
        del self.unread[:end]
        self._on_buffered(-end)
        return message

    def feed(self, data: bytes, window_bytes: int, *, is_last: bool = False) -> None:
        """Adds received bytes, which have used `window_bytes` of the stream's window."""
        self.unread += data
        self._window -= window_bytes
        self._has_ended |= is_last
        self._arrived.set()
        self._on_buffered(len(data))

    async def buffer(self, size: int) -> bool:
        """Waits for `size` unread bytes, or returns False if the messages end first.

        The window opens only here, so a handler that does not read slows down only its own stream.
        """
        while (missing := size - len(self.unread)) > 0 and not self._has_ended:
            if self._window < max(missing, WINDOW_BYTES // 2):
                increment = max(missing, WINDOW_BYTES) - self._window
                self._window += increment
                with suppress(H2Error, KeyError):  # the peer has reset the stream
                    self._driver.http2.increment_flow_control_window(increment, self._id)
                self._driver.flush()
            self._arrived.clear()
            await self._arrived.wait()
        return missing <= 0


class GrpcCall:
    """The requests and responses of one call.

    One task may receive while another sends. Handlers must not call `finish` or `abort`.
    """

    def __init__(
        self,
        driver: Http2Driver,
        stream_id: int,
        peer: PeerInfo,
        metadata: dict[str, str],
        limits: SharedLimits,
        on_buffered: Callable[[int], None],
    ) -> None:
        """`metadata` has the request's headers. `on_buffered` gets each change in the unread bytes."""
        self._driver = driver
        self._id = stream_id
        self._limits = limits
        self.peer = peer
        self.metadata = metadata
        self.path = metadata.get(":path", "")
        self.token = metadata.get(TOKEN_KEY, "")
        """A handler replaces it if the request has the token."""
        self.subject = ""
        """The service, entry or proxy that the call is about. Handlers set it for the audit log."""
        self.node = ""
        """The node of the proxy in `subject`, if its Envoy names one."""
        self.response_metadata: dict[str, str] = {}
        """These headers are sent before the first response."""
        self.client = client.get()
        """The client that the handler has identified. Its share of time is used to read the requests."""
        self.task: asyncio.Task[None] | None = None
        self.on_response: Callable[[], None] | None = None
        """The session sets it, to learn of the first response."""
        self.inbox = Inbox(driver, stream_id, on_buffered)
        self._has_headers = False

    async def next_size(self) -> int | None:
        """Waits for the next request to begin, and returns its size in bytes, or None after the last."""
        self.client = client.get()
        return await self.inbox.next_size()

    async def receive(
        self, bytes_max: int, too_large: Status = Status.RESOURCE_EXHAUSTED
    ) -> bytes | None:
        """Returns the next request, or None after the last. It has no deadline. Raises `GrpcError`."""
        self.client = client.get()
        return await self.inbox.receive(bytes_max, too_large)

    async def request(self) -> bytes:
        """Returns the only request. Raises `GrpcError`, `TimeoutError`."""
        async with asyncio.timeout(STALL_S):
            message = await self.receive(REQUEST_BYTES_MAX, Status.INVALID_ARGUMENT)
            if message is None or await self.inbox.buffer(1):
                raise GrpcError(Status.INVALID_ARGUMENT, "send exactly one message")
        self.inbox.feed(message, 0)  # the handler keeps it, so it still counts against the budget
        return message

    async def send(self, *messages: bytes) -> None:
        """Sends responses as fast as the peer reads them. Raises `TimeoutError` if it stops reading."""
        self._send_headers()
        data = b"".join(map(frame, messages))
        del messages  # they may have megabytes
        self._limits.hold_response(self, data, len(data))
        try:
            await self._driver.send_data(self._id, data)
        finally:
            self._limits.unsent.release(self)

    def finish(self, status: Status, message: str = "") -> None:
        """Sends the trailers."""
        trailers = [
            ("grpc-status", str(status.value)),
            ("grpc-message", quote(message[:1024].strip(), _UNESCAPED, errors="replace")),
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
            if self.on_response is not None:
                self.on_response()
            self._driver.http2.send_headers(self._id, self._headers())
            self._driver.flush()


def frame(message: bytes) -> bytes:
    """Returns a message with its prefix."""
    return len(message).to_bytes(PREFIX_BYTES) + message
