"""Single probes of health checks: a TCP connection, a datagram or an HTTP request.

Connections are not reused.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Mapping, Sequence
from urllib.parse import SplitResult, urljoin, urlsplit

import httptools
from msgspec import Struct, field

from proconsul.agent.checks.connections import addresses_of, converse, tls_context
from proconsul.util import defaults
from proconsul.util.address import excess_in_target, host_port
from proconsul.util.errors import ProconsulError

ANSWER_BYTES_MAX = 1 << 20
"""How much of an answer is read, head and body together. Less of it may be stored."""
REDIRECTS_MAX = 10
_CHUNK_BYTES = 8192
"""How much is parsed in one turn of the loop. It may hold thousands of headers."""
_REASON_CHARS_MAX = 256
"""The limit for the text after the status code, which becomes part of the check's output."""
_REDIRECTS = frozenset({301, 302, 303, 307, 308})
_REDIRECTS_AS_IS = frozenset({307, 308})
USER_AGENT = "Consul Health Check"


class ProbeError(ProconsulError):
    """The target did not answer as expected. The text becomes the output of the check."""


async def tcp_probe(
    host: str,
    port: int,
    timeout_s: float,
    context: ssl.SSLContext | None = None,
    server_name: str = "",
) -> None:
    """Connects and closes. With a `context`, the TLS handshake must also succeed. Raises `ProbeError`."""
    target = host_port((host, port))
    try:
        async with asyncio.timeout(timeout_s):
            await converse(host, port, context, server_name, lambda *_: asyncio.sleep(0))
    except TimeoutError:
        raise ProbeError(f"dial tcp {target}: i/o timeout") from None
    except ssl.SSLError as error:
        raise ProbeError(f"dial tcp {target}: {error}") from error
    except OSError as error:
        raise ProbeError(_dial_failure(target, error)) from error


async def udp_probe(host: str, port: int, timeout_s: float) -> None:
    """Sends an empty datagram. Any answer is good. Raises `ProbeError`."""
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(timeout_s):
            address = (await addresses_of(host))[0]
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            # Uses a socket, because asyncio's transports do not send empty datagrams
            with socket.socket(family, socket.SOCK_DGRAM) as datagrams:
                datagrams.setblocking(False)
                datagrams.connect((address, port))
                datagrams.send(b"")
                await loop.sock_recv(datagrams, 1)
    except TimeoutError:
        raise ProbeError(f"read udp {host_port((host, port))}: i/o timeout") from None
    except OSError as error:
        raise ProbeError(
            _dial_failure(host_port((host, port)), error).replace("tcp", "udp", 1)
        ) from error


def _dial_failure(target: str, error: OSError) -> str:
    """Returns the error text in Go's form."""
    if isinstance(error, socket.gaierror):
        return f"dial tcp: lookup {target.rpartition(':')[0]}: no such host"
    if isinstance(error, ssl.SSLError) or not error.errno:
        return f"dial tcp {target}: {error}"
    return f"dial tcp {target}: connect: {os.strerror(error.errno).lower()}"


class HttpAnswer(Struct):
    """An HTTP answer. `body` is the end of its body, `output_max` bytes at most."""

    status: int = 0
    reason: str = ""
    body: bytearray = field(default_factory=bytearray)
    location: str = ""


class _Parser:
    """The callbacks for httptools."""

    def __init__(self, output_max: int) -> None:
        self.answer = HttpAnswer()
        self.has_head = self.complete = False
        self._output_max = output_max

    def on_status(self, status: bytes) -> None:
        self.answer.reason = (self.answer.reason + status.decode("latin-1"))[:_REASON_CHARS_MAX]

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"location":
            self.answer.location = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.has_head = True

    def on_body(self, body: bytes) -> None:
        self.answer.body += body
        del self.answer.body[: -self._output_max]

    def on_message_complete(self) -> None:
        self.complete = True


async def http_probe(
    url: str,
    *,
    method: str = "GET",
    headers: Mapping[str, Sequence[str]] | None = None,
    body: str | Sequence[bytes] = "",
    tls_skip_verify: bool = False,
    redirects_max: int = REDIRECTS_MAX,
    context: ssl.SSLContext | None = None,
    server_name: str = "",
    timeout_s: float = 10.0,
    output_max: int = defaults.CHECK_OUTPUT_MAX,
) -> HttpAnswer:
    """Sends a request and follows redirects, as Go's client does. Raises `ProbeError`.

    Other hosts do not get the headers, which may contain a token. With `redirects_max` 0, the first answer is
    returned. `context` replaces the system's certificate authorities; the certificate must then be valid for
    `server_name`. A long `body` should be given in pieces, which are sent one at a time.
    """
    try:
        async with asyncio.timeout(timeout_s):
            for _ in range(max(redirects_max, 1)):
                is_secure = urlsplit(url).scheme == "https"
                tls = (context or await tls_context(tls_skip_verify)) if is_secure else None
                answer = await _ask(url, method, headers or {}, body, tls, server_name, output_max)
                redirects = answer.status in _REDIRECTS and answer.location
                if not redirects or not redirects_max:
                    return answer
                before, url = url, _redirected(url, answer.location)
                if _origin(before) != _origin(url):
                    headers = None
                if answer.status not in _REDIRECTS_AS_IS:
                    method, body = ("HEAD" if method == "HEAD" else "GET"), ""
    except TimeoutError:
        raise ProbeError(
            f'{method.capitalize()} "{url}": context deadline exceeded (Client.Timeout exceeded while '
            "awaiting headers)"
        ) from None
    except ssl.SSLError as error:
        raise ProbeError(f'{method.capitalize()} "{url}": {error}') from error
    except OSError as error:
        text = _dial_failure(_target(urlsplit(url)), error)
        raise ProbeError(f'{method.capitalize()} "{url}": {text}') from error
    except (httptools.HttpParserError, httptools.HttpParserUpgrade, ValueError) as error:
        raise ProbeError(f'{method.capitalize()} "{url}": {error}') from error
    raise ProbeError(f'{method.capitalize()} "{url}": stopped after {redirects_max} redirects')


