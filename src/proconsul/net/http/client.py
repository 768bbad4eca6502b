"""Sends one request to a server that may be hostile: with httpcore, or by HTTP/2 if TLS has agreed on it.

It serves `fetch` and the checks for Docker. The caller opens the connection and sets the timeout. Load this
module with `workers.load`, because httpcore takes 0.1 s and 5 MB.
"""

import asyncio
import re
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing, suppress
from string import punctuation
from typing import NamedTuple, override
from urllib.parse import quote

import httpcore

from proconsul.net import http2_client
from proconsul.net.http.limits import RESPONSE_BYTES_MAX
from proconsul.net.http.message import STATUS_LINES, reason
from proconsul.net.http.syntax import FIELD_VALUE, TOKEN
from proconsul.runtime.scheduler import checkpoint

BLANKS_MAX = 2048
"""How many spaces, tabs and line breaks may arrive without any byte of the body. httpcore's parser takes
quadratic time for them, and holds the GIL meanwhile: a header of 100 KB would take a minute."""
_READ_BYTES = BLANKS_MAX // 2
_QUOTED_CHARS_MAX = 256
_FRAMING = frozenset({"connection", "content-length", "transfer-encoding"})
_WITH_BODY = frozenset({"POST", "PUT", "PATCH"})
_TOKEN = re.compile(TOKEN)
_VALUE = re.compile(FIELD_VALUE)
_SPACE_IN_NAME = re.compile(rb"(?!HTTP/)[^\s:]+ [^:]*:")
_SPACES_BEFORE_STATUS = re.compile(rb"\A(HTTP/\d\.\d ) +")
_INVALID = "invalid method or header, for example with a line break"
_GZIP_FORMAT = 16 + zlib.MAX_WBITS

type _Fields = list[tuple[bytes, bytes]]
type _Parts = AsyncGenerator[dict[bytes, bytes] | bytes]
"""The headers of a response, with `:status` as in HTTP/2, and then the parts of its body."""


class ClientResponse(NamedTuple):
    """The response of a server. `body` is the end of its body."""

    status: int
    reason: str
    location: str
    body: bytes
    content_type: str = ""
    is_complete: bool = True
    """False if the response broke off, or reached the limit of what is read."""
    headers: Sequence[tuple[bytes, str]] = ()
    """The first value of each header, by its name in lower case. `link` has all values in HTTP/1."""


async def send_request(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    *,
    method: str,
    target: str,
    headers: Mapping[str, Sequence[str]],
    body: Sequence[bytes],
    body_bytes_max: int,
    response_bytes_max: int = RESPONSE_BYTES_MAX,
) -> ClientResponse:
    """Returns the response, with the last `body_bytes_max` bytes of its body. `headers` must include Host.

    Raises OSError, or ValueError if the request or the head of the response is invalid.
    """
    fields = _fields(method, headers, body)
    target = quote(target, safe=punctuation)
    names = {name.lower() for name in headers}
    asks_for_gzip = method != "HEAD" and names.isdisjoint({"accept-encoding", "range"})
    if asks_for_gzip:
        fields.append((b"Accept-Encoding", b"gzip"))
    tls = writer.get_extra_info("ssl_object")
    if tls is not None and tls.selected_alpn_protocol() == "h2":
        fields = _with_pseudo_headers(method, target, fields)
        parts = http2_client.exchange(reader, writer, fields, b"".join(body))
    else:
        parts = _exchange(
            stream=_Stream(reader, writer, response_bytes_max),
            method=method,
            target=target,
            fields=fields,
            body=body,
        )
    async with aclosing(parts):
        if not isinstance(first := await anext(parts, b""), dict):
            raise ValueError("the response has no headers")
        head = {name: value.decode(errors="replace") for name, value in first.items()}
        is_gzip = asks_for_gzip and head.get(b"content-encoding", "").lower() == "gzip"
        tail, is_complete = await _read_body(parts, body_bytes_max, response_bytes_max, is_gzip)
    status = int(head.get(b":status", "")[:4])
    phrase = head.get(b":reason", reason(status)[4:] if status in STATUS_LINES else "")
    location = head.get(b"location", "")
    content_type = head.get(b"content-type", "")
    return ClientResponse(
        status=status,
        reason=phrase[:_QUOTED_CHARS_MAX],
        location=location,
        body=tail,
        content_type=content_type,
        is_complete=is_complete,
        headers=tuple(head.items()),
    )


