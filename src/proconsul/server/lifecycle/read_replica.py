"""A read replica announces in gossip whether clients should read from it (docs/design/reads.md).

Clients therefore need no probes. Autopilot decides about votes, and `cluster.router` chooses a replica.

A replica sets the tag `reads=1` ten seconds after it has caught up, and `reads=0` while it lags or is cut off
from the leader. A voter that returns as a replica keeps voting until the leader has demoted it, and the last
voter keeps leading until another server votes. So `operator raft recover` also works on a replica. No commit
waits for a replica, so it may then lack the last acknowledged writes.

The tag is `reads`. A replica withdraws its offer when it stalls or loses its leader, unless a majority of the
voters responds and has no leader either. A client could not tell by itself, because a blocking query at a
server that is cut off stays silent. A client ranks the offering replicas at random, and avoids one after a
failed read until its next shuffle. When an offer ends, it closes the connection and repeats its blocking
queries.

Only Raft's configuration gives a vote. A replica never bootstraps, and autopilot does not promote it. If it
has a vote from its past, it uses that until the leader can safely demote it, and hands over first if it
leads. Otherwise, restarting two of three voters as replicas would lose the quorum for good. A demotion takes
the server's own description over TLS, so gossip cannot cause one. Consul's community edition promotes every
healthy server, so a replica reports the term 0 unless one of our servers leads. The membership record lists a
replica as a server, with the same trust.
"""

import asyncio
import logging

from proconsul.cluster.server_meta import READS_TAG, ServerMeta
from proconsul.gossip.pool import GossipPool
from proconsul.raft.core.membership import quorum, voters
from proconsul.raft.node import RaftNode
from proconsul.server.health.readiness import Readiness
from proconsul.server.standing.poll import ServerPoll

log = logging.getLogger("proconsul.server")

CHECK_S = 1.0
CHECKS_TO_OFFER = 10
"""A replica has to pass this many checks in a row, so that a flapping one does not move all clients."""
CHECKS_TO_WITHDRAW = 2


def is_offering(server: ServerMeta, lan: GossipPool) -> bool:
    """Returns True if a verified server still offers reads. Once it is cut off, only gossip can deny that."""
    member = lan.member(server.name) if server.offers_reads else None
    return member is not None and member.tags.get(READS_TAG) == "1"


class ReadOffer:
    """Keeps the tag `READS_TAG` of this server current."""

    def __init__(
        self, raft: RaftNode, readiness: Readiness, poll: ServerPoll, lan: GossipPool
    ) -> None:
        self._raft = raft
        self._readiness = readiness
        self._poll = poll
        self._lan = lan
        self._is_offered = False

    async def run(self) -> None:
        """Checks this server until it is cancelled. Raises `SerfError` and `Halted`."""
        streak = 0
        while True:
            await asyncio.sleep(CHECK_S)
            is_current = await self._is_current()
            streak = 0 if is_current == self._is_offered else streak + 1
            if streak < (CHECKS_TO_OFFER if is_current else CHECKS_TO_WITHDRAW):
                continue
            await self._lan.update_tags({READS_TAG: str(int(is_current))})
            self._is_offered = is_current
            streak = 0
            if is_current:
                log.info("this read replica is current, and takes the reads of clients")
            else:
                log.warning("this read replica does not follow the leader, so clients avoid it")

    async def _is_current(self) -> bool:
        if not self._readiness.has_caught_up():
            return False
        if self._raft.leader is not None and not self._readiness.stall.reason:
            return True
        return self._is_offered and await self._voters_lack_leader()

    async def _voters_lack_leader(self) -> bool:
        """During an election, the voters have no newer state, and more load would only delay them."""
        configuration, _ = self._raft.configuration()
        addresses = [peer.address for peer in voters(configuration)]
        reports = await self._poll.query_all(addresses)
        leaderless = {row.address for row in reports if not row.leader}
        return len(leaderless.intersection(addresses)) >= quorum(configuration)
