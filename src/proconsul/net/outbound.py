"""Opens connections to other programs, such as the targets of checks, without holding up anything else.

Clients choose the targets of checks. Names whose lookups hang must therefore not occupy the threads that the
rest of the agent uses. A target can also make a TLS handshake cost 300 ms (`net.tls_handshake`), so
connections with TLS have an event loop of their own.
"""

import asyncio
import functools
import logging
import socket
import ssl
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from proconsul.net import trust
from proconsul.net.http_proxy import open_tunnel
from proconsul.runtime.loops import LoopThread
from proconsul.runtime.workers import WorkerPool
from proconsul.util.address import is_ip
from proconsul.util.gourl import Url

log = logging.getLogger("proconsul.tcp")

LOOKUPS_MAX = 32
"""How many names are looked up concurrently. Threads are started only when they are needed."""
_loading = threading.Lock()


@functools.cache
def _lookups(purpose: str) -> WorkerPool:
    return WorkerPool(f"{purpose}-lookups", LOOKUPS_MAX)


@functools.cache
def _tls_loop() -> LoopThread:
    return LoopThread("tls-checks")


def _report(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Omits the tracebacks that asyncio and uvloop print for some failed connections.

    The caller of `converse` has already received the error.
    """
    if "transport" in context or isinstance(context.get("exception"), OSError):
        log.debug("%s: %s", context["message"], context.get("exception"))
    else:
        loop.default_exception_handler(context)


async def addresses_of(host: str, purpose: str = "check") -> list[str]:
    """Returns the IP addresses of a host, at least one. Each `purpose` has a thread pool. Raises OSError."""
    if host == "::":  # Go tries both families
        return ["::", "0.0.0.0"]
    if not host or is_ip(host):
        return [host or "127.0.0.1"]  # as in Go, ":80" is a port of this machine
    lookup = functools.partial(socket.getaddrinfo, host, None, type=socket.SOCK_STREAM)
    found = await _lookups(purpose).run(lookup)
    return [str(address[0]) for *_, address in found]


async def converse[T](
    host: str,
    port: int,
    tls: ssl.SSLContext | None,
    server_name: str,
    exchange: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[T]],
    proxy: Url | None = None,
) -> T:
    """Connects to the first address of `host` that accepts, runs `exchange`, and disconnects. Raises OSError.

    With `tls`, the certificate must be for `server_name`, or else for `host`, and `exchange` runs on
    another thread. Such a connection can pass through an HTTP `proxy`.
    """

    async def connected() -> T:
        if tls is not None:
            asyncio.get_running_loop().set_exception_handler(_report)
        if proxy is None:
            reader, writer = await _connection(host, port, tls, server_name)
        elif tls is None:
            reader, writer = await _connection(proxy.host, proxy.port, None, "")
        else:
            tunnel = await open_tunnel(proxy, (host, port), None, await addresses_of(proxy.host))
            name = (server_name or host).removesuffix(".")
            reader, writer = await asyncio.open_connection(
                sock=tunnel, ssl=tls, server_hostname=name
            )
        try:
            return await exchange(reader, writer)
        finally:
            writer.transport.abort()

    return await (connected() if tls is None else _tls_loop().run(connected()))


async def _connection(
    host: str, port: int, tls: ssl.SSLContext | None, server_name: str
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    name = (server_name or host).removesuffix(".") if tls else None
    *others, last = await addresses_of(host)
    for address in others:
        try:
            return await asyncio.open_connection(address, port, ssl=tls, server_hostname=name)
        except ssl.SSLError:
            raise
        except OSError:
            continue
    return await asyncio.open_connection(last, port, ssl=tls, server_hostname=name)


async def tls_context(skip_verify: bool, alpn: str = "") -> ssl.SSLContext:
    """Returns a shared context. A thread reads the system's authorities, which takes tens of milliseconds.

    `alpn` has the protocols to offer, separated by commas.
    """
    if skip_verify:
        return _context(True, alpn)

    def load() -> ssl.SSLContext:
        with _loading:  # many checks may begin together
            return _context(False, alpn)

    return await asyncio.to_thread(load)


@functools.cache
def _context(skip_verify: bool, alpn: str) -> ssl.SSLContext:
    context = trust.client_context(verify=not skip_verify)
    if alpn:
        context.set_alpn_protocols(alpn.split(","))
    return context