def _fields(method: str, headers: Mapping[str, Sequence[str]], body: Sequence[bytes]) -> _Fields:
    fields = [
        (name.encode(), value.strip(" \t").encode())
        for name, values in headers.items()
        if name.lower() not in _FRAMING
        for value in values
    ]
    for name, value in [(method.encode(), b""), *fields]:
        if not _TOKEN.fullmatch(name) or not _VALUE.fullmatch(value):
            raise ValueError(_INVALID)
    if any(body) or method in _WITH_BODY:  # some load balancers refuse a GET with a length
        fields.append((b"Content-Length", b"%d" % sum(map(len, body))))
    return fields


def _with_pseudo_headers(method: str, target: str, fields: _Fields) -> _Fields:
    return [
        (b":method", method.encode()),
        (b":scheme", b"https"),
        (b":path", target.encode()),
        *((b":authority", value) for name, value in fields if name.lower() == b"host"),
        *((name, value) for name, value in fields if name.lower() != b"host"),
    ]


async def _read_body(
    parts: _Parts, kept_bytes: int, left: int, is_gzip: bool
) -> tuple[bytes, bool]:
    """Returns the end of a body of up to `left` bytes, and whether it was complete."""
    tail = bytearray()
    gzip = zlib.decompressobj(_GZIP_FORMAT) if is_gzip else None
    with suppress(OSError, ValueError, zlib.error):  # as in Consul, the status still counts
        async for part in parts:
            if isinstance(part, bytes):
                content = gzip.decompress(part, left) if gzip else part
                tail += content
                del tail[:-kept_bytes]
                if (left := left - max(len(part), len(content))) <= 0:
                    break
        return bytes(tail), left > 0 and (gzip is None or gzip.eof)
    return bytes(tail), False


async def _exchange(
    stream: _Stream, method: str, target: str, fields: _Fields, body: Sequence[bytes]
) -> _Parts:
    url = httpcore.URL(scheme="http", target=target)
    connection = httpcore.AsyncHTTP11Connection(url.origin, stream)
    try:
        async with connection.stream(
            method.encode(),
            url,
            headers=[*fields, (b"Connection", b"close")],
            content=_chunks(body) if any(body) else None,
        ) as response:
            stream.is_in_head = False
            headers = {name.lower(): value for name, value in reversed(response.headers)}
            if b"link" in headers:
                links = (value for name, value in response.headers if name.lower() == b"link")
                headers[b"link"] = b", ".join(links)
            yield headers | {  # noqa: ASYNC119 - the caller uses aclosing
                b":status": b"%d" % response.status,
                b":reason": response.extensions["reason_phrase"],
            }
            async for chunk in response.aiter_stream():
                stream.blanks = 0
                yield chunk  # noqa: ASYNC119 - the caller uses aclosing
    except httpcore.LocalProtocolError:  # its message may quote a token
        raise ValueError(_INVALID) from None
    except httpcore.RemoteProtocolError as error:
        raise ValueError(str(error)[:_QUOTED_CHARS_MAX]) from None


async def _chunks(body: Sequence[bytes]) -> AsyncIterator[bytes]:
    for chunk in body:
        yield chunk
        await checkpoint()


class _Stream(httpcore.AsyncNetworkStream):
    """Adapts asyncio's streams to httpcore, and limits the input of its parser."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, bytes_max: int
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._unread_bytes = bytes_max
        self.blanks = 0
        self.is_in_head = True
        self._is_1_0 = False

    @override
    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if not self.is_in_head:
            size = min(max_bytes, _READ_BYTES, max(self._unread_bytes, 1))
            return await self._count(await self._reader.read(size))
        while self._is_ignored(line := await self._count(await self._reader.readline())):
            pass
        self._is_1_0 |= line.startswith(b"HTTP/1.0 ")
        return _SPACES_BEFORE_STATUS.sub(rb"\1", line)

    def _is_ignored(self, line: bytes) -> bool:
        """Returns True for the faulty headers of simple servers, which Go ignores and httpcore does not."""
        is_coding = line.lower().startswith(b"transfer-encoding:")
        return (self._is_1_0 and is_coding) or _SPACE_IN_NAME.match(line) is not None

    async def _count(self, data: bytes) -> bytes:
        await checkpoint()  # a read of buffered data does not suspend
        self._unread_bytes -= len(data)
        self.blanks += sum(map(data.count, b" \t\n"))
        if self.blanks > BLANKS_MAX or self._unread_bytes < 0:
            raise httpcore.RemoteProtocolError("the headers of the response are too large")
        return data

    @override
    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        if buffer:
            await self._writer.drain()
            self._writer.write(buffer)

    @override
    async def aclose(self) -> None:
        self._writer.transport.abort()
