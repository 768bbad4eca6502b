"""Sends one HTTP/1.1 request with httpcore, to a server that may be hostile.

It serves checks, Docker and watch handlers. The caller opens the connection and sets the timeout. Load this
module with `workers.load`, because httpcore takes 0.1 s and 5 MB.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from string import punctuation
from typing import NamedTuple
from urllib.parse import quote

import httpcore
from typing_extensions import override

from proconsul.runtime.scheduler import checkpoint

RESPONSE_BYTES_MAX = 1 << 20
"""How much of a response is read by default, head and body together."""
BLANKS_MAX = 2048
"""How many spaces, tabs and line breaks may arrive without any byte of the body. httpcore's parser takes
quadratic time for them, and holds the GIL meanwhile: a header of 100 KB would take a minute."""
_READ_BYTES = BLANKS_MAX // 2
_QUOTED_CHARS_MAX = 256
_FRAMING = frozenset({"connection", "content-length", "transfer-encoding"})


class ClientResponse(NamedTuple):
    """The response of a server. `body` is the end of its body."""

    status: int
    reason: str
    location: str
    body: bytes
    content_type: str = ""
    is_complete: bool = True
    """False if the response broke off, or reached the limit of what is read."""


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
    fields = [
        (name.encode(), value.strip(" \t").encode())
        for name, values in headers.items()
        if name.lower() not in _FRAMING
        for value in values
    ]
    fields += [(b"Content-Length", b"%d" % sum(map(len, body))), (b"Connection", b"close")]
    url = httpcore.URL(scheme="http", target=quote(target, safe=punctuation))
    stream, tail, is_complete = _Stream(reader, writer, response_bytes_max), bytearray(), False
    connection = httpcore.AsyncHTTP11Connection(url.origin, stream)
    try:
        async with connection.stream(
            method.encode(), url, headers=fields, content=_chunks(body)
        ) as response:
            with suppress(httpcore.RemoteProtocolError):  # as in Consul, the status still counts
                async for chunk in response.aiter_stream():
                    stream.blanks = 0
                    tail += chunk
                    del tail[:-body_bytes_max]
                is_complete = stream.unread_bytes > 0
    except httpcore.LocalProtocolError:  # its message may quote a token
        raise ValueError("invalid method or header, for example with a line break") from None
    except httpcore.RemoteProtocolError as error:
        raise ValueError(str(error)[:_QUOTED_CHARS_MAX]) from None
    reason = response.extensions["reason_phrase"][:_QUOTED_CHARS_MAX]
    first = {name.lower(): value.decode(errors="replace") for name, value in response.headers[::-1]}
    location, content_type = first.get(b"location", ""), first.get(b"content-type", "")
    return ClientResponse(
        response.status, reason.decode("latin-1"), location, bytes(tail), content_type, is_complete
    )


async def _chunks(body: Sequence[bytes]) -> AsyncIterator[bytes]:
    for chunk in body:
        yield chunk
        await checkpoint()


class _Stream(httpcore.AsyncNetworkStream):
    """Adapts asyncio's streams to httpcore, and limits the input of its parser."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, bytes_max: int
    ) -> None:
        self._reader, self._writer = reader, writer
        self.unread_bytes, self.blanks = bytes_max, 0

    @override
    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        data = await self._reader.read(min(max_bytes, _READ_BYTES, self.unread_bytes))
        await checkpoint()  # a read of buffered data does not suspend
        self.unread_bytes -= len(data)
        self.blanks += sum(map(data.count, b" \t\n"))
        if self.blanks > BLANKS_MAX:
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
