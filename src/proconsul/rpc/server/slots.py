"""Decides which connection leaves the server port when a limit is reached (docs/design/tunnels.md).

All other datacenters and all strangers share the address of a gateway. Refusing new connections would let
idle ones keep everybody out, so the oldest connection that has proved nothing is evicted instead.

A connection is evictable until it has shown an admitted certificate, or the type byte of a protocol that
needs none. An enrolment is exempt only while its call runs. At the limit of an address, its oldest evictable
connection is closed. At 4,096 in all, the address that has the most loses one. So a flood has to open 2,000
connections during an honest handshake to end it. A limit for each visitor's address would punish sites that
share one.

The other defences of the port are:

- The newest ClientHello of a host is computed first. Otherwise a backlog would use up the time of every later
  handshake.
- A stranger behind a gateway gets a reset, and no FIN, unless it closes first. Envoy would keep a half-closed
  connection for an hour.
- Envoy's limits are only a backstop, because it cannot evict: 6,144 connections for each server, and 16,384
  for the name of any server.

Enrolments have no common rate, since anybody could use it up. Envoy has no lower limit for them either: its
filter chain would match an ALPN name, which a client could offer to bypass the chain that refuses Raft.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from proconsul.net.buffer import StreamError
from proconsul.net.tcp import TcpStream
from proconsul.rpc.limits import ConnectionLimiter

EVICTABLE_MAX = 4096
"""The limit for all addresses together. It leaves three quarters of the port to established connections."""


@dataclass(eq=False, slots=True)
class PortConnection:
    """An accepted connection."""

    tcp: TcpStream
    eviction: asyncio.Timeout
    """Its expiry cancels the handler."""
    key: str
    """The name under which it counts: first its address, and later perhaps its certificate."""
    has_slot: bool = False


class PortSlots:
    """Counts connections in a `ConnectionLimiter`. Use it on the event loop of the port."""

    def __init__(self, limiter: ConnectionLimiter) -> None:
        self._limiter = limiter
        self._evictable: dict[str, OrderedDict[PortConnection, None]] = {}
        """By address, the oldest first. No queue is empty."""
        self._evictable_count = 0

    def admit(self, connection: PortConnection) -> bool:
        """Counts a new connection as evictable. Returns False if its address has only established ones."""
        while not self._limiter.acquire(connection.key):
            if connection.key not in self._evictable:
                return False
            self._evict_oldest(self._evictable[connection.key])
        if self._evictable_count >= EVICTABLE_MAX:
            self._evict_oldest(max(self._evictable.values(), key=len))
        connection.has_slot = True
        self._enqueue(connection)
        return True

    def establish(self, connection: PortConnection, key: str = "") -> bool:
        """Exempts a connection from eviction, and counts it under `key` if one is given.

        Returns False, and changes nothing, if `key` has no free slot. Raises `StreamError` after an eviction.
        """
        if not connection.has_slot:
            raise StreamError("the connection was evicted")
        if key and not self._limiter.acquire(key):
            return False
        self._dequeue(connection)
        if key:
            self._limiter.release(connection.key)
            connection.key = key
        return True

    @contextmanager
    def protected(self, connection: PortConnection) -> Iterator[None]:
        """Exempts a connection for one call. Afterwards, it is the newest evictable one."""
        self.establish(connection)
        try:
            yield
        finally:
            self._enqueue(connection)

    def release(self, connection: PortConnection) -> None:
        """Frees the slot, if the connection has one."""
        if connection.has_slot:
            connection.has_slot = False
            self._dequeue(connection)
            self._limiter.release(connection.key)

    def _evict_oldest(self, queue: OrderedDict[PortConnection, None]) -> None:
        oldest = next(iter(queue))
        self.release(oldest)
        oldest.eviction.reschedule(0)

    def _enqueue(self, connection: PortConnection) -> None:
        self._evictable.setdefault(connection.key, OrderedDict())[connection] = None
        self._evictable_count += 1

    def _dequeue(self, connection: PortConnection) -> None:
        queue = self._evictable.get(connection.key)
        if queue and connection in queue:
            del queue[connection]
            self._evictable_count -= 1
            if not queue:
                del self._evictable[connection.key]
