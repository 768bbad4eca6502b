"""Serves the connections for the peers' server name. They reach nothing but `PeerStreamService`.

Anybody who reaches a mesh gateway can open one, so they have limits and budgets of their own, which
dataplanes do not share. Importing this loads protobuf.

See docs/design/peering.md.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from proconsul.net.stream import PushStream, StreamError
from proconsul.net.tls import server_handshake
from proconsul.peering.acceptor import Acceptor
from proconsul.peering.protocol import KEEPALIVE_S
from proconsul.rpc.grpc.service import GrpcRouter
from proconsul.rpc.grpc.session import GrpcSession
from proconsul.rpc.limits import SharedLimits

ANONYMOUS_S = 10.0
"""A connection is closed unless it has opened a stream with a valid secret by then."""
ANONYMOUS_MAX = 256
"""At this limit the oldest anonymous connection is closed, so that idle ones cannot lock a peer out."""
LINGER_S = 1.0
"""The time that a dialer has to read the status of its stream."""
CALLS_MAX = 4
"""A connection is closed after this many calls. A dialer makes one."""
_MISSING = {"": "only PeerStreamService is served for this server name"}


class PeerPort:
    """Limits and serves the connections of peers. Each server has one."""

    def __init__(self, acceptor: Acceptor, tls: Callable[[], Awaitable[ssl.SSLContext]]) -> None:
        self._acceptor = acceptor
        self._tls = tls
        self._limits = SharedLimits()
        self._anonymous: dict[_Connection, None] = {}

    async def serve(self, plain: PushStream) -> None:
        """Serves one connection from its ClientHello to its end. Raises `StreamError`."""
        if len(self._anonymous) >= ANONYMOUS_MAX:
            next(iter(self._anonymous)).close()
        connection = _Connection(plain, self._anonymous)
        methods = (
            self._acceptor.exchange_method(),
            self._acceptor.stream_method(connection.cancel_timeout),
        )
        try:
            deadline = asyncio.get_running_loop().time() + ANONYMOUS_S
            async with asyncio.timeout_at(deadline):
                tls = await self._tls()
            await GrpcSession(
                await server_handshake(plain, tls, deadline=deadline),
                GrpcRouter(methods, _MISSING).handle,
                self._limits,
                connection.slot,
                keepalive_s=KEEPALIVE_S,
            ).serve()
        except TimeoutError:
            raise StreamError("this server has no certificate for peers yet") from None
        finally:
            connection.cancel_timeout()  # `TcpServer` closes it, after it has sent the rest


class _Connection:
    """Closes a connection that has no authenticated stream. It stays in `anonymous` until its first one."""

    def __init__(self, plain: PushStream, anonymous: dict[_Connection, None]) -> None:
        self._plain = plain
        self._anonymous = anonymous
        self._calls = 0
        self._timer = asyncio.get_running_loop().call_later(ANONYMOUS_S, self.close)
        anonymous[self] = None

    def cancel_timeout(self) -> None:
        self._timer.cancel()
        self._anonymous.pop(self, None)

    def close(self) -> None:
        self.cancel_timeout()
        self._plain.abort()

    @contextmanager
    def slot(self) -> Iterator[None]:
        """Counts a call. After the end of an authenticated stream, it closes the connection."""
        self._calls += 1
        if self._calls > CALLS_MAX:
            self.close()
            raise StreamError("too many calls")
        try:
            yield
        finally:
            if self not in self._anonymous:
                asyncio.get_running_loop().call_later(LINGER_S, self.close)
