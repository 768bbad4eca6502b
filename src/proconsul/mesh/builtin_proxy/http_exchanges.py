"""Counts the HTTP/1 requests and responses that pass through one connection. There is no I/O here.

Envoy and many servers cancel a request if its sender closes its half of the connection, and `printf` does
that immediately. So `connect dial` and the SSH entrance pass the end of the input on only when no response is
outstanding.

This finds only the ends of messages (RFC 9112, section 6.3), and validates nothing. A direction is ignored
from the first bytes that are not HTTP/1.
"""

import math
import re
from collections import deque
from collections.abc import Generator
from contextlib import suppress

LINE_BYTES_MAX = 64 << 10
_METHOD_BYTES = 8
"""Enough to tell HEAD and CONNECT from all others."""
_REQUEST_LINE = re.compile(rb"([!-~]+) +[^ ]+ +HTTP/1\.\d")
_STATUS_LINE = re.compile(rb"HTTP/1\.\d +(\d{3})\b")

type _Parsing[T] = Generator[None, None, T]
"""A step that yields while it needs more bytes. It raises ValueError if they are not HTTP/1."""


class HttpExchanges:
    """The requests of one caller, and the responses to them."""

    def __init__(self, outstanding_max: float = math.inf) -> None:
        """The input is ignored from the first request beyond `outstanding_max`."""
        self._outstanding_max = outstanding_max
        self.has_request = False
        """True if the input has begun with a request line."""
        self._methods = deque[bytes]()
        """Of the requests that have begun, and that have no complete response."""
        self._awaited = 0
        """Complete requests minus complete responses. An early response makes it negative."""
        self._is_counting = True
        self._sent = _Direction()
        self._received = _Direction()
        self._requests = self._parse_requests()
        self._responses = self._parse_responses()

    def note_sent(self, data: bytes) -> None:
        if self._is_counting:
            self._sent.feed(data, self._requests)

    def note_received(self, data: bytes) -> None:
        self._is_counting = self._is_counting and self._received.feed(data, self._responses)

    @property
    def awaits_response(self) -> bool:
        """True if a complete request has no complete response yet."""
        return self._is_counting and self._awaited > 0

    @property
    def is_cut_short(self) -> bool:
        """True if a response would be missing or incomplete if the service closed the connection now."""
        return self._is_counting and bool(self._methods)

    def _parse_requests(self) -> _Parsing[None]:
        while request := _REQUEST_LINE.fullmatch((yield from self._sent.first_line())):
            self.has_request = True
            if len(self._methods) >= self._outstanding_max:
                return
            self._methods.append(request[1][:_METHOD_BYTES])
            headers = yield from self._sent.headers()
            yield from self._sent.body(headers)
            self._awaited += 1

    def _parse_responses(self) -> _Parsing[None]:
        while response := _STATUS_LINE.match((yield from self._received.first_line())):
            status = int(response[1])
            headers = yield from self._received.headers()
            if status == 101 or not self._methods or self._methods[0] == b"CONNECT":
                return  # The connection may have become a tunnel.
            if status < 200:
                continue
            if self._methods[0] != b"HEAD" and status not in (204, 304):
                if not (_is_chunked(headers) or b"content-length" in headers):
                    self._methods.popleft()  # The end of the connection completes this body.
                    yield from self._received.rest()
                yield from self._received.body(headers)
            self._methods.popleft()
            self._awaited -= 1


class _Direction:
    """The bytes of one direction that have not been parsed yet."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._is_http = True

    def feed(self, data: bytes, parser: _Parsing[None]) -> bool:
        """Runs the parser until it needs more bytes. Returns False once it has ended."""
        if self._is_http:
            self._buffer += data
            self._is_http = False
            with suppress(StopIteration, ValueError):
                next(parser)
                self._is_http = True
            if not self._is_http:
                self._buffer.clear()
        return self._is_http

    def first_line(self) -> _Parsing[bytes]:
        while not (line := (yield from self._line())):
            continue
        return line

    def headers(self) -> _Parsing[dict[bytes, bytes]]:
        """Returns those that delimit the body, in lower case."""
        found = {}
        while line := (yield from self._line()):
            name, _, value = line.lower().partition(b":")
            if name in (b"content-length", b"transfer-encoding"):
                found[name] = value.strip()
        return found

    def body(self, headers: dict[bytes, bytes]) -> _Parsing[None]:
        if not _is_chunked(headers):
            yield from self._skip(int(headers.get(b"content-length", b"0")))
            return
        while size := int((yield from self.first_line()).partition(b";")[0], 16):
            yield from self._skip(size)
        yield from self.headers()  # the trailers

    def rest(self) -> _Parsing[None]:
        """Discards everything, and never returns."""
        while True:
            self._buffer.clear()
            yield

    def _line(self) -> _Parsing[bytes]:
        while (end := self._buffer.find(b"\n")) < 0:
            if len(self._buffer) > LINE_BYTES_MAX:
                raise ValueError("the line is too long")
            yield
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        return line.removesuffix(b"\r")

    def _skip(self, count: int) -> _Parsing[None]:
        if count < 0:
            raise ValueError("the length is negative")
        while count > len(self._buffer):
            count -= len(self._buffer)
            self._buffer.clear()
            yield
        del self._buffer[:count]


def _is_chunked(headers: dict[bytes, bytes]) -> bool:
    return headers.get(b"transfer-encoding", b"").endswith(b"chunked")
