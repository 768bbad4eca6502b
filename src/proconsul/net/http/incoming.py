"""The receiving side of an HTTP/1.1 connection. It turns bytes into complete requests, or refuses them.

This module finds where heads, chunks and bodies end, and `syntax` parses them. A request is passed on only
after the last byte of its body, so a write that was cut off never takes effect.
"""

import logging
import re
from collections.abc import Callable
from enum import Enum, auto
from typing import TYPE_CHECKING

from proconsul.net.http import syntax
from proconsul.net.http.message import Request, Response, plain_error
from proconsul.net.http.syntax import BadRequestError

if TYPE_CHECKING:
    from proconsul.net.http.server import HttpServer

log = logging.getLogger("proconsul.http")

STEPS_MAX = 256
"""How many lines and chunks of a body are read in one call."""
_HEAD_END = re.compile(rb"\n\r?\n")
_LINE_END = re.compile(rb"\n")
_TOO_MANY_SPOOLS = "Too many large requests are being received already: try again later"


class RequestPhase(Enum):
    """What is being received. The time limit depends on it."""

    IDLE = auto()
    HEADERS = auto()
    BODY = auto()


# These aliases exist because looking up a member of an enum is slow.
IDLE = RequestPhase.IDLE
HEADERS = RequestPhase.HEADERS
BODY = RequestPhase.BODY


class Incoming:
    """Parses what one client sends. The connection takes `complete` and `refusal` from it."""

    __slots__ = (
        "_body", "_body_max", "_kept", "_left", "_limits", "_partial", "_received", "_request",
        "_server", "_step", "complete", "expects", "peer", "phase", "refusal",
    )  # fmt: skip

    def __init__(self, server: HttpServer, kept: Callable[[OSError | None], None]) -> None:
        """`kept` is called after each part of a spooled body was written, with the error if that failed."""
        self._server = server
        self._limits = server.limits
        self._kept = kept
        self.peer = ("", 0)
        self.phase = RequestPhase.IDLE
        self.complete: Request | None = None
        """The request that is ready to be answered. Nothing more is parsed until it is taken."""
        self.refusal: Response | None = None
        """The response to a request that cannot be received. It ends the connection."""
        self.expects = False
        """True if the client waits for `100 Continue` before it sends the body."""
        self._request: Request | None = None
        self._step: Callable[[Incoming, bytes, int], int] = Incoming._read_head
        """Reads the next part of the message from an offset, and returns the new offset."""
        self._partial = bytearray()
        """The beginning of a head or a line whose end has not arrived."""
        self._body: bytes | bytearray = b""
        self._body_max = 0
        """The limit for the current request's body, in bytes."""
        self._received = 0
        """How many bytes of the body have arrived, including those in a file."""
        self._left = 0
        """How many bytes of the body or of its current chunk are missing."""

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
        at = start
        steps = STEPS_MAX
        try:
            while at < len(data) and steps and self.complete is None and self.refusal is None:
                at = self._step(self, data, at)
                steps = steps - 1
        except BadRequestError as error:
            self.phase = BODY  # the client may still be sending
            self.refuse(plain_error(error.status, str(error)))
        return at

    def end(self) -> None:
        """Reports that the client has closed its side, and that all its bytes were fed."""
        if self.phase is not IDLE:
            self.refuse(plain_error(400, "400 Bad Request: the request is incomplete"))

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
        self._partial.clear()

    def close(self) -> None:
        """Breaks the reference cycle with the connection. `feed` must not follow."""
        self.drop()
        self._kept = lambda _: None

    # -- the parts of a message

    def _read_head(self, data: bytes, at: int) -> int:
        if not self._partial and data[at] in b"\r\n":  # old clients send these after a body
            return at + 1
        is_first = not self._partial
        self.phase = HEADERS
        head, at = self._read_until(_HEAD_END, data, at)
        if not head:
            if is_first and (b"\n" in self._partial or not self._partial[:1].isalpha()):
                # The client of another protocol, such as TLS, should not wait for the timeout.
                syntax.match_request_line(bytes(self._partial))
            return at
        request = self._request = syntax.parse_head(head, self.peer, self._limits.headers_max)
        if request.content_length > 0 or b"transfer-encoding" in request.headers:
            self._announce_body(request)
        else:
            self._finish()
        return at

    def _read_content(self, data: bytes, at: int) -> int:
        request = self._request
        content = data[at : at + self._left]
        assert request is not None
        self._left -= len(content)
        self._keep(request, content)
        if not self._left and request.content_length < 0:
            self._step = Incoming._read_chunk_end
        elif not self._left:
            self._finish()
        return at + len(content)

    def _read_chunk_size(self, data: bytes, at: int) -> int:
        line, at = self._read_until(_LINE_END, data, at)
        if line:
            self._left = syntax.parse_chunk_size(line)
            self._step = Incoming._read_content if self._left else Incoming._read_trailers
            if not self._left:
                self._partial += b"\n"  # so that trailers end like a head, even if there are none
        return at

    def _read_chunk_end(self, data: bytes, at: int) -> int:
        line, at = self._read_until(_LINE_END, data, at)
        if line == b"\r\n":
            self._step = Incoming._read_chunk_size
        elif line:
            raise BadRequestError("a chunk does not end with CRLF after its declared size")
        return at

    def _read_trailers(self, data: bytes, at: int) -> int:
        trailers, at = self._read_until(_HEAD_END, data, at)
        if trailers:
            if not trailers.endswith(b"\r\n"):
                raise BadRequestError("a chunked body must end with CRLF")
            syntax.parse_fields(trailers[1:], self._limits.headers_max)
            self._finish()
        return at

    def _read_until(self, end: re.Pattern[bytes], data: bytes, at: int) -> tuple[bytes, int]:
        """Returns the bytes up to and including `end`, or b"" if that has not arrived, and the new offset."""
        partial = self._partial
        limit = self._limits.header_bytes_max
        if not partial and (found := end.search(data, at, at + limit)):
            return data[at : found.end()], found.end()
        known = len(partial)
        partial += data[at : at + limit - known]
        if found := end.search(partial, max(known - 2, 0)):
            self._partial = bytearray()
            return bytes(partial[: found.end()]), at + found.end() - known
        if len(partial) >= limit:
            raise BadRequestError(f"more than {limit} bytes", 431)
        return b"", len(data)

    def _finish(self) -> None:
        request, self._request = self._request, None
        self.phase = IDLE
        self._step = Incoming._read_head
        self.complete = request
        if request is not None and self._body:
            request.body = bytes(self._body)
            self._body = b""

    # -- bodies

    def _keep(self, request: Request, body: bytes) -> None:
        self._received += len(body)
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

    def _announce_body(self, request: Request) -> None:
        self.phase = BODY
        spools = self._server.spools
        admit = self._server.admit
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
        self._step = Incoming._read_content if self._left else Incoming._read_chunk_size
        self.expects = bool(request.headers.get(b"expect"))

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
