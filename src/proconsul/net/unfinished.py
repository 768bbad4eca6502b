"""Limits the memory that unfinished messages take on all connections of the server port together."""

from __future__ import annotations

import logging
from typing import Protocol

from proconsul.net.http.limits import Held
from proconsul.net.stream import PeerInfo
from proconsul.util.address import host_port

log = logging.getLogger("proconsul.rpc")

UNFINISHED_BYTES_MAX = 256 << 20


class Holder(Protocol):
    """A connection that keeps unfinished messages in memory."""

    @property
    def peer(self) -> PeerInfo: ...

    def abort(self) -> None:
        """Closes the connection and frees its memory."""
        ...


class Unfinished:
    """The bytes of unfinished messages that all connections keep.

    Every connection has its own limit, but a client can open many connections. If they exceed the common
    limit, the connection with the most bytes is closed, since it is probably the attacker. Each event loop
    needs its own instance.
    """

    def __init__(self, bytes_max: int = UNFINISHED_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._held: Held[Holder] = Held()

    @property
    def total(self) -> int:
        """The bytes of all holders together."""
        return self._held.total

    def hold(self, holder: Holder, size: int) -> None:
        """Sets how many bytes `holder` keeps now. May abort it, or another holder."""
        held = self._held
        held.set(holder, size)
        while (total := held.total) > self._bytes_max:
            largest = held.largest()
            held.set(largest, 0)
            log.error(
                "closing the RPC connection that holds most of %d bytes of unfinished messages: "
                "from=%s bytes=%d",
                total, host_port(largest.peer.address), total - held.total,
            )  # fmt: skip
            largest.abort()
