"""Makes gRPC calls on one connection, to a server that may be hostile (gRPC's PROTOCOL-HTTP2.md).

The caller dials, and puts a deadline around every call. Failures of the connection raise `StreamError`, and a
status other than OK raises `GrpcError`.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Self
from urllib.parse import unquote

from h2 import events
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes

from proconsul.net.http2 import Http2Driver
from proconsul.net.stream import PushStream, StreamError
from proconsul.rpc.grpc.call import REQUEST_BYTES_MAX, STALL_S, GrpcError, Inbox, Status, frame
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import WireError


class ClientCall:
    """One call. One task may receive while another sends."""

    def __init__(self, driver: Http2Driver, stream_id: int) -> None:
        self._driver = driver
        self._id = stream_id
        self._inbox = Inbox(driver, stream_id)
        self._lost = ""
        self.response_metadata: dict[str, str] = {}
        """The headers and trailers that have arrived."""

    async def unary(self, request: bytes, bytes_max: int) -> bytes:
        """Sends the only request, and returns the only response."""
        await self.send(request)
        self.end_requests()
        response = await self.receive(bytes_max)
        if response is None or await self.receive(bytes_max) is not None:
            raise GrpcError(Status.INTERNAL, "the server did not send exactly one response")
        return response

    async def send(self, message: bytes) -> None:
        """Sends a request. Raises `TimeoutError` if the server stops reading. `receive` reports the rest."""
        with suppress(H2Error, StreamError):
            await self._driver.send_data(self._id, frame(message))

    def end_requests(self) -> None:
        with suppress(H2Error, KeyError):  # the call has ended
            self._driver.http2.end_stream(self._id)
        self._driver.flush()

    async def receive(self, bytes_max: int) -> bytes | None:
        """Returns the next response, or None once the call has succeeded."""
        try:
            if (message := await self._inbox.receive(bytes_max)) is not None:
                return message
        except GrpcError:
            if not self._lost:  # which would explain half a message
                raise
        if (code := self.response_metadata.get("grpc-status")) is None:
            raise StreamError(self._lost or "the response has no gRPC status")
        if code != "0":
            status = next((known for known in Status if str(known.value) == code), Status.UNKNOWN)
            raise GrpcError(status, unquote(self.response_metadata.get("grpc-message", "")))
        return None

    def on_event(self, event: events.Event) -> None:
        match event:
            case events.ResponseReceived() | events.TrailersReceived():
                for name, value in reversed(event.headers):
                    self.response_metadata[name.decode("latin-1")] = value.decode("latin-1")
            case events.DataReceived():
                self._inbox.feed(event.data, event.flow_controlled_length)
            case events.StreamEnded():
                self._inbox.feed(b"", 0, is_last=True)
            case events.StreamReset():
                self.lose("the server reset the stream")
            case _:
                pass

    def lose(self, reason: str) -> None:
        """Ends the responses. Those that have arrived can still be read."""
        self._lost = reason
        self._inbox.feed(b"", 0, is_last=True)


class GrpcClient:
    """One connection for concurrent calls. Use `async with`, or `start` and `aclose`. It owns the stream."""

    def __init__(
        self, stream: PushStream, authority: str, keepalive_s: tuple[float, float] | None = None
    ) -> None:
        """`keepalive_s` is (interval, timeout) of pings. Consul disconnects a client that pings too often."""
        self._stream = stream
        self._authority = authority
        settings = {
            SettingCodes.MAX_HEADER_LIST_SIZE: REQUEST_BYTES_MAX,
            SettingCodes.ENABLE_PUSH: 0,
        }
        self._driver = Http2Driver(
            stream, settings, stall_s=STALL_S, keepalive_s=keepalive_s, is_client=True
        )
        self._calls: dict[int, ClientCall] = {}
        self._scope = TaskScope("grpc-client")
        self._greeted = asyncio.Event()
        self.failure = ""
        """Why the connection has ended; "" while it works."""

    async def start(self) -> Self:
        """Returns once the server has spoken HTTP/2. Consul 1.8 closes the connection instead."""
        _ = self._scope.spawn("receive", self._receive())
        try:
            await self._greeted.wait()
            self._require_open()
        except BaseException:
            await self.aclose()
            raise
        return self

    async def aclose(self) -> None:
        await self._scope.aclose()
        self._stream.abort()  # also if the task was cancelled before it began

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    @contextmanager
    def call(self, path: str, metadata: Mapping[str, str] | None = None) -> Iterator[ClientCall]:
        """Begins a call, and cancels it at the end of the block if it still runs."""
        self._require_open()
        http2 = self._driver.http2
        scheme = "https" if self._stream.peer.tls else "http"
        headers = {":method": "POST", ":scheme": scheme, ":authority": self._authority}
        headers |= {":path": path, "content-type": "application/grpc", "te": "trailers"}
        try:
            stream_id = http2.get_next_available_stream_id()
            http2.send_headers(stream_id, [*headers.items(), *(metadata or {}).items()])
        except (H2Error, UnicodeError) as error:
            raise StreamError(f"cannot begin a gRPC call: {type(error).__name__}") from None
        self._driver.flush()
        call = self._calls[stream_id] = ClientCall(self._driver, stream_id)
        try:
            yield call
        finally:
            del self._calls[stream_id]
            with suppress(H2Error):  # it has ended
                http2.reset_stream(stream_id, ErrorCodes.CANCEL)
            self._driver.flush()

    def _require_open(self) -> None:
        if self.failure:
            raise StreamError(self.failure)

    async def _receive(self) -> None:
        reason = "the connection was closed"
        try:
            await throttle(self._driver.receive(self._on_event), self._stream.peer.address[0])
        except (StreamError, WireError) as error:
            reason = str(error) or reason
        except TimeoutError:
            reason = "the server stopped responding"
        except H2Error as error:  # its message may quote a token
            reason = f"HTTP/2 failed with {type(error).__name__}"
        finally:
            self.failure = reason
            self._greeted.set()
            self._stream.abort()
            for call in self._calls.values():
                call.lose(reason)

    def _on_event(self, event: events.Event) -> None:
        self._greeted.set()
        if isinstance(event, events.DataReceived):
            self._driver.reopen_window()
        if call := self._calls.get(getattr(event, "stream_id", 0)):
            call.on_event(event)
