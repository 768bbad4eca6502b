"""Translates requests from HTTP/2 to HTTP/1.1, and responses back (RFC 9113, section 8).

One request cannot hide another in the translation, because all its fields are validated first.

The length of a body must also agree with its frames, and no two requests share a parser.
"""

import re
from collections.abc import Iterable

from proconsul.net.http import syntax
from proconsul.net.http.syntax import BadRequestError

_PSEUDO = {
    b":method": re.compile(syntax.TOKEN),
    b":scheme": re.compile(rb"https?"),
    b":path": re.compile(rb"\*|(?=/)" + syntax.TARGET),
    b":authority": re.compile(syntax.FIELD_VALUE),
}
_NAME = re.compile(syntax.TOKEN)
_VALUE = re.compile(syntax.FIELD_VALUE)
_HOP_BY_HOP = frozenset(
    {b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"}
)


def translate_head(fields: Iterable[tuple[bytes, bytes]], *, has_body: bool) -> tuple[bytes, int]:
    """Returns the head in HTTP/1.1, and the body's length or -1 for chunks. Raises `BadRequestError`."""
    pseudo: dict[bytes, bytes] = {}
    lines: list[bytes] = []
    length = -1 if has_body else 0
    host = b""
    for name, value in fields:
        if name in _PSEUDO and name not in pseudo and _PSEUDO[name].fullmatch(value):
            pseudo[name] = value
        elif not _NAME.fullmatch(name) or not _VALUE.fullmatch(value) or name != name.lower():
            raise BadRequestError("malformed header")
        elif name in _HOP_BY_HOP:
            raise BadRequestError(f"the header {name.decode()} is not valid in HTTP/2")
        elif name == b"host":
            host = value
        elif name != b"expect" or value.lower() == b"100-continue":  # Go ignores others here
            lines.append(b"%b: %b\r\n" % (name, value))
            if name == b"content-length":
                length = syntax.parse_length(value)
    if not pseudo.keys() >= {b":method", b":scheme", b":path"}:
        raise BadRequestError("a request needs :method, :scheme and :path")
    if length < 0:
        lines.append(b"transfer-encoding: chunked\r\n")
    parts = pseudo[b":method"], pseudo[b":path"], pseudo.get(b":authority", host), b"".join(lines)
    return b"%b %b HTTP/1.1\r\nhost: %b\r\n%b\r\n" % parts, length


class ResponseTranslator:
    """Parses one response from `Outgoing`, which never splits a head or a chunk between two writes."""

    def __init__(self, request: Iterable[tuple[bytes, bytes]]) -> None:
        self._has_body = (b":method", b"HEAD") not in request
        self.is_complete = False
        self._missing: int | None = None
        """The bytes that the body lacks; -1 if it is chunked, and None before the final head."""
        self._body: list[bytes] = []

    def feed(self, data: bytes) -> list[tuple[bytes, bytes]]:
        """Takes one write, and buffers its part of the body. Returns the headers if it has a head."""
        fields = []
        if self._missing is None:
            head, _, data = data.partition(b"\r\n\r\n")
            fields = self._translate(head)
        elif self._missing < 0:
            data = data.partition(b"\r\n")[2].removesuffix(b"\r\n")
            self._missing = -1 if data else 0
        if self._missing is not None and self._missing > 0:
            self._missing -= len(data)
        if self._has_body:
            self._body.append(data)
        self.is_complete = self._missing == 0
        return fields

    def take_body(self) -> bytes:
        """Returns the part of the body that was fed since the last call."""
        body = b"".join(self._body)
        self._body = []
        return body

    def _translate(self, head: bytes) -> list[tuple[bytes, bytes]]:
        status_line, *lines = head.split(b"\r\n")
        status = status_line.split()[1]
        fields = []
        for line in lines:
            name, _, value = line.partition(b":")
            if (name := name.lower()) not in _HOP_BY_HOP:
                fields.append((name, value.strip()))
        if status != b"100":
            self._missing = int(dict(fields).get(b"content-length", -1)) if self._has_body else 0
        return [(b":status", status), *fields]
