"""An HTTP/2 client that sends whatever it is told to, and reads only when asked to."""

import asyncio
import ssl
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError

type Fields = Sequence[tuple[bytes, bytes]]


@dataclass
class Reply:
    headers: dict[bytes, bytes] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)
    is_complete: bool = False
    reset_code: int | None = None

    @property
    def status(self) -> int:
        return int(self.headers.get(b":status", 0))

    @property
    def has_ended(self) -> bool:
        return self.is_complete or self.reset_code is not None


class Http2Client:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer
        self.http2 = H2Connection(
            H2Configuration(validate_outbound_headers=False, normalize_outbound_headers=False)
        )
        self.http2.initiate_connection()
        self.replies: dict[int, Reply] = defaultdict(Reply)
        self.stalled: set[int] = set()
        """The windows of these streams are never opened again."""
        self.is_closed = False

    def begin(self, method: bytes, path: bytes, fields: Fields = (), *, end: bool = True) -> int:
        """Sends the headers of a request, and returns its stream."""
        stream = self.http2.get_next_available_stream_id()
        pseudo = {b":method": method, b":scheme": b"https", b":authority": b"x", b":path": path}
        self.http2.send_headers(stream, [*pseudo.items(), *fields], end_stream=end)
        self.flush()
        return stream

    async def send(self, stream: int, body: bytes, *, end: bool = True) -> None:
        """Sends a body, or as much of it as the server accepts."""
        reply = self.replies[stream]
        at = 0
        window = self.http2.local_flow_control_window
        while at < len(body):
            await self.read_until(lambda: reply.has_ended or window(stream))
            if reply.has_ended or self.is_closed:
                return
            self.http2.send_data(stream, body[at : (at := at + min(window(stream), 16384))])
            self.flush()
        if end:
            self.http2.end_stream(stream)
            self.flush()

    async def reply(self, stream: int) -> Reply:
        await self.read_until(lambda: self.replies[stream].has_ended)
        return self.replies[stream]

    async def get(self, path: bytes, fields: Fields = ()) -> Reply:
        return await self.reply(self.begin(b"GET", path, fields))

    def flush(self) -> None:
        if not self.writer.is_closing():
            self.writer.write(self.http2.data_to_send())

    async def read_until(self, condition: Callable[[], object]) -> None:
        """Also returns when the connection ends."""
        while not self.is_closed and not condition():
            try:
                data = await self._reader.read(1 << 16)
                received = self.http2.receive_data(data)
            except OSError, ProtocolError:  # `h2` refuses frames after GOAWAY
                data = b""
                received = []
            self.is_closed = not data or events.ConnectionTerminated in map(type, received)
            for event in received:
                self._on_event(event)
            self.flush()

    def _on_event(self, event: events.Event) -> None:
        reply = self.replies[getattr(event, "stream_id", 0)]
        match event:
            case events.ResponseReceived() | events.InformationalResponseReceived():
                reply.headers = dict(event.headers)
            case events.DataReceived() if event.data:
                reply.body += event.data
                if event.stream_id in self.stalled:
                    self.http2.increment_flow_control_window(len(event.data))
                else:
                    self.http2.acknowledge_received_data(len(event.data), event.stream_id)
            case events.StreamEnded():
                reply.is_complete = True
            case events.StreamReset():
                reply.reset_code = event.error_code


@asynccontextmanager
async def http2_connection(host: str, port: int) -> AsyncIterator[Http2Client]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2", "http/1.1"])
    reader, writer = await asyncio.open_connection(host, port, ssl=context)
    try:
        assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
        yield Http2Client(reader, writer)
    finally:
        writer.transport.abort()
        await asyncio.sleep(0)
