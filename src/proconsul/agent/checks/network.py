"""Single probes of health checks: a TCP connection, a datagram or an HTTP request.

Connections are not reused.
"""

import asyncio
import os
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from urllib.parse import urlsplit

from proconsul.mesh.admin_ports import HARMLESS_PATHS, REFUSAL, AdminPorts
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.external_tls import context_for
from proconsul.net.http.fetch import REDIRECTS, fetch, redirect_target, with_defaults, without
from proconsul.net.outbound import addresses_of, converse, tls_context
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.workers import compute, load
from proconsul.settings.services import Checks
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.gourl import Url, is_downgrade, parse_url
from proconsul.util.redact import redact_password
lazy from proconsul.net.http.client import ClientResponse

PROXY_REACTION_S = 10.0
"""How long a proxy may take to react. This exceeds its callers' timeouts, so a busy proxy stays in use."""
REDIRECTS_MAX = 10
TLS_ALERT_S = 1.0
"""How long to wait after a handshake for the alert that rejects a client certificate."""
HTTP_ALPN = "h2,http/1.1"
_REDIRECTS_AS_IS = frozenset({307, 308})
USER_AGENT = "Consul Health Check"


class ProbeError(ProconsulError):
    """The target did not respond as expected. The message becomes the output of the check."""


async def tcp_probe(
    host: str,
    port: int,
    timeout_s: float,
    context: ssl.SSLContext | None = None,
    server_name: str = "",
    exchange: Callable[..., Awaitable[None]] = lambda *_: asyncio.sleep(0),
) -> None:
    """Connects and closes. With a `context`, the TLS handshake must also succeed. Raises `ProbeError`."""
    target = host_port((host, port))
    try:
        async with asyncio.timeout(timeout_s):
            await converse(
                host=host,
                port=port,
                tls=context,
                server_name=server_name,
                exchange=exchange,
            )
    except TimeoutError:
        raise ProbeError(f"dial tcp {target}: i/o timeout") from None
    except OSError as error:
        raise ProbeError(_dial_failure(target, error)) from error


async def external_probe(target: ExternalTarget, timeout_s: float) -> None:
    """Connects with TLS as the target's sidecar does. Raises `ProbeError`, `ConfigError`.

    With TLS 1.3, a server rejects a client's certificate only after the handshake, so this waits for that.
    """

    async def await_alert(reader: asyncio.StreamReader, _writer: asyncio.StreamWriter) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(min(TLS_ALERT_S, timeout_s / 2)):
                if not await reader.read(1):
                    raise ssl.SSLEOFError(0, "closed after the TLS handshake")

    await tcp_probe(
        target.dialled_host,
        target.port,
        timeout_s,
        context=await compute(context_for, target),
        server_name=target.verified_name,
        exchange=await_alert,
    )


async def proxy_probe(host: str, port: int, timeout_s: float) -> None:
    """Connects, sends an end of file, and waits until the proxy reacts. Raises `ProbeError`.

    The kernel accepts connections for a frozen proxy, too, and gateways would go on using it.
    """
    target = host_port((host, port))
    limit = asyncio.timeout(timeout_s)
    problem = f"dial tcp {target}: i/o timeout"

    async def await_close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal problem
        problem = f"the proxy at {target} does not handle connections: it hangs or is overloaded"
        limit.reschedule(asyncio.get_running_loop().time() + PROXY_REACTION_S)
        with suppress(OSError):
            if not writer.is_closing():
                writer.write_eof()
            await reader.read(1)

    try:
        async with limit:
            await converse(host=host, port=port, tls=None, server_name="", exchange=await_close)
    except TimeoutError:
        raise ProbeError(problem) from None
    except OSError as error:
        raise ProbeError(_dial_failure(target, error)) from error


async def udp_probe(host: str, port: int, timeout_s: float) -> None:
    """Sends an empty datagram. Raises `ProbeError` if it is refused. Silence passes, as in Consul."""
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
        return  # most UDP services do not respond to an empty datagram
    except OSError as error:
        raise ProbeError(
            _dial_failure(host_port((host, port)), error).replace("tcp", "udp", 1)
        ) from error