def _redirected(url: str, location: str) -> str:
    """Returns the URL that a redirect leads to. Raises ValueError, also if it is too long."""
    if problem := excess_in_target(location) or excess_in_target(url := urljoin(url, location)):
        raise ValueError(f"the redirect is too long: {problem}")
    return url


def _origin(url: str) -> tuple[str, str]:
    parts = urlsplit(url)
    return parts.scheme, _target(parts)


def _target(parts: SplitResult) -> str:
    return host_port((str(parts.hostname), parts.port or (443 if parts.scheme == "https" else 80)))


async def _ask(
    url: str,
    method: str,
    headers: Mapping[str, Sequence[str]],
    body: str | Sequence[bytes],
    tls: ssl.SSLContext | None,
    server_name: str,
    output_max: int,
) -> HttpAnswer:
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ProbeError(f"{url}: the URL must begin with http:// or https:// and contain a host")
    port = parts.port or (443 if tls else 80)

    async def exchange(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> HttpAnswer:
        pieces = [body.encode()] if isinstance(body, str) else body
        writer.write(_head(parts, method, headers, sum(map(len, pieces))) + b"".join(pieces[:1]))
        for piece in pieces[1:]:
            await writer.drain()
            await asyncio.sleep(0)  # `drain` does not suspend while the peer keeps up
            writer.write(piece)
        return await read_answer(reader, output_max)

    return await converse(parts.hostname, port, tls, server_name, exchange)


def _head(
    parts: SplitResult, method: str, headers: Mapping[str, Sequence[str]], body_bytes: int
) -> bytes:
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    named = {name.lower() for name in headers}
    lines = [f"{method} {path} HTTP/1.1"]
    if "host" not in named:
        lines.append(f"Host: {parts.netloc.rpartition('@')[2]}")
    if "user-agent" not in named:
        lines.append(f"User-Agent: {USER_AGENT}")
    if "accept" not in named:
        lines.append("Accept: text/plain, text/*, */*")
    lines += [f"{name}: {value}" for name, values in headers.items() for value in values]
    lines += [f"Content-Length: {body_bytes}", "Connection: close", "", ""]
    if any("\r" in line or "\n" in line for line in lines):
        raise ProbeError("the check's URL, method and headers must not contain a line break")
    return "\r\n".join(lines).encode("utf-8")


async def read_answer(reader: asyncio.StreamReader, output_max: int) -> HttpAnswer:
    """Reads one HTTP answer. Raises `ProbeError`, OSError, or httptools' errors."""
    parser = _Parser(output_max)
    http = httptools.HttpResponseParser(parser)
    received = 0
    while not parser.complete and received < ANSWER_BYTES_MAX:
        chunk = await reader.read(_CHUNK_BYTES)
        if not chunk:
            break
        received += len(chunk)
        http.feed_data(chunk)
        if len(chunk) == _CHUNK_BYTES:  # more is buffered, so the next read would not wait
            await asyncio.sleep(0)
    if not parser.has_head:
        raise ProbeError("the connection was closed without an answer")
    parser.answer.status = http.get_status_code()
    return parser.answer


ALPN = "h2"
"""The protocol name of HTTP/2 in TLS."""
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_SETTINGS, _PING, _GOAWAY = 4, 6, 7
_ACK = 1
_FRAME_BYTES_MAX = 16_384
"""The largest frame that a server may send to a client without other settings."""


def _frame(kind: int, flags: int = 0, payload: bytes = b"") -> bytes:
    """Returns a frame of the connection itself, which is stream 0."""
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + bytes(4) + payload


async def http2_ping(
    host: str, port: int, timeout_s: float, tls: ssl.SSLContext | None = None, server_name: str = ""
) -> None:
    """Connects, sends a PING (RFC 9113, section 6.7) and waits for the answer.

    `tls` must offer `ALPN`. Raises `ProbeError`.
    """
    try:
        async with asyncio.timeout(timeout_s):
            await converse(host, port, tls, server_name, _ping)
    except TimeoutError:
        raise ProbeError("HTTP2 ping failed: no answer in time") from None
    except asyncio.IncompleteReadError:
        raise ProbeError("HTTP2 ping failed: the connection was closed") from None
    except (OSError, ValueError) as error:
        raise ProbeError(f"HTTP2 ping failed: {error}") from error


async def _ping(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(_PREFACE + _frame(_SETTINGS) + _frame(_PING, payload=bytes(8)))
    while True:
        head = await reader.readexactly(9)
        size, kind, flags = int.from_bytes(head[:3], "big"), head[3], head[4]
        if size > _FRAME_BYTES_MAX or kind == _GOAWAY:
            raise ProbeError("HTTP2 ping failed: the server does not speak HTTP/2")
        await reader.readexactly(size)
        if kind == _PING and flags & _ACK:
            return
        if kind == _SETTINGS and not flags & _ACK:
            writer.write(_frame(_SETTINGS, _ACK))
            await writer.drain()
        await asyncio.sleep(0)  # thousands of frames may be buffered
