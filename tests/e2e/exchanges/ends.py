"""The caller and the application of an exchange. Both run in the test, and record what they see."""

import asyncio
import random
import socket
import ssl
import zlib
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from functools import cache

from proconsul.dev import netns
from tests.e2e.exchanges.cases import HEADERS, OF_REQUESTS, SIZES, TARGETS, Exchange
from tests.e2e.exchanges.streams import (
    BROKEN,
    CHUNK_BYTES,
    Fields,
    Http1Stream,
    Http2Connection,
    Http2Stream,
    Stream,
    value_of,
)
from tests.e2e.exchanges.topology import SECURE_EDGE, Topology

NUMBER = "x-exchange"
READ_BODIES = "x-read-bodies"
INCOMPLETE = "incomplete"
LONG_S = 360.0
"""It exceeds Envoy's five minutes of silence, and the age of a connection at the edge."""
EDGE_SILENCE_S = 280.0
PAUSE_S = 1.5
"""It exceeds the second for which Envoy waits by default before it closes a connection."""
_PAUSES = 6
_STEPS = 36


@dataclass
class Message:
    """A request or a response, as its receiver saw it."""

    head: Fields = field(default_factory=list)
    body: str = INCOMPLETE
    """Its size and checksum."""
    trailers: Fields = field(default_factory=list)
    has_begun: asyncio.Event = field(default_factory=asyncio.Event)
    """It is set by the first byte of the body."""


@dataclass
class Record:
    """One execution of a case."""

    case: Exchange
    requests: list[Message] = field(default_factory=list)
    response: Message = field(default_factory=Message)
    hangs: bool = False
    """True if an end has not learned in time that the exchange is over."""
    is_served: asyncio.Event = field(default_factory=asyncio.Event)


class Ends:
    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._records: list[Record] = []
        self._tasks: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        """Runs the application of every service on every home."""
        servers = []
        for home in self._topology.homes:
            for service in self._topology.services:
                with netns.entered(self._topology.namespace(home)):
                    listener = socket.create_server(("127.0.0.1", service.port))
                accept = lambda *pair: self._spawn(self._accept(*pair))  # noqa: E731
                servers.append(await asyncio.start_server(accept, sock=listener))
        try:
            yield
        finally:
            for server in servers:
                server.close()
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    async def run(self, case: Exchange, path: str, timeout_s: float) -> Record:
        """Makes the call on a new connection."""
        record = Record(case)
        self._records.append(record)
        try:
            async with asyncio.timeout(timeout_s):
                with suppress(*BROKEN):
                    await self._connect_and_call(record, len(self._records) - 1, path)
                if record.requests:
                    await record.is_served.wait()
        except TimeoutError:
            record.hangs = True
        return record

    async def _connect_and_call(self, record: Record, number: int, path: str) -> None:
        case = record.case
        context = None
        if path == SECURE_EDGE:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(self._topology.authority.ca_file)
            context.set_alpn_protocols(["h2" if case.is_http2 else "http/1.1"])
        connection = self._topology.entrance(path, case.service).connect()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * CHUNK_BYTES)
        reader, writer = await asyncio.open_connection(
            sock=connection, ssl=context, server_hostname="localhost" if context else None
        )
        stream: Stream = Http1Stream(reader, writer)
        if case.is_http2:
            stream = Http2Stream(Http2Connection(reader, writer), 1)
        try:
            await _call(stream, record, _request_head(case, number, is_secure=bool(context)))
        finally:
            writer.transport.abort()

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._tasks.discard)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(*BROKEN):
            while (start := await reader.readexactly(3)) != b"PRI":
                await self._serve(Http1Stream(reader, writer, start))
            connection = Http2Connection(reader, writer, lambda new: self._spawn(self._serve(new)))
            connection.h2.receive_data(start)
            while True:
                await connection.receive()

    async def _serve(self, stream: Stream) -> None:
        request = Message(await stream.read_head())
        record = self._records[int(value_of(request.head, NUMBER))]
        record.requests.append(request)
        with suppress(*BROKEN):
            await _respond(stream, record, request)
        record.is_served.set()


def _request_head(case: Exchange, number: int, *, is_secure: bool) -> Fields:
    """TCP also begins with a head, which no proxy reads."""
    head = [(":method", "GET" if case.is_raw else case.method), (":path", TARGETS[case.target])]
    if case.is_http2:
        head += [(":scheme", "https" if is_secure else "http"), (":authority", "Shop.test:8080")]
    else:
        head.append((":version", "HTTP/1.0" if case.protocol == "HTTP/1.0" else "HTTP/1.1"))
        head += [("Host", "Shop.test:8080")] * (case.headers != "no host")
    head += [(NUMBER, str(number)), *HEADERS[case.headers]]
    head += [(READ_BODIES, "1")] * (case.filters == "whole bodies")
    head += [("Connection", "close")] * (case.ending == "caller announces")
    if case.protocol == "HTTP/1.0":
        case = case._replace(framing="length")
    if case.method not in ("GET", "HEAD"):
        head += _framing(case, has_chunks=not case.is_http2)
    return head