def _dial_failure(target: str, error: OSError) -> str:
    """Returns the error message in Go's form."""
    if isinstance(error, socket.gaierror):
        return f"dial tcp: lookup {target.rpartition(':')[0]}: no such host"
    if isinstance(error, ssl.SSLError) or not error.errno:
        return f"dial tcp {target}: {str(error) or 'the server has closed the connection'}"
    return f"dial tcp {target}: connect: {os.strerror(error.errno).lower()}"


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
    output_max: int = Checks().output_max_size,
    admin_ports: AdminPorts | None = None,
    only_names: Sequence[str] = (),
) -> ClientResponse:
    """Sends a request and follows redirects, as Go's client does. Raises `ProbeError`.

    Other hosts do not get the headers, which may contain a token. With `redirects_max` 0, the first response
    is returned. `context` replaces the system's certificate authorities; the certificate must then be valid
    for `server_name`. A long `body` should be given in chunks, which are sent one at a time. With
    `admin_ports`, Envoy's admin interface is refused, also after a redirect. With `only_names`, all requests
    go to the host in `url`, and a redirect must name either that host or one of these.
    """
    headers = headers or {}
    chunks = [body.encode()] if isinstance(body, str) else body
    usual = {"User-Agent": USER_AGENT, "Accept": "text/plain, text/*, */*"}
    # At a start, this waits for other imports, which must not count against the target.
    await load("proconsul.net.http.client")
    try:
        async with asyncio.timeout(timeout_s):
            target = parse_url(url)
            for _ in range(max(redirects_max, 1)):
                if target.scheme == "https":
                    context = context or await tls_context(tls_skip_verify, HTTP_ALPN)
                elif admin_ports is not None:
                    await _refuse_admin(admin_ports, method, target, chunks)
                response = await fetch(
                    method, target, with_defaults(headers, usual), chunks,
                    tls=context, server_name=server_name, body_bytes_max=output_max,
                )  # fmt: skip
                if not (redirects_max and response.status in REDIRECTS and response.location):
                    return response
                url = redirect_target(url, response.location)
                previous, target = target, parse_url(url)
                if only_names:
                    target = _on_same_host(target, previous.host, only_names)
                if target.host != previous.host or is_downgrade(previous, target):
                    headers = {}
                elif urlsplit(response.location).scheme:
                    headers = without(headers, "Host")
                if response.status not in _REDIRECTS_AS_IS:
                    method = "HEAD" if method == "HEAD" else "GET"
                    chunks = []
        problem = f"stopped after {redirects_max} redirects"
    except TimeoutError:
        problem = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
    except (ssl.SSLError, ValueError) as error:
        problem = str(error)
    except OSError as error:
        target = parse_url(url)
        problem = _dial_failure(host_port((target.host, target.port)), error)
    raise ProbeError(f'{method.capitalize()} "{redact_password(url)}": {problem}')


def _on_same_host(redirected: Url, host: str, names: Sequence[str]) -> Url:
    """Returns the URL that connects to `host`. Its `Host` stays. Raises ValueError for another name."""
    if redirected.host.lower().removesuffix(".") not in (host, *names):
        raise ValueError("the check of a declared device follows no redirect to another host")
    return redirected._replace(host=host)


async def _refuse_admin(ports: AdminPorts, method: str, url: Url, body: Sequence[bytes]) -> None:
    is_harmless = method in ("GET", "HEAD") and url.target in HARMLESS_PATHS and not any(body)
    if not is_harmless and await ports.leads_to_admin(url.host, url.port):
        raise ValueError(REFUSAL)


ALPN = "h2"
"""The protocol name of HTTP/2 in TLS."""
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_SETTINGS = 4
_PING = 6
_GOAWAY = 7
_ACK = 1
_FRAME_BYTES_MAX = 16_384
"""The largest frame that a server may send to a client without other settings."""


def _frame(kind: int, flags: int = 0, payload: bytes = b"") -> bytes:
    """Returns a frame of the connection itself, which is stream 0."""
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + bytes(4) + payload


async def http2_ping(
    host: str, port: int, timeout_s: float, tls: ssl.SSLContext | None = None, server_name: str = ""
) -> None:
    """Connects, sends a PING (RFC 9113, section 6.7) and waits for the response.

    `tls` must offer `ALPN`. Raises `ProbeError`.
    """
    try:
        async with asyncio.timeout(timeout_s):
            await converse(host=host, port=port, tls=tls, server_name=server_name, exchange=_ping)
    except TimeoutError:
        raise ProbeError("HTTP2 ping failed: no response in time") from None
    except asyncio.IncompleteReadError:
        raise ProbeError("HTTP2 ping failed: the connection was closed") from None
    except (OSError, ValueError) as error:
        raise ProbeError(f"HTTP2 ping failed: {error}") from error


async def _ping(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(_PREFACE + _frame(_SETTINGS) + _frame(_PING, payload=bytes(8)))
    while True:
        head = await reader.readexactly(9)
        size = int.from_bytes(head[:3], "big")
        kind = head[3]
        flags = head[4]
        if size > _FRAME_BYTES_MAX or kind == _GOAWAY:
            raise ProbeError("HTTP2 ping failed: the server does not speak HTTP/2")
        await reader.readexactly(size)
        if kind == _PING and flags & _ACK:
            return
        if kind == _SETTINGS and not flags & _ACK:
            writer.write(_frame(_SETTINGS, _ACK))
            await writer.drain()
        await checkpoint()  # thousands of frames may be buffered
