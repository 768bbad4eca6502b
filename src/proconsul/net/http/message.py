"""The request and the response that the HTTP server and its handler exchange."""

from collections.abc import AsyncIterator
from http import HTTPStatus

from proconsul.net.http.spool import Spool

STATUS_LINES = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus
}
# Go's phrases, where they differ from Python's.
STATUS_LINES[413] = b"HTTP/1.1 413 Request Entity Too Large\r\n"
STATUS_LINES[414] = b"HTTP/1.1 414 Request URI Too Long\r\n"
TEXT_HEAD = b"Content-Type: text/plain; charset=utf-8\r\n"


class Request:
    """One HTTP request with its complete body.

    `target` is the undecoded target of the request line. Header names keep their case.
    """

    __slots__ = (
        "body", "content_length", "headers", "headers_read", "keep_alive", "method", "peer", "spool",
        "target",
    )  # fmt: skip

    def __init__(self, method: str, target: bytes, peer: tuple[str, int]) -> None:
        self.method = method
        self.target = target
        self.peer = peer
        """(host, port) of the client; ("", 0) for a Unix socket."""
        self.headers: dict[bytes, bytes] = {}
        """The first value of each header, by its name in lower case."""
        self.body = b""
        self.spool: Spool | None = None
        """The body, if `HttpServer` keeps it in a file. `body` is then empty."""
        self.content_length = -1
        """The declared length; -1 without one, as for chunked bodies."""
        self.keep_alive = True
        self.headers_read: set[bytes] | None = None
        """If this is a set, `header` adds each name that it is asked for."""

    def header(self, name: bytes) -> str:
        """Returns the first value of the header `name` (in lower case), or ""."""
        if self.headers_read is not None:
            self.headers_read.add(name)
        value = self.headers.get(name)
        return value.decode("latin-1") if value else ""


class Response:
    """One HTTP response. `head` has header lines that end with CRLF, without Date and Content-Length."""

    __slots__ = ("body", "chunks", "close", "head", "status", "stream")

    def __init__(
        self,
        status: int = 200,
        body: bytes = b"",
        head: bytes = b"",
        *,
        chunks: tuple[bytes, ...] = (),
        stream: AsyncIterator[bytes] | None = None,
        close: bool = False,
    ) -> None:
        self.status = status
        self.body = body
        self.head = head
        self.chunks = chunks
        """A large body in parts. They are never joined, which would block the event loop. `body` is then
        empty."""
        self.stream = stream
        """A body of unknown length, which is sent in chunks. `body` is then ignored."""
        self.close = close
        """True to close the connection after this response."""


def reason(status: int) -> str:
    """Returns, for example, `400 Bad Request` for 400."""
    return STATUS_LINES[status][9:-2].decode()


def text_response(status: int, text: str, head: bytes = b"") -> Response:
    """Returns a plain text response. Without text it has no content type either, as in Go."""
    if not text:
        return Response(status, b"", head)
    return Response(status, text.encode("utf-8", "surrogateescape"), head + TEXT_HEAD)


def plain_error(status: int, text: str = "") -> Response:
    """Returns an error like Go's server: plain text, and the connection is closed."""
    return Response(status, (text or reason(status)).encode(), TEXT_HEAD, close=True)
