"""The receiving side of an HTTP/1.1 connection. It turns bytes into complete requests, or refuses them.

The parser (llhttp in strict mode) refuses messages whose length is ambiguous, so that they cannot deceive a
proxy in front. Every message ends at an empty line or after its declared length. `feed` can therefore stop
there, and leave the bytes of later requests unparsed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

import httptools

from proconsul.net.http.message import Request, Response, plain_error

if TYPE_CHECKING:
    from proconsul.net.http.server import HttpServer

log = logging.getLogger("proconsul.http")

CHUNK_BYTES = 16 * 1024
"""How much is parsed in one call, unless it is a body with a declared length. It may contain thousands of
headers."""
_EMPTY_LINE = b"\r\n\r\n"
_FEED_COST_BYTES = 256
"""The cost of one call to the parser, expressed in parsed bytes."""
_TOO_MANY_SPOOLS = "Too many large requests are being received already: try again later"


class Phase(Enum):
    """What is being received. The time limit depends on it."""

    IDLE = auto()
    HEADERS = auto()
    BODY = auto()


IDLE, HEADERS, BODY = Phase.IDLE, Phase.HEADERS, Phase.BODY
"""These aliases exist because looking up a member of an enum is slow."""


class Incoming:
    """Parses what one client sends. The connection takes `requests` and `refusal` from it."""

    __slots__ = (
        "_announced", "_body", "_body_max", "_header_bytes", "_kept", "_left", "_limits",
        "_parser", "_received", "_request", "_server", "_url", "expects", "peer", "phase",
        "refusal", "requests",
    )  # fmt: skip

    def __init__(self, server: HttpServer, kept: Callable[[OSError | None], None]) -> None:
        """`kept` is called after each part of a spooled body was written, with the error if that failed."""
        self._server, self._limits, self._kept = server, server.limits, kept
        self.peer = ("", 0)
        self._parser: Any = httptools.HttpRequestParser(self)
        self.phase = Phase.IDLE
        self.requests: list[Request] = []
        """Complete requests in order. Usually one at most, because `feed` stops after it."""
        self.refusal: Response | None = None
        """The response to the request after `requests`. It ends the connection."""
        self.expects = False
        """True if the client waits for `100 Continue` before it sends the body."""
        self._request: Request | None = None
        self._announced: list[tuple[bytes, bytes]] = []
        self._url = b""
        self._header_bytes = 0
        self._body: bytes | bytearray = b""
        self._body_max = 0
        """The limit for the current request's body, in bytes."""
        self._received = 0
        """How many bytes of the body have arrived, including those in a file."""
        self._left = 0
        """How many bytes of a body with declared length are missing."""

    @property
    def held(self) -> int:
        """The memory that the body of the unfinished request uses."""
        return len(self._body)

    @property
    def stalled(self) -> bool:
        """True if the disk is slower than the client. Feed nothing before the next `kept`."""
        spool = self._request.spool if self._request is not None else None
        return spool is not None and spool.full

    def feed(self, data: bytes, start: int) -> int:
        """Parses `data` from `start` until a request is complete. Returns where it stopped.

        It may stop earlier, after the amount that is suitable for one loop iteration. It does nothing
        while the request is `stalled`.
        """
        if self._request is not None and self.stalled:
            return start
        at, size, cost = start, len(data), 0
        while at < size and cost < CHUNK_BYTES and not self.requests and self.refusal is None:
            end = min(size, at + self._left) if self._left else self._end(data, at)
            self._parse(data if end - at == size else memoryview(data)[at:end])
            cost += end - at + _FEED_COST_BYTES
            at = end
        return at

    @staticmethod
    def _end(data: bytes, start: int) -> int:
        """Returns where parsing must stop so that at most one request is complete."""
        size, most = len(data), start + CHUNK_BYTES
        end = data.find(_EMPTY_LINE, start, most) + 4
        if end == size:
            return end
        if end > 3 and (size > most or data.find(_EMPTY_LINE, end) >= 0):
            return end
        return min(size, most)

    def _parse(self, data: bytes | memoryview) -> None:
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            # A client that offers an upgrade gets a normal HTTP/1.1 response. What follows in the stream may
            # be another protocol, so this request is the last.
            if self.requests:
                self.requests[-1].keep_alive = False
            else:
                self.refuse(plain_error(400))
        except httptools.HttpParserError:
            self.refuse(plain_error(400))
        if self.phase is HEADERS:
            self._header_bytes += len(data)
            if self._header_bytes > self._limits.header_bytes_max:
                self.refuse(plain_error(431))

    def refuse(self, response: Response) -> None:
        """Stops receiving. `response` is the last response."""
        if self.refusal is None:
            self.refusal = response
        self.drop()

    def drop(self) -> None:
        """Forgets the unfinished request."""
        forget(self._request)
        self._request = None
        self._body = b""
        self._left = 0

    def close(self) -> None:
        """Breaks the reference cycles with the parser and the connection. `feed` must not follow."""
        self.drop()
        self._parser, self._kept = None, lambda _: None

    # -- called by the parser

    def on_message_begin(self) -> None:
        self.phase = HEADERS
        self._url = b""
        self._announced = []
        self._header_bytes = 0

    def on_url(self, url: bytes) -> None:
        self._url = self._url + url if self._url else url

    def on_header(self, name: bytes, value: bytes) -> None:
        if len(self._announced) <= self._limits.headers_max:
            self._announced.append((name, value))

    def on_headers_complete(self) -> None:
        parser, limits = self._parser, self._limits
        request = Request(parser.get_method().decode("ascii"), self._url, self.peer)
        request.keep_alive = parser.should_keep_alive()
        self._request = request
        self.phase = BODY
        size, headers = len(self._url), request.headers
        for name, value in self._announced:
            size += len(name) + len(value) + 4
            headers.setdefault(name.lower(), value)
        if size > limits.header_bytes_max or len(self._announced) > limits.headers_max:
            self.refuse(plain_error(431))
            return
        length = headers.get(b"content-length")
        if length is not None:
            request.content_length = int(length)
        if request.content_length > 0 or b"transfer-encoding" in headers:
            expects = headers.get(b"expect", b"").lower() == b"100-continue"
            self._announce_body(request, expects=expects)

    def on_body(self, body: bytes) -> None:
        request = self._request
        if request is None:  # it was refused
            return
        self._received += len(body)
        if self._left:
            self._left -= len(body)
        if self._received > self._body_max:
            self.refuse(plain_error(413))
        elif request.spool is not None:
            request.spool.feed(body)
        elif not self._body:
            self._body = body
        else:  # joined into one buffer, because a client may send single bytes
            if isinstance(self._body, bytes):
                self._body = bytearray(self._body)
            self._body += body

    def on_message_complete(self) -> None:
        request, self._request = self._request, None
        self.phase = IDLE
        if request is None or self.refusal is not None:
            return
        if self._body:
            request.body = bytes(self._body)
            self._body = b""
        self.requests.append(request)

    # -- bodies

    def _announce_body(self, request: Request, *, expects: bool) -> None:
        spools, admit = self._server.spools, self._server.admit
        spooled = spools is not None and spools(request)
        refusal = admit(request) if admit is not None else None
        self._body_max = self._limits.spooled_bytes_max if spooled else self._limits.body_bytes_max
        if refusal is None and request.content_length > self._body_max:
            refusal = plain_error(413)
        elif refusal is None and spooled:
            refusal = self._open_spool(request)
        if refusal is not None:
            refusal.close = True
            self.refuse(refusal)
            return
        self._received = 0
        self._left = max(request.content_length, 0)
        self.expects = expects

    def _open_spool(self, request: Request) -> Response | None:
        """Keeps the body in a file. Returns a response if that is not possible."""
        server = self._server
        try:
            request.spool = server.kept.open(
                request.content_length, self._kept, is_authorized=server.is_authorized(request)
            )
        except OSError as error:
            return not_kept(error)
        if request.spool is None:
            return plain_error(429, _TOO_MANY_SPOOLS)
        return None


def not_kept(error: OSError) -> Response:
    """Returns the response if the disk does not accept a body."""
    log.error("request body cannot be stored: %s", error)
    return plain_error(507, f"request body cannot be stored: {error.strerror}")


def forget(request: Request | None) -> None:
    """Deletes the file with a request's body."""
    if request is not None and request.spool is not None:
        request.spool.close()
