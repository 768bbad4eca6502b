"""One request and its response over TCP, HTTP/1 or HTTP/2, for either end.

HTTP/1 is written by hand, because libraries correct or refuse the spellings that the test is about. A head is
a list of fields, in which `:method`, `:path`, `:status` and `:version` stand for the first line. Reading
raises `BROKEN` if a message ends before its framing says so.
"""

import asyncio
import socket
import struct
from collections.abc import Callable
from contextlib import suppress

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

type Fields = list[tuple[str, str]]
BROKEN = (OSError, EOFError, ProtocolError)
CHUNK_BYTES = 1 << 16
WINDOW_BYTES = 6 << 20
"""As in Chrome. So the end of a response waits in the kernel, and not in the proxy."""


def value_of(fields: Fields, name: str) -> str:
    return next((value for key, value in fields if key.lower() == name), "")


class Http1Stream:
    """Without a length or chunks, a body is all further bytes. That also serves for TCP and WebSockets."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, start: bytes = b""
    ) -> None:
        self.trailers: Fields = []
        self.left: int | None = None
        """The unread bytes of the body, if it has a length."""
        self.writer = writer
        self._reader = reader
        self._start = start
        self._sends_chunks = False
        self._reads_chunks = False

    def send_head(self, fields: Fields, *, is_last: bool = False) -> None:
        del is_last
        is_response = value_of(fields, ":status")
        order = (":version", ":status") if is_response else (":method", ":path", ":version")
        lines = [" ".join(value_of(fields, name) for name in order)]
        lines += (f"{name}: {value}" for name, value in fields if not name.startswith(":"))
        self._sends_chunks = bool(value_of(fields, "transfer-encoding"))
        self.writer.write("\r\n".join((*lines, "", "")).encode())

    async def send(self, data: bytes) -> None:
        self.writer.write(b"%x\r\n%b\r\n" % (len(data), data) if self._sends_chunks else data)
        await self.writer.drain()

    def end(self, trailers: Fields) -> None:
        if self._sends_chunks:
            lines = "".join(f"{name}: {value}\r\n" for name, value in trailers)
            self.writer.write(f"0\r\n{lines}\r\n".encode())

    def abort(self) -> None:
        with suppress(OSError):
            stream = self.writer.get_extra_info("socket")
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.writer.transport.abort()

    async def read_head(self) -> Fields:
        line = self._start.decode() + await self._line()
        self._start = b""
        is_response = line.startswith("HTTP/")
        names = (":version", ":status") if is_response else (":method", ":path", ":version")
        fields = [*zip(names, line.split(" ", len(names) - 1), strict=True), *await self._fields()]
        length = value_of(fields, "content-length")
        self._reads_chunks = bool(value_of(fields, "transfer-encoding"))
        self.left = int(length) if length else None if is_response or self._reads_chunks else 0
        return fields

    async def read(self) -> bytes:
        """Returns the next part of the body, or nothing at its end."""
        if self.left == 0:
            return b""
        if self._reads_chunks:
            if size := int(await self._line(), 16):
                return (await self._reader.readexactly(size + 2))[:-2]
            self.trailers = await self._fields()
            return b""
        data = await self._reader.read(min(self.left or CHUNK_BYTES, CHUNK_BYTES))
        if self.left:
            if not data:
                raise EOFError
            self.left -= len(data)
        return data

    async def _line(self) -> str:
        return (await self._reader.readuntil(b"\r\n"))[:-2].decode()

    async def _fields(self) -> Fields:
        fields = []
        while line := await self._line():
            name, _, value = line.partition(":")
            fields.append((name, value.strip()))
        return fields


class Http2Connection:
    """A caller reads its socket only when it wants more, as curl does. An application calls `receive`."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        on_request: Callable[[Http2Stream], object] | None = None,
    ) -> None:
        config = H2Configuration(on_request is None, "utf-8", validate_inbound_headers=False)
        self.h2 = H2Connection(config)
        self.streams: dict[int, Http2Stream] = {}
        self.writer = writer
        self._reader = reader
        self._on_request = on_request
        self._reading = asyncio.Lock()
        self._reads = 0
        self.h2.initiate_connection()
        self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self.h2.increment_flow_control_window(1 << 30)
        # The library would end all streams at a GOAWAY, although RFC 9113 lets them finish.
        self.h2.state_machine.process_input = lambda _: []  # type: ignore[assignment]
        self.flush()

    def flush(self) -> None:
        if (data := self.h2.data_to_send()) and not self.writer.is_closing():
            self.writer.write(data)

    async def receive(self) -> None:
        """Returns when more has arrived, for any stream."""
        reads = self._reads
        async with self._reading:
            if reads != self._reads:
                return
            if not (data := await self._reader.read(CHUNK_BYTES)):
                raise EOFError
            self._reads += 1
            for event in self.h2.receive_data(data):
                if isinstance(event, events.RequestReceived) and self._on_request:
                    self._on_request(Http2Stream(self, event.stream_id))
                if stream := self.streams.get(getattr(event, "stream_id", 0)):
                    stream.events.append(event)
            self.flush()


class Http2Stream:
    def __init__(self, connection: Http2Connection, number: int) -> None:
        self.trailers: Fields = []
        self.events: list[events.Event] = []
        self._connection = connection
        self._h2 = connection.h2
        self._number = number
        self._has_ended = False
        connection.streams[number] = self

    def send_head(self, fields: Fields, *, is_last: bool = False) -> None:
        self._h2.send_headers(self._number, fields, end_stream=is_last)
        self._has_ended = is_last
        self._connection.flush()

    async def send(self, data: bytes) -> None:
        while data:
            if any(isinstance(event, events.StreamReset) for event in self.events[-1:]):
                raise ConnectionResetError
            window = self._h2.local_flow_control_window(self._number)
            if (size := min(window, self._h2.max_outbound_frame_size)) <= 0:
                await self._connection.receive()
                continue
            self._h2.send_data(self._number, data[:size])
            data = data[size:]
            self._connection.flush()
            await self._connection.writer.drain()

    def end(self, trailers: Fields) -> None:
        if self._has_ended:
            return
        if trailers:
            self._h2.send_headers(self._number, trailers, end_stream=True)
        else:
            self._h2.end_stream(self._number)
        self._connection.flush()

    def abort(self) -> None:
        self._h2.reset_stream(self._number, ErrorCodes.INTERNAL_ERROR)
        self._connection.flush()

    async def read_head(self) -> Fields:
        while not hasattr(event := await self._next(), "headers"):
            pass
        return list(event.headers)

    async def read(self) -> bytes:
        """Returns the next part of the body, or nothing at its end."""
        while not isinstance(event := await self._next(), events.StreamEnded):
            if isinstance(event, events.TrailersReceived):
                self.trailers = [(str(name), str(value)) for name, value in event.headers]
            elif isinstance(event, events.DataReceived) and event.data:
                with suppress(ProtocolError, KeyError):  # The stream may have ended.
                    self._h2.increment_flow_control_window(len(event.data), self._number)
                self._connection.flush()
                return event.data
        return b""

    async def _next(self) -> events.Event:
        while not self.events:
            await self._connection.receive()
        if isinstance(event := self.events.pop(0), events.StreamReset):
            raise ConnectionResetError
        return event


type Stream = Http1Stream | Http2Stream
