"""Keeps the agents of removed datacenters off the server port, by the names in their certificates."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable

from proconsul.net.stream import PeerInfo, PushStream
from proconsul.util.address import host_port
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.rpc")

_SPIFFE_ID = re.compile(r"spiffe://[^/]+/(?:agent/client|ns/[^/]+)/dc/([^/]+)/.+")


def datacenters_of(peer: PeerInfo, domain: str) -> set[str]:
    """Returns the datacenters to which a certificate may belong. The most specific kind of name decides.

    A server's certificate may have `server.<dc>.<domain>` for further datacenters, such as the primary.
    """
    suffix = rf"\.([^.]+)\.{re.escape(domain.rstrip('.').lower())}"
    for pattern, names in (
        (_SPIFFE_ID, peer.uris),
        (re.compile(rf".+\.server{suffix}"), peer.dns_names),
        (re.compile(rf"(?:server|client|cli){suffix}"), peer.dns_names),
    ):
        if found := {match[1] for name in names if (match := pattern.fullmatch(name.lower()))}:
            return found
    return set()


class RemovedPeers:
    """Use it on the event loop of the port."""

    def __init__(self, domain: str) -> None:
        self._domain = domain
        self._removed = frozenset[str]()
        self._open: dict[asyncio.Timeout, PeerInfo] = {}
        self._refusals = LogDeduplicator()

    def refuse(self, datacenters: frozenset[str]) -> None:
        """Replaces the removed datacenters, and ends their open connections."""
        self._removed = datacenters
        for limit, peer in self._open.items():
            if not limit.expired() and self._removed_name(peer):
                limit.reschedule(0)

    async def serve(self, stream: PushStream, handle: Callable[[], Awaitable[None]]) -> None:
        """Runs `handle`, unless or until the peer's datacenter is removed. The caller closes the stream."""
        if name := self._removed_name(stream.peer):
            if self._refusals.should_log(name, asyncio.get_running_loop().time()):
                log.warning(
                    "refusing a datacenter that was removed, stop its agents: datacenter=%s from=%s",
                    name, host_port(stream.peer.address),
                )  # fmt: skip
            return
        limit = asyncio.timeout(None)
        self._open[limit] = stream.peer
        try:
            async with limit:
                await handle()
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            del self._open[limit]

    def _removed_name(self, peer: PeerInfo) -> str:
        names = datacenters_of(peer, self._domain) if self._removed else set()
        return min(names) if names and names <= self._removed else ""
