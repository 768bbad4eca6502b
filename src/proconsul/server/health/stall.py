"""Notices that this server's log or state does not advance, whatever the cause is.

A stalled server is unhealthy. If the leader has gone on without it, it also stops using its own state, and
forwards reads and the lookup of tokens. A server that merely has no leader is not stalled: stale reads have
to work while the quorum is lost.
"""

import logging
from collections.abc import Callable

from proconsul.raft.errors import Halted
from proconsul.raft.node import RaftNode
from proconsul.runtime.polling import next_poll
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.server")

CHECK_S = 1.0
STALL_S = 3.0
DISK_FULL = "its disk is full"
QUARANTINED = "its state differs from that of the majority"


class _Index:
    """An index that has to move while it is below the end of the log."""

    def __init__(self) -> None:
        self._value = 0
        self._checks = 0

    def is_stuck(self, value: int, end: int) -> bool:
        self._checks = self._checks + 1 if self._value == value < end else 0
        self._value = value
        return self._checks * CHECK_S > STALL_S


class StallMonitor:
    """`run` keeps the attributes current."""

    def __init__(self, raft: RaftNode) -> None:
        self._raft = raft
        self.reason = ""
        """Why the server is stalled; empty if it is not."""
        self.duration_s = 0.0
        self.is_quarantined = False
        """True while the state is known to be wrong. That has the same effects as being behind."""
        self._late_checks = 0
        self._durable = _Index()
        self._applied = _Index()

    @property
    def is_behind(self) -> bool:
        """True if the leader has a newer state. It takes two checks, since this loop may have been busy."""
        return (self._late_checks > 1 or self.is_quarantined) and not self._raft.is_leader

    @property
    def stops_writes(self) -> bool:
        """True if the state is the datacenter's newest, but cannot take changes, such as the primary's."""
        return bool(self.reason) and not self.is_behind

    async def run(self, on_change: Callable[[], None]) -> None:
        """Calls `on_change` after each change of `reason` or `is_behind`, until Raft stops."""
        reported = "", False
        while True:
            await next_poll(CHECK_S)
            try:
                fault = self._check()
            except Halted:
                return
            self.reason = fault.reason if fault else ""
            self.duration_s = self.duration_s + CHECK_S if self.reason else 0.0
            if reported == (self.reason, self.is_behind):
                continue
            if not self.reason:
                log.info("this server is not stalled any more")
            elif self.reason != reported[0]:
                log.warning("this server is stalled: %s", self.reason)
            reported = self.reason, self.is_behind
            on_change()

    def _check(self) -> Refusal | None:
        raft = self._raft
        end = self._raft.last_index
        self._late_checks = self._late_checks + 1 if raft.behind_s > STALL_S else 0
        faults = {
            QUARANTINED: self.is_quarantined,
            DISK_FULL: raft.is_disk_full,
            "its disk completes no writes": self._durable.is_stuck(raft.durable_index, end),
            "it does not keep up with the leader's log": self.is_behind,
            "it leads, but its writes are not committed and applied": self._applied.is_stuck(
                raft.applied_index, end if raft.is_leader else 0
            ),
        }
        return next((Refusal(reason) for reason, applies in faults.items() if applies), None)
