"""Takes this server out of service when a quorum has another state than it has (docs/design/consensus.md).

The server stops serving and voting, writes its memory to a snapshot, and sets its data aside. If that happens
again while the report of the last time is still there, it stays quarantined instead: it forwards reads and
does not vote. Any restart then sets its data aside.

The report is a file outside of Raft's directory, and the alert lasts until an operator deletes it.
"""

import asyncio
import logging

from proconsul.domain.operator.incidents import RUNBOOK, Incident
from proconsul.raft.node import RaftNode
from proconsul.server.context import ServerContext
from proconsul.server.lifecycle import departure
from proconsul.server.standing.keeper import Standing

log = logging.getLogger("proconsul.server")

LINGER_S = 6.0
"""The time for the others to fetch our digests, so that they report the difference while we are down."""


class Quarantine:
    """Any restart during a quarantine keeps the data for inspection, and fetches the state anew."""

    def __init__(self, context: ServerContext, raft: RaftNode, standing: Standing) -> None:
        self._context = context
        self._raft = raft
        self._standing = standing

    async def enter(self, reason: str) -> None:
        """Stops serving and voting. Sets the data aside, unless the last incident is unacknowledged."""
        self._raft.is_quarantined = True
        self._context.stall.is_quarantined = True
        await self._mark(reason)
        is_first = await self._context.integrity.record(Incident.STATE_DIFFERED, reason)
        await departure.hand_over(self._raft)
        if not is_first:
            log.error("this server neither serves nor votes until it is repaired. See %s", RUNBOOK)
            return
        try:
            await self._raft.snapshot()  # the difference may be only in memory
        except Exception:  # a damaged row can make any encoder fail
            log.exception("failed to save the differing state")
        await asyncio.sleep(LINGER_S)
        self._standing.set_aside(reason)

    def lift(self) -> None:
        """Resumes serving and voting, because the state equals that of a quorum."""
        if self._raft.is_quarantined:
            _ = self._context.spawn("quarantine", self._mark(""))
        self._raft.is_quarantined = False
        self._context.stall.is_quarantined = False

    async def _mark(self, reason: str) -> None:
        try:
            await self._standing.mark(reason)
        except OSError as error:
            log.error("cannot record the quarantine for the next start: %s", error)