def _response_head(case: Exchange, version: str) -> Fields:
    """`version` is that of the request, and empty for HTTP/2."""
    status = "101 Switching Protocols" if case.is_raw else case.status
    head = [(":version", "HTTP/1.1"), (":status", status)] if version else [(":status", status[:3])]
    if case.headers not in OF_REQUESTS:
        head += HEADERS[case.headers]
    if version and not case.is_raw and case.ending in ("application closes", "early response"):
        return [*head, ("Connection", "close"), *_framing(case, has_chunks=False)]
    return head + _framing(case, has_chunks=version == "HTTP/1.1")


def _framing(case: Exchange, *, has_chunks: bool) -> Fields:
    if case.is_raw:
        return [("Upgrade", "websocket"), ("Connection", "Upgrade")]
    if case.protocol == "gRPC":
        return [("content-type", "application/grpc")]
    if case.framing == "length":
        return [("Content-Length", str(SIZES[case.size]))]
    return [("Transfer-Encoding", "chunked")] * has_chunks


def _trailers(case: Exchange) -> Fields:
    if case.protocol == "gRPC":
        return [("grpc-status", "0"), ("cost_ms", "7")]
    return [("x-checksum", "1")] * (case.framing == "streamed")


async def _call(stream: Stream, record: Record, head: Fields) -> None:
    case = record.case
    response = record.response
    stream.send_head(head, is_last=not case.request_bytes)
    if case.is_raw or case.headers == "expectation":
        response.head = await stream.read_head()
    if case.ending != "early response":
        duration_s = LONG_S if case.pace == "slow request" else 0
        await _send(stream, _body(case.request_bytes), duration_s)
        stream.end([])
    while value_of(response.head, ":status")[:3] in ("", "100"):
        response.head = await stream.read_head()
    if isinstance(stream, Http1Stream):
        if case.method == "HEAD" or (case.is_raw and case.ending == "caller closes"):
            stream.left = case.response_bytes
        if case.is_raw and case.ending == "caller announces":
            stream.writer.write_eof()
    if case.ending == "caller aborts":
        await stream.read()
        response.has_begun.set()
        stream.abort()
        return
    size = await _receive(stream, response, case.response_bytes, case.reader)
    if size < case.response_bytes and (case.is_raw or case.protocol == "HTTP/1.0"):
        response.body = INCOMPLETE  # Without framing, a reset and an end of file count the same.


async def _respond(stream: Stream, record: Record, request: Message) -> None:
    case = record.case
    version = value_of(request.head, ":version")
    head = _response_head(case, version)
    if case.is_raw and isinstance(stream, Http1Stream):
        stream.send_head(head)
        stream.left = None if case.ending == "caller announces" else case.request_bytes
    if case.ending != "early response":
        if value_of(request.head, "expect"):
            stream.send_head([(":version", version), (":status", "100 Continue")])
        await _receive(stream, request, case.request_bytes, "fast")
    await asyncio.sleep(_silence_s(case) if case.pace == "late response" else 0)
    if not case.is_raw:
        stream.send_head(head, is_last=case.method == "HEAD")
    if case.method != "HEAD":
        await _send_response_body(stream, record)
    if isinstance(stream, Http1Stream):
        is_last = ("Connection", "close") in head + request.head or version == "HTTP/1.0"
        if is_last or case.ending == "application closes":
            stream.writer.close()
        elif case.is_raw:
            stream.left = None
            await stream.read()


async def _send_response_body(stream: Stream, record: Record) -> None:
    case = record.case
    body = _body(case.response_bytes)
    await _send(stream, body[:100], 0)
    if case.pace == "in turns" or case.ending.endswith("aborts"):
        await record.response.has_begun.wait()
    if case.ending == "application aborts":
        stream.abort()
    elif case.ending == "caller aborts":
        await _send(stream, body[100:900], 800, steps=800)  # It raises when the news arrives.
    else:
        await asyncio.sleep(_silence_s(case) if case.pace == "silence" else 0)
        await _send(stream, body[100:], LONG_S if case.pace == "slow response" else 0)
        stream.end(_trailers(case))


def _silence_s(case: Exchange) -> float:
    return EDGE_SILENCE_S if case.is_at_edge else LONG_S


@cache
def _body(size: int) -> memoryview:
    """Returns random bytes, which are also one message of gRPC."""
    if not size:
        return memoryview(b"")
    return memoryview((size - 5).to_bytes(5) + random.Random(size).randbytes(size - 5))


def summary_of(size: int) -> str:
    """Returns `Message.body` for a body that has arrived intact."""
    return f"{size} bytes, CRC {zlib.crc32(_body(size))}"


async def _send(stream: Stream, body: memoryview, duration_s: float, steps: int = _STEPS) -> None:
    size = min(len(body) // steps, CHUNK_BYTES) if duration_s else CHUNK_BYTES
    for start in range(0, len(body), size):
        await stream.send(bytes(body[start : start + size]))
        await asyncio.sleep(duration_s * size / len(body))


async def _receive(stream: Stream, message: Message, expected: int, reader: str) -> int:
    """Returns the size of the body."""
    size = 0
    checksum = 0
    while data := await stream.read():
        message.has_begun.set()
        checksum = zlib.crc32(data, checksum)
        before = size
        size += len(data)
        if reader == "slow":
            await asyncio.sleep(LONG_S * len(data) / expected)
        elif reader == "pausing" and expected:
            is_due = size * _PAUSES // expected > before * _PAUSES // expected
            await asyncio.sleep(PAUSE_S if is_due else 0)
    message.body = f"{size} bytes, CRC {checksum}"
    message.trailers = stream.trailers
    return size
