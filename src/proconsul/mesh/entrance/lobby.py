"""Connections whose client has not authenticated yet. They may cost little memory, and only spare time.

The lobby stands between each socket and its SSH connection. Until authentication, it holds the input back,
and passes on one small chunk in each iteration of the event loop, for each source in turn. So people's
sessions run between any two steps of a flood, and a flooding source gets no more turns than another.

Unlike OpenSSH's `MaxStartups`, a full lobby never refuses a newcomer in favour of those who keep it full.
"""

import asyncio
import ipaddress
from collections.abc import Callable
from typing import cast, override

from proconsul.mesh.entrance.capacity import FairCapacity
from proconsul.mesh.entrance.limits import EntranceLimits
from proconsul.runtime.wakeup import Signal
from proconsul.util.lru import store_newest

CHUNK_BYTES = 2048
"""It holds a key exchange, or a hundred empty packets. Either takes a few milliseconds."""
KNOWN_SOURCES_MAX = 4096
_IPV6_PREFIX_BITS = 64

type ProtocolFactory = Callable[[Callable[[], None]], asyncio.Protocol]
"""Returns the SSH connection. It calls the given function once its client has authenticated."""


def source_of(host: str) -> str:
    """Returns the IPv4 address, or the /64 of an IPv6 address, since one subscriber has all of it."""
    if ":" not in host:
        return host
    return str(ipaddress.IPv6Network((host.partition("%")[0], _IPV6_PREFIX_BITS), strict=False))


class Lobby:
    """All unfinished handshakes of the entrance."""

    def __init__(self, limits: EntranceLimits, create_connection: ProtocolFactory) -> None:
        self.limits = limits
        self.create_connection = create_connection
        self._known: dict[str, None] = {}
        """The sources from which somebody has authenticated, the latest last."""
        self._places = FairCapacity[str, Newcomer](limits.handshakes, self._known.__contains__)
        self._turns: dict[str, dict[Newcomer, None]] = {}
        """The newcomers that have work, by source. Both levels are queues."""
        self._has_work = Signal()

    def __len__(self) -> int:
        return len(self._places)

    def enter(self, newcomer: Newcomer) -> None:
        """Gives a new connection a place, or closes it if its source has too many."""
        if self._places.count(newcomer.source) >= self.limits.handshakes_per_source:
            newcomer.abort()
            return
        self.request_turn(newcomer)
        if displaced := self._places.add(newcomer.source, newcomer):
            displaced.abort()

    def leave(self, newcomer: Newcomer) -> None:
        """Frees the place of a connection, if it has one."""
        self._places.discard(newcomer.source, newcomer)
        if (queue := self._turns.get(newcomer.source)) is not None:
            queue.pop(newcomer, None)
            if not queue:
                del self._turns[newcomer.source]

    def close(self) -> None:
        """Closes all connections."""
        for newcomer in list(self._places):
            newcomer.abort()

    def remember(self, source: str) -> None:
        """Favours a source from now on, so that a flood from many other sources does not displace it."""
        store_newest(self._known, source, None, KNOWN_SOURCES_MAX)

    def request_turn(self, newcomer: Newcomer) -> None:
        """Queues one call of `newcomer.step`."""
        self._turns.setdefault(newcomer.source, {})[newcomer] = None
        self._has_work.fire()

    async def run(self) -> None:
        """Gives the turns until it is cancelled."""
        while True:
            while not self._turns:
                await self._has_work.wait(None)
            source = next(iter(self._turns))
            queue = self._turns.pop(source)
            newcomer = next(iter(queue))
            del queue[newcomer]
            if queue:
                self._turns[source] = queue
            newcomer.step()
            await asyncio.sleep(0)


class Newcomer(asyncio.Protocol):
    """One accepted socket. After authentication, it only passes the events on."""

    _transport: asyncio.Transport

    def __init__(self, lobby: Lobby) -> None:
        self._lobby = lobby
        self.source = ""
        self._connection: asyncio.Protocol | None = None
        """None until the first turn, because a flood's connections often get none."""
        self._input = bytearray()
        self._bytes_left = lobby.limits.handshake_bytes
        self._is_admitted = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if peer := transport.get_extra_info("peername"):
            self.source = source_of(peer[0])
            self._lobby.enter(self)
        else:  # It was reset already.
            self.abort()

    @override
    def data_received(self, data: bytes) -> None:
        if self._is_admitted and self._connection:
            self._connection.data_received(data)
            return
        self._bytes_left -= len(data)
        if self._bytes_left < 0:
            self.abort()
            return
        self._input += data
        self._lobby.request_turn(self)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._lobby.leave(self)
        connection, self._connection = self._connection, None
        if connection:
            connection.connection_lost(exc)

    @override
    def pause_writing(self) -> None:
        if self._connection:
            self._connection.pause_writing()

    @override
    def resume_writing(self) -> None:
        if self._connection:
            self._connection.resume_writing()

    def step(self) -> None:
        """Starts the SSH connection, or passes the next chunk of input to it."""
        if self._transport.is_closing():
            return
        if self._connection is None:
            self._connection = self._lobby.create_connection(self._admit)
            self._connection.connection_made(self._transport)
        else:
            chunk = bytes(self._input[:CHUNK_BYTES])
            del self._input[:CHUNK_BYTES]
            self._connection.data_received(chunk)
        if self._input:
            self._lobby.request_turn(self)

    def abort(self) -> None:
        """Closes the socket."""
        self._lobby.leave(self)
        self._transport.abort()

    def _admit(self) -> None:
        self._lobby.leave(self)
        self._lobby.remember(self.source)
        # The SSH connection is in the middle of a packet now.
        asyncio.get_running_loop().call_soon(self._pass_rest)

    def _pass_rest(self) -> None:
        self._lobby.leave(self)
        self._is_admitted = True
        rest, self._input = bytes(self._input), bytearray()
        if rest and self._connection:
            self._connection.data_received(rest)
