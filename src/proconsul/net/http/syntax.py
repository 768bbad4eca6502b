"""The syntax of HTTP/1.1 requests (RFC 9112), as tolerant as Go's server and no more (docs/design/rpc.md).

These functions get complete heads and lines. `incoming` finds those in the bytes of a connection.

llhttp refuses requests that Go accepts: UTF-8 in a URL, a bare line feed after the request line, and a
repeated `Content-Length`. Its binding httptools also drops the body of a request that offers an upgrade, as
Java's do. h11 refuses UTF-8 too. `tests/interop/test_http_fuzzer.py` compares this grammar with real Consul.
"""

import re

from proconsul.net.http.message import Request, reason
from proconsul.util.errors import WireError

TOKEN = rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
TARGET = rb"[!-~\x80-\xff]+"
FIELD_VALUE = rb"[\t -~\x80-\xff]*"
_REQUEST_LINE = re.compile(rb"(%b) (%b) HTTP/(\d)\.(\d)\r?\n" % (TOKEN, TARGET))
_FIELD = re.compile(rb"^(%b):(%b)\r?\n" % (TOKEN, FIELD_VALUE), re.MULTILINE)
_FOLD = re.compile(rb"\r?\n[ \t]+")
_HOST = re.compile(rb"[\w!$%&'()*+,.:;=\[\]~-]*")
_PLAIN_HEAD = re.compile(
    rb"(%b+) (%b+) HTTP/1\.1\r\n[Hh]ost: (%b+)\r\n((?:%b+:%b+\r\n)*)\r\n"
    % (TOKEN, TARGET, _HOST.pattern, TOKEN, FIELD_VALUE)
)
"""A head as almost all clients send it, which one pass validates."""
_FRAMING = frozenset({b"connection", b"content-length", b"transfer-encoding", b"expect"})
_CHUNK_LINE = re.compile(rb"([0-9A-Fa-f]{1,16})(?:[ \t]*|;[^\r\n]*)\r\n")
_CLOSE = re.compile(rb"(?:^|,)[ \t]*close[ \t]*(?:,|$)", re.IGNORECASE)
_LENGTH = re.compile(rb"0*(\d{1,18})")


class BadRequestError(WireError):
    """A request cannot be read. The connection ends after a response with `status`."""

    def __init__(self, problem: str, status: int = 400) -> None:
        super().__init__(f"{reason(status)}: {problem}")
        self.status = status


def match_request_line(data: bytes) -> re.Match[bytes]:
    """Returns method, target, and major and minor version as groups. Raises `BadRequestError`."""
    if (line := _REQUEST_LINE.match(data)) is None:
        raise BadRequestError("malformed request line")
    return line


def parse_head(head: bytes, peer: tuple[str, int], fields_max: int) -> Request:
    """Parses the request line and the headers, with the empty line. Raises `BadRequestError`.

    `Upgrade` is an ordinary header, because a server may ignore the offer.
    """
    if head.count(b"\n") - 2 > fields_max or (plain := _PLAIN_HEAD.fullmatch(head)) is None:
        return _parse_any_head(head, peer, fields_max)
    method, target, host, section = plain.groups()
    request = Request(method.decode(), target, peer)
    headers = request.headers
    lines = section.splitlines()
    headers[b"host"] = host
    for line in lines:
        name, _, value = line.partition(b":")
        headers[name.lower()] = value.strip()
    if len(headers) <= len(lines):  # a name is repeated
        return _parse_any_head(head, peer, fields_max)
    if not _FRAMING.isdisjoint(headers):
        _read_framing(request, is_1_0=False)
    return request


def _parse_any_head(head: bytes, peer: tuple[str, int], fields_max: int) -> Request:
    line = match_request_line(head)
    method, target, major, minor = line.groups()
    if major != b"1":
        raise BadRequestError("use HTTP/1.1, or HTTP/2 with TLS", 505)
    request = Request(method.decode("ascii"), target, peer)
    headers = request.headers = parse_fields(head[line.end() :], fields_max)
    if not _HOST.fullmatch(headers.get(b"host", b"")):
        raise BadRequestError("malformed Host header")
    _read_framing(request, is_1_0=minor == b"0")
    if minor != b"0" and b"host" not in headers:
        raise BadRequestError("missing required Host header")
    return request


def _read_framing(request: Request, *, is_1_0: bool) -> None:
    """Applies the headers in `_FRAMING`. Raises `BadRequestError`."""
    headers = request.headers
    if is_1_0 or (b"connection" in headers and _CLOSE.search(headers[b"connection"])):
        request.keep_alive = False
    if b"content-length" in headers:
        request.content_length = parse_length(headers[b"content-length"])
    if b"transfer-encoding" in headers:
        _use_chunks(request, is_1_0=is_1_0)
    if b"expect" in headers and headers[b"expect"].lower() not in (b"", b"100-continue"):
        raise BadRequestError("only 100-continue can be expected", 417)
    if is_1_0:
        headers.pop(b"expect", None)  # such clients do not know interim responses


def parse_fields(section: bytes, fields_max: int) -> dict[bytes, bytes]:
    """Returns the first value of each header or trailer, by its name in lower case.

    `section` ends with its empty line. Raises `BadRequestError`.
    """
    if (lines := section.count(b"\n") - 1) > fields_max:
        raise BadRequestError(f"more than {fields_max} headers", 431)
    if len(found := _FIELD.findall(section)) != lines:
        section, folds = _FOLD.subn(b" ", section)
        if len(found := _FIELD.findall(section)) != lines - folds:
            raise BadRequestError("malformed header")
    fields = {name.lower(): value.strip() for name, value in reversed(found)}
    if len(fields) < len(found):
        _check_repeated([(name.lower(), value.strip()) for name, value in found])
    return fields


def parse_length(value: bytes) -> int:
    """Returns the bytes that a Content-Length declares. Raises `BadRequestError`."""
    if (digits := _LENGTH.fullmatch(value)) is None:
        raise BadRequestError("malformed Content-Length")
    return int(digits[1])


def parse_chunk_size(line: bytes) -> int:
    """Returns the bytes of the chunk that follows `line`. Raises `BadRequestError`.

    Unlike the lines of the head, it must end with CRLF: proxies disagree about a bare LF (CVE-2025-22871).
    """
    if (size := _CHUNK_LINE.fullmatch(line)) is None:
        raise BadRequestError("malformed size of a chunk")
    return int(size[1], 16)


def _check_repeated(fields: list[tuple[bytes, bytes]]) -> None:
    names = [name for name, _ in fields]
    if names.count(b"transfer-encoding") > 1:
        raise BadRequestError("more than one Transfer-Encoding", 501)
    if names.count(b"host") > 1:
        raise BadRequestError("more than one Host header")
    if len({value for name, value in fields if name == b"content-length"}) > 1:
        raise BadRequestError("conflicting values of Content-Length")


def _use_chunks(request: Request, *, is_1_0: bool) -> None:
    if is_1_0:  # Go ignores the header, and so stores an empty value
        raise BadRequestError("Transfer-Encoding needs HTTP/1.1")
    if request.headers[b"transfer-encoding"].lower() != b"chunked":
        raise BadRequestError("the only supported Transfer-Encoding is chunked", 501)
    if request.content_length >= 0:
        # A proxy may have gone by the length, so no further request is trusted (RFC 9112, section 6.1).
        request.content_length = -1
        request.keep_alive = False
