"""Keeps refused peers off the server port, and ends the connections that they already have."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from proconsul.net.stream import PeerCheck, PeerInfo, PushStream, admit_all
from proconsul.rpc.dialer import Purpose
from proconsul.util.address import host_port
from proconsul.util.refusal import Refusal
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.rpc")

type BranchOf = Callable[[PeerInfo], str]
"""Returns the other datacenter to which a peer belongs if that is a branch, or else ""."""

BRANCH_PURPOSES = (Purpose.RPC_SINGLE, Purpose.RPC_MULTI, Purpose.MEMBERSHIP)
"""The protocols that a branch may use (docs/design/branches.md). It needs no method of gRPC."""


class AdmittedPeers:
    """Use it on the event loop of the port."""

    def __init__(self) -> None:
        self._check: PeerCheck = admit_all
        self.branch_of: BranchOf = lambda _peer: ""
        self._open: dict[asyncio.Timeout, tuple[PeerInfo, str]] = {}
        """The peer of each connection, and the branch to which it belonged when it connected."""
        self._logged = LogDeduplicator()

    def refuse(self, check: PeerCheck, branch_of: BranchOf, *, is_stricter: bool = True) -> None:
        """Replaces the rules. If they may be stricter, it disconnects the refused and the newly confined."""
        self.branch_of = branch_of
        self._check = check
        for limit, (peer, branch) in self._open.items() if is_stricter else ():
            if not limit.expired() and (check(peer) or branch_of(peer) != branch):
                limit.reschedule(0)

    def limiter_key(self, peer: PeerInfo) -> str:
        """Returns the name under which a peer's connections count, instead of the gateway's address.

        A branch issues any number of certificates, so they count together. A refused certificate may claim to
        be another branch's, and gets no name.
        """
        if self._check(peer):
            return ""
        branch = self.branch_of(peer)
        return f"branch {branch}" if branch else f"certificate {peer.certificate_id}"

    async def serve(
        self, stream: PushStream, purpose: Purpose, handle: Callable[[], Awaitable[None]]
    ) -> None:
        """Runs `handle`, unless or until the peer is refused. The caller closes the stream."""
        branch = self.branch_of(stream.peer)
        refusal = self._check(stream.peer)
        if branch and purpose not in BRANCH_PURPOSES:
            refusal = Refusal(f"{purpose.alpn} to a branch: datacenter={branch}")
        if refusal:
            if self._logged.should_log(refusal.reason, asyncio.get_running_loop().time()):
                log.warning("refusing %s from=%s", refusal, host_port(stream.peer.address))
            return
        limit = asyncio.timeout(None)
        self._open[limit] = stream.peer, branch
        try:
            async with limit:
                await handle()
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            del self._open[limit]
