"""Opens TCP tunnels through an HTTP proxy (RFC 9110, 9.3.6). It is the only module that sends CONNECT.

The proxy resolves the target's name. No error contains the proxy's user or password. A gateway's splicer
imports this module, so it may use only the standard library.
"""

import asyncio
import re
import socket
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from enum import Enum, auto
from http import HTTPStatus

from proconsul.runtime import text_file
from proconsul.util.address import Address, host_port
from proconsul.util.gourl import Url, parse_url

HEAD_BYTES_MAX = 64 << 10
ADDRESS_S_MAX = 2.0
"""The time for a connection to one of the proxy's addresses, unless it is the last."""
_HOST = re.compile(r"[\w.:%-]{1,253}", re.ASCII)
_STATUS = re.compile(rb"HTTP/1\.[01] (\d{3})\b")


class ProxyFault(Enum):
    """Why there is no tunnel. Of the faults for several targets, the first one here says the most."""

    DECRYPTS = auto()
    UNAUTHORIZED = auto()
    TARGET_SILENT = auto()
    """The proxy has tried, but could not resolve or reach the target."""
    FORBIDDEN = auto()
    UNREACHABLE = auto()


class ProxyError(OSError):
    def __init__(self, fault: ProxyFault, message: str) -> None:
        super().__init__(message)
        self.fault = fault


def parse_proxy(text: str) -> Url:
    """Parses `[http://][USER:PASSWORD@]HOST[:PORT]`. Raises a ValueError that quotes nothing of it."""
    text = text.strip()
    with suppress(ValueError):
        url = parse_url(text if "://" in text else f"http://{text}")
        # An unescaped / ? or # in a password would turn its first part into the host or the port.
        is_whole = url.target == "/" and "#" not in text and _HOST.fullmatch(url.host)
        if url.scheme == "http" and is_whole:
            return url
    raise ValueError(
        "the proxy must have the form http://HOST:PORT or http://USER:PASSWORD@HOST:PORT. In a"
        " password, write % / ? # as %25 %2F %3F %23"
    )


def read_proxy(path: str) -> Url:
    """Returns the proxy in a file. Callers read it for each tunnel, so a new password needs no restart.

    Raises `ProxyError`.
    """
    try:
        return parse_proxy(text_file.read(path))
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        message = f"cannot use the proxy in {path}: {reason}"
        raise ProxyError(ProxyFault.UNREACHABLE, message) from None


def proxy_name(proxy: Url) -> str:
    """Returns the subject of a message about the proxy."""
    return f"the proxy {host_port((proxy.host, proxy.port))}"


async def open_tunnel(
    proxy: Url, target: Address, deadline: float | None, addresses: Sequence[str] = ()
) -> socket.socket:
    """Returns a non-blocking socket that leads to `target`, on which the caller must send first.

    `deadline` is a time on the event loop's clock. `addresses` are the proxy's, if the caller has resolved
    its name. Raises `ProxyError`.
    """
    if not _HOST.fullmatch(target[0]):
        raise ProxyError(ProxyFault.TARGET_SILENT, f"{target[0][:80]!r} is not the name of a host")
    name = proxy_name(proxy)
    try:
        async with asyncio.timeout_at(deadline):
            tunnel = await _connect(proxy, addresses)
    except OSError as error:
        reason = (
            "connection refused" if isinstance(error, ConnectionRefusedError) else error.strerror
        )
        message = f"cannot connect to {name}: {reason or 'no response'}"
        raise ProxyError(ProxyFault.UNREACHABLE, message) from None
    with ExitStack() as undo:
        undo.callback(tunnel.close)
        try:
            async with asyncio.timeout_at(deadline):
                response = await _request(tunnel, proxy, host_port(target))
        except TimeoutError:
            message = f"{name} has not connected to {host_port(target)} in time"
            raise ProxyError(ProxyFault.TARGET_SILENT, message) from None
        except OSError:
            response = b""
        _check_response(response, proxy, host_port(target))
        undo.pop_all()
    return tunnel


async def _connect(proxy: Url, addresses: Sequence[str]) -> socket.socket:
    if not addresses:
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(proxy.host, proxy.port, type=socket.SOCK_STREAM)
        addresses = [str(address[0]) for *_, address in found]
    for host in addresses[:-1]:
        with suppress(OSError):
            async with asyncio.timeout(ADDRESS_S_MAX):
                return await _connect_to(host, proxy.port)
    return await _connect_to(addresses[-1], proxy.port)


async def _connect_to(host: str, port: int) -> socket.socket:
    raw = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    try:
        raw.setblocking(False)
        await asyncio.get_running_loop().sock_connect(raw, (host, port))
    except BaseException:
        raw.close()
        raise
    return raw


async def _request(tunnel: socket.socket, proxy: Url, target: str) -> bytes:
    """Returns the head of the response, and any bytes that have arrived with it."""
    loop = asyncio.get_running_loop()
    credentials = proxy.authorization and f"Proxy-Authorization: {proxy.authorization}\r\n"
    request = f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{credentials}\r\n"
    await loop.sock_sendall(tunnel, request.encode())
    response = b""
    while b"\r\n\r\n" not in response and len(response) < HEAD_BYTES_MAX:
        if not (data := await loop.sock_recv(tunnel, HEAD_BYTES_MAX)):
            break
        response += data
    return response


def _check_response(response: bytes, proxy: Url, target: str) -> None:
    """Only the status is quoted, because a proxy's own text may repeat the request."""
    name = proxy_name(proxy)
    head, is_whole, rest = response.partition(b"\r\n\r\n")
    if not (is_whole and (found := _STATUS.match(head))):
        raise ProxyError(
            ProxyFault.UNREACHABLE, f"{name} sent no HTTP response to CONNECT {target}"
        )
    status = int(found[1])
    if status in (HTTPStatus.PROXY_AUTHENTICATION_REQUIRED, HTTPStatus.UNAUTHORIZED):
        problem = "refuses the user or the password" if proxy.authorization else "wants a password"
        offers = b" ".join(re.findall(rb"-authenticate:(.*)", head.lower()))
        if offers and b"basic" not in offers:
            problem = "wants another kind of authentication than Basic"
        raise ProxyError(ProxyFault.UNAUTHORIZED, f"{name} {problem} (HTTP {status})")
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        message = f"{name} cannot resolve or reach {target} (HTTP {status})"
        raise ProxyError(ProxyFault.TARGET_SILENT, message)
    if status // 100 != 2:
        message = f"{name} forbids the port or the host of {target} (HTTP {status})"
        raise ProxyError(ProxyFault.FORBIDDEN, message)
    if rest:  # These bytes would pass for a part of the encrypted response.
        raise ProxyError(ProxyFault.UNREACHABLE, f"{name} sent data before the TLS handshake")
