"""Keeps refused peers off the server port, and ends the connections that they already have."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from proconsul.net.stream import PeerCheck, PeerInfo, PushStream, admit_all
from proconsul.util.address import host_port
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.rpc")


class AdmittedPeers:
    """Use it on the event loop of the port."""

    def __init__(self) -> None:
        self._check: PeerCheck = admit_all
        self._open: dict[asyncio.Timeout, PeerInfo] = {}
        self._logged = LogDeduplicator()

    def refuse(self, check: PeerCheck) -> None:
        """Replaces the rule, and applies it to the open connections."""
        self._check = check
        for limit, peer in self._open.items():
            if not limit.expired() and check(peer):
                limit.reschedule(0)

    async def serve(self, stream: PushStream, handle: Callable[[], Awaitable[None]]) -> None:
        """Runs `handle`, unless or until the peer is refused. The caller closes the stream."""
        if refusal := self._check(stream.peer):
            if self._logged.should_log(refusal.reason, asyncio.get_running_loop().time()):
                log.warning("refusing %s from=%s", refusal, host_port(stream.peer.address))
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
