"""The messages between callers and applications, and as much HTTP as it takes to carry them.

HTTP/2 (RFC 9113) is framed here because the library h2 refuses all frames after a GOAWAY, which would turn
a graceful drain into lost calls. Client libraries also retry, which would hide real losses.
"""

import asyncio
import struct
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field

import hpack

SIZE = 1600
"""The bytes of every message. It fills a packet, so that a link with a small MTU drops it."""
GRPC_PREFIX = struct.pack("!BI", 0, SIZE)
WEBSOCKET_FROM_SERVER = struct.pack("!BBH", 0x82, 126, SIZE)
WEBSOCKET_FROM_CLIENT = struct.pack("!BBH4x", 0x82, 0x80 | 126, SIZE)
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
BROKEN = (OSError, EOFError)
"""The errors of a call that fails."""

_DATA = 0
_HEADERS = 1
_RESET = 3
_SETTINGS = 4
_PING = 6
_GOAWAY = 7
_WINDOW_UPDATE = 8
_END_STREAM = _ACK = 1
_END_HEADERS = _INITIAL_WINDOW_SIZE = 4
_WINDOW = 1 << 30


def message(*words: object) -> bytes:
    return " ".join(map(str, words)).encode().ljust(SIZE)


def head(first_line: str, headers: Mapping[str, object]) -> bytes:
    lines = [first_line, *(f"{name}: {value}" for name, value in headers.items()), "", ""]
    return "\r\n".join(lines).encode()


async def read_head(reader: asyncio.StreamReader) -> tuple[str, dict[str, str]]:
    """Returns the path of an HTTP/1 request or the status of a response, and its headers."""
    first_line, *lines = (
        (await reader.readuntil(b"\r\n\r\n")).decode().lower().strip().split("\r\n")
    )
    parts = (line.partition(": ") for line in lines)
    return first_line.split()[1], {name: value for name, _, value in parts}


@dataclass(slots=True)
class Stream:
    id: int
    headers: dict[str, str] = field(default_factory=dict)
    """The received headers and trailers."""
    body: asyncio.StreamReader = field(default_factory=asyncio.StreamReader)


class Http2:
    """Either end of a connection, after the preface. It never sends enough to exhaust a window."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.usable = True
        """False once new streams need another connection."""
        self._reader = reader
        self._writer = writer
        self._encoder = hpack.Encoder()
        self._decoder = hpack.Decoder()
        self._streams: dict[int, Stream] = {}
        self._last_id = -1
        self._send(_SETTINGS, 0, 0, struct.pack("!HI", _INITIAL_WINDOW_SIZE, _WINDOW))
        self._send(_WINDOW_UPDATE, 0, 0, struct.pack("!I", _WINDOW))

    def open(self, headers: Mapping[str, str]) -> Stream:
        self._last_id += 2
        stream = self._streams[self._last_id] = Stream(self._last_id)
        self.send_headers(stream, headers)
        return stream

    def send_headers(
        self, stream: Stream, headers: Mapping[str, str], *, end: bool = False
    ) -> None:
        block = self._encoder.encode(list(headers.items()), huffman=False)
        self._send(_HEADERS, _END_HEADERS | end, stream.id, block)

    def send_data(self, stream: Stream, data: bytes, *, end: bool = False) -> None:
        self._send(_DATA, end, stream.id, data)

    async def receive(self, accept: Callable[[Stream], object] | None = None) -> None:
        """Reads until the connection ends. A server gets each new stream through `accept`."""
        with closing(self._writer), suppress(*BROKEN):
            while True:
                size, kind, flags, number = struct.unpack(
                    "!3sBBI", await self._reader.readexactly(9)
                )
                payload = await self._reader.readexactly(int.from_bytes(size))
                if accept and kind == _HEADERS and number > self._last_id:
                    self._last_id = number
                    self._streams[number] = Stream(number)
                    accept(self._streams[number])
                self._handle(kind, flags, number, payload)
        self.usable = False
        for stream in self._streams.values():
            stream.body.set_exception(ConnectionError("the HTTP/2 connection was closed"))

    def _handle(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        headers = dict(self._decoder.decode(payload)) if kind == _HEADERS else {}
        if kind in (_SETTINGS, _PING) and not flags & _ACK:
            self._send(kind, _ACK, 0, payload if kind == _PING else b"")
        elif kind == _GOAWAY:
            self.usable = False
        elif kind == _RESET and number in self._streams:
            self._streams.pop(number).body.set_exception(ConnectionError("the stream was reset"))
        elif kind in (_DATA, _HEADERS) and number in self._streams:
            self._streams[number].headers |= headers
            if kind == _DATA:
                self._streams[number].body.feed_data(payload)
            if flags & _END_STREAM:
                self._streams.pop(number).body.feed_eof()

    def _send(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if not self._writer.is_closing():
            header = struct.pack("!3sBBI", len(payload).to_bytes(3), kind, flags, number)
            self._writer.write(header + payload)
