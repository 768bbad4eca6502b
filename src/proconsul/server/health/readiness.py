"""Which reads a server can answer from its own state.

After a start, a server applies its log step by step. Until it is done, its state has gaps.
"""

import asyncio
from collections.abc import Callable

from proconsul.domain.errors import NotReadyForConsistentReadsError
from proconsul.raft.core.types import NotLeader
from proconsul.raft.node import RaftNode
from proconsul.runtime.wakeup import Signal
from proconsul.server.health.stall import StallMonitor

VERIFY_S = 10.0


class Readiness:
    """How complete the state of a server is. `leader.ServerLeadership` keeps this up to date."""

    def __init__(self, raft: RaftNode, on_whole: Callable[[], None]) -> None:
        """`on_whole()` is called when `is_whole` becomes true."""
        self._raft = raft
        self._on_whole = on_whole
        self.stall = StallMonitor(raft)
        self.is_whole = False
        """True if this server leads and has applied all earlier writes."""
        self.is_established = False
        """True if this server leads and runs all leader routines. `consistent` reads need that."""
        self.is_empty = False
        """True if this server leads a primary that has lost its state. It then serves only a restore."""
        self.established = Signal()
        """Fires when `is_established` changes."""
        self._heard_from_leader = False
        self._to_catch_up: int | None = 0
        """The last entry that was committed when we first heard from a leader; None once it is applied."""

    def leader_appeared(self) -> None:
        """Notes that there is a leader, be it this server or another one."""
        self._heard_from_leader = True

    def became_whole(self) -> None:
        """Notes that this leader has applied all earlier writes."""
        self.is_whole = True
        self._to_catch_up = None
        self._on_whole()

    def lead_no_more(self) -> None:
        """Notes that this server does not lead any more."""
        self.is_whole = self.is_empty = False
        self.establish(established=False)

    def establish(self, *, established: bool) -> None:
        """Allows `consistent` reads, or holds them back."""
        self.is_established = established
        self.established.fire()

    def has_caught_up(self) -> bool:
        """Returns True if this state has reached a leader's and follows it. Stale reads need that."""
        if self.stall.is_behind:
            return False
        if self._to_catch_up is None:
            return not self._raft.is_rebuilding
        if not self._heard_from_leader or self._raft.is_leader:
            return False
        self._to_catch_up = self._to_catch_up or self._raft.leader_commit
        if 0 < self._to_catch_up <= self._raft.applied_index:
            self._to_catch_up = None
        return self._to_catch_up is None and not self._raft.is_rebuilding

    async def consistent_read(self, hold_s: float) -> None:
        """Returns once it is proved that this server leads and has applied all earlier writes.

        Raises `NotLeader`, or `NotReadyForConsistentReadsError` after `hold_s` seconds.
        """
        loop = asyncio.get_running_loop()
        await self._raft.verify_leader(loop.time() + VERIFY_S)
        deadline = loop.time() + hold_s
        while not self.is_established:
            if not self._raft.is_leader:
                raise NotLeader(self._raft.leader)
            if not await self.established.wait(deadline - loop.time()):
                raise NotReadyForConsistentReadsError
