"""Decides when the leader takes a snapshot, and replicates the outcome to the other servers."""

import asyncio
import logging
import os
from contextlib import suppress
from copy import replace

from msgspec import Struct

from proconsul.domain.diagnosis.causes import snapshots as causes
from proconsul.domain.errors import DomainError
from proconsul.domain.operator.scheduled_snapshots import (
    PROTECTION_RECORD,
    S3_SCHEME,
    SCHEDULE_RECORD,
    SavedSnapshot,
    SnapshotProtection,
    SnapshotsReport,
)
from proconsul.domain.system_metadata import Record
from proconsul.raft.node import RaftNode
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.polling import poll_delay_s
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext
from proconsul.server.operator.snapshots import Snapshots
from proconsul.server.scheduled_snapshots.job import JobResult, SnapshotJob, run_job
from proconsul.server.scheduled_snapshots.roots import SAVED_ROOTS, SavedRoots
from proconsul.server.subsystem import Subsystem
from proconsul.settings.snapshots import SnapshotSchedule
from proconsul.util.clock import rfc3339
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server.snapshot")

CHECK_S = 5.0
"""How often the leader looks at the wall clock, which may jump."""
RETRY_S_MIN = 10.0
RETRY_S_MAX = 300.0
CATCH_UP_S = 300.0
"""The time in which a new leader takes the snapshot that fell due while its datacenter was switched off."""
CLOCK_SKEW_S = 60.0
UNCHANGED_S_MAX = 86400.0
"""An unchanged state is saved this often, since its last file may get lost or damaged."""


class ScheduleState(Struct, frozen=True):
    """The replicated state of the schedule."""

    series: str = ""
    servers: frozenset[str] = frozenset()
    """The IDs in Raft. If none is there now, the row came with a snapshot of another cluster."""
    taken_s: float = 0.0
    """The latest Unix time at which `last` was known to have the present state, or 0."""
    last: SavedSnapshot | None = None
    is_restored: bool = False
    """True if the state was replaced after `last`."""
    failures: int = 0
    """Consecutive attempts that failed, even if only in retention."""
    reason: str = ""
    remedy: str = ""

    def due_in_s(
        self, schedule: SnapshotSchedule, now_s: float, encrypted_to: tuple[str, ...] = ()
    ) -> float:
        """Returns the time from `now_s` (Unix time) until the next snapshot, which is 0 if it is due.

        `encrypted_to` has the public keys of `last`.
        """
        has_moved = not self.last or self.last.location.rpartition("/")[0] != schedule.location
        has_new_keys = encrypted_to != schedule.encrypt_to
        if has_moved or has_new_keys or self.is_restored or self.taken_s > now_s + CLOCK_SKEW_S:
            return 0.0
        return max(self.taken_s + schedule.interval_s - now_s, 0.0)


class _OwnSnapshot(Struct, frozen=True):
    """The last snapshot that this process has taken, and what it was made from."""

    saved: SavedSnapshot
    schedule: SnapshotSchedule
    data_changes: int
    taken_s: float


async def _is_lost(saved: SavedSnapshot) -> bool:
    """Returns True if a file is missing, or its disk does not respond. S3 is not asked."""
    if saved.location.startswith(S3_SCHEME):
        return False
    try:
        async with asyncio.timeout(CHECK_S):
            return not await asyncio.to_thread(os.path.exists, saved.location)
    except TimeoutError:
        return True


SCHEDULE_STATE = Record(SCHEDULE_RECORD, ScheduleState, is_portable=True)
"""It is portable, because backups matter most during a migration from Consul."""
PROTECTION = Record(PROTECTION_RECORD, SnapshotProtection, is_portable=True)
"""It is separate, because a new field of `SCHEDULE_STATE` could not be written beside Consul."""


class ScheduledSnapshots:
    """The leader routine, and what every server reports about it."""

    def __init__(self, context: ServerContext, raft: RaftNode, snapshots: Snapshots) -> None:
        self._context = context
        self._raft = raft
        self._snapshots = snapshots
        self._schedule = context.config.snapshot_agent
        self._changed = Signal()

        # The leader's copy, valid in this Raft term. It outlasts restores and failed writes.
        self._state = ScheduleState()
        self._protection = SnapshotProtection()
        self._roots = SavedRoots()
        self._term = ""

        self._own: _OwnSnapshot | None = None
        self._versioned = ""
        """The location in which a deletion by this process has freed no space."""
        self._restores = 0
        self._retry_at = 0.0
        """On the event loop's clock."""
        self._leading_since = 0.0
        """On the same clock."""

    def subsystem(self) -> Subsystem:
        """Returns the leader routine."""
        return Subsystem([], leader_routines={"scheduled-snapshots": self._lead})

    def reconfigure(self, schedule: SnapshotSchedule) -> None:
        """Applies the settings of a reload, and retries a failed snapshot without delay."""
        if self._schedule.enabled and not schedule.enabled:
            self._set_gauges(0, 0, 0)
        self._schedule = schedule
        self._retry_at = 0.0
        self._changed.fire()

    def measure(self) -> None:
        """Sets the gauges. Without a good snapshot, the age counts from 1970 and exceeds any threshold."""
        if self._schedule.enabled:
            state = self._current()
            self._set_gauges(self._age_s(state), self._schedule.interval_s, state.failures)

    def _set_gauges(self, age_s: float, interval_s: float, failures: int) -> None:
        self._context.metrics.gauge("consul.snapshot.scheduled.age", age_s)
        self._context.metrics.gauge("consul.snapshot.scheduled.interval", interval_s)
        self._context.metrics.gauge("consul.snapshot.scheduled.failures", failures)

    def report(self) -> SnapshotsReport | None:
        """Returns None if this server has no schedule."""
        if not self._schedule.enabled:
            return None
        schedule = self._schedule
        state = self._current()
        return SnapshotsReport(
            location=schedule.location,
            interval_seconds=round(schedule.interval_s),
            retain=schedule.retain,
            last=state.last,
            age_seconds=self._age_s(state) if state.last else None,
            failures=state.failures,
            reason=state.reason,
            remedy=state.remedy,
            encrypt_to=schedule.encrypt_to,
            last_protection=self._current_protection(),
            keeps_versions=self._versioned == schedule.location,
        )

    def is_catching_up(self) -> bool:
        """Returns True if this leader is too new to be blamed for the age of the last snapshot."""
        is_new = asyncio.get_running_loop().time() - self._leading_since < CATCH_UP_S
        return is_new or self._term != self._raft.stats()["term"]

    def _now_s(self) -> float:
        return self._context.unix_ns() / 1e9

    def _age_s(self, state: ScheduleState) -> int:
        return max(int(self._now_s() - state.taken_s), 0)

    def _servers(self) -> frozenset[str]:
        return frozenset(peer.id for peer in self._raft.configuration()[0].servers)

    def _current(self) -> ScheduleState:
        return self._state if self._term == self._raft.stats()["term"] else self._stored()

    def _stored(self) -> ScheduleState:
        with suppress(DomainError):
            state = self._context.store.metadata.get(SCHEDULE_STATE).value
            if state and state.servers & self._servers():
                return state
        return ScheduleState()

    def _current_protection(self) -> SnapshotProtection:
        if self._term == self._raft.stats()["term"]:
            return self._protection
        return self._stored_protection(self._stored().last)

    def _stored_protection(self, last: SavedSnapshot | None) -> SnapshotProtection:
        """Ignores a row about another snapshot, which a restore or a later plain snapshot leaves."""
        with suppress(DomainError):
            protection = self._context.store.metadata.get(PROTECTION).value
            if protection and last and protection.location == last.location:
                return protection
        return SnapshotProtection()

    async def _lead(self) -> None:
        """Runs the schedule. A restore starts all leader routines again, in the same term."""
        self._state = self._current()
        self._protection = self._current_protection()
        self._roots = SavedRoots.stored(self._context.store)
        self._term = self._raft.stats()["term"]
        if self._restores != self._context.restores:
            self._restores = self._context.restores
            self._state = replace(self._state, is_restored=True)
        self._retry_at = 0.0
        clock = asyncio.get_running_loop().time
        self._leading_since = clock()
        while True:
            if not self._schedule.enabled:
                await self._changed.wait(self._schedule.interval_s)
                continue
            await self._replicate()
            schedule = self._schedule
            due_in_s = self._state.due_in_s(schedule, self._now_s(), self._protection.encrypted_to)
            if has_rotated := self._roots.were_replaced(SavedRoots.in_use(self._context.store)):
                due_in_s = 0.0
            wait_s = max(due_in_s, self._retry_at - clock())
            if wait_s > 0 or not schedule.enabled:
                await self._changed.wait(min(wait_s, poll_delay_s(CHECK_S)))
            elif not has_rotated and await self._is_last_current(schedule):
                self._state = replace(self._state, taken_s=self._now_s())
            elif not (result := await self._attempt(schedule)).file and schedule is self._schedule:
                self._retry_at = clock() + self._pause_s(schedule, result)

    def _pause_s(self, schedule: SnapshotSchedule, failed: JobResult) -> float:
        if failed.is_unverified:  # Each retry would add a snapshot, and none is deleted.
            return schedule.interval_s
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX, jitter=0, failures=self._state.failures - 1)
        return min(backoff.delay_s(), schedule.interval_s)

    async def _is_last_current(self, schedule: SnapshotSchedule) -> bool:
        """Returns True if another snapshot would add nothing.

        That needs a snapshot of this process with the same settings, which is less than a day old and still
        there, and no change since then. After a restart, an election or a failure, the next one is taken.
        """
        own = self._own
        state = self._state
        if own is None or own.saved != state.last or state.failures or state.is_restored:
            return False
        if self._protection.encrypted_to != schedule.encrypt_to or await _is_lost(own.saved):
            return False
        is_recent = 0 <= self._now_s() - own.taken_s < UNCHANGED_S_MAX
        is_unchanged = own.data_changes == self._context.store.data_changes
        return is_recent and is_unchanged and own.schedule == schedule

    async def _replicate(self) -> None:
        series = self._state.series or self._context.rng.randbytes(4).hex()
        self._state = replace(self._state, series=series, servers=self._servers())
        store = self._context.store
        self._roots = self._roots.completed(SavedRoots.in_use(store))
        has_new_roots = self._roots != SavedRoots.stored(store)
        if self._state == self._stored() and not has_new_roots:
            return
        self.measure()
        try:
            if self._protection != self._stored_protection(self._state.last):
                await self._context.put_record(PROTECTION, self._protection)
            await self._context.put_record(SCHEDULE_STATE, self._state)
            if has_new_roots:
                await self._context.put_record(SAVED_ROOTS, self._roots)
        except (ProconsulError, TimeoutError) as error:
            log.warning("failed to replicate the state of scheduled snapshots: %s", error)

    async def _attempt(self, schedule: SnapshotSchedule) -> JobResult:
        """Takes a snapshot, and records the outcome."""
        taken_s = self._now_s()
        data_changes = self._context.store.data_changes
        node = self._context.config.identity.node_name
        roots = SavedRoots.in_use(self._context.store)
        index, result = await self._take(schedule, taken_s)
        state = replace(self._state, failures=0, reason="", remedy="")
        if result.file:
            location = f"{schedule.location}/{result.file}"
            last = SavedSnapshot(
                location=location,
                node=node,
                time=rfc3339(taken_s) or "",
                index=index,
                size_bytes=result.size,
            )
            self._own = _OwnSnapshot(last, schedule, data_changes, taken_s)
            self._protection = SnapshotProtection()
            if schedule.encrypt_to or result.is_on_network_mount:
                self._protection = SnapshotProtection(
                    location, schedule.encrypt_to, result.is_on_network_mount
                )
            state = replace(state, taken_s=taken_s, last=last, is_restored=False)
            self._roots = roots.completed(self._roots)
            log.info("saved and verified a scheduled snapshot: %s", location)
        if result.keeps_versions and self._versioned != schedule.location:
            self._versioned = schedule.location
            log.warning("%s keeps versions, so `retain` frees no space", schedule.location)
        if result.damaged:
            log.warning("these snapshots are damaged, delete them: %s", ", ".join(result.damaged))
        if result.reason:
            what = "Deleting old snapshots" if result.file else "The scheduled snapshot"
            if result.is_unverified:
                what = "Reading the snapshot back"
            reason = f"{what} failed on {node}: {result.reason}."
            remedy = f"{result.remedy}."
            state = replace(state, failures=self._state.failures + 1, reason=reason, remedy=remedy)
            log.error("%s %s", reason, remedy)
        self._state = state
        return result

    async def _take(self, schedule: SnapshotSchedule, taken_s: float) -> tuple[int, JobResult]:
        """Returns the Raft index of the snapshot, and the outcome."""
        context = self._context
        series = self._state.series
        if self._state.is_restored:  # the operator may want to try another snapshot
            schedule = replace(schedule, retain=0)
        data_dir = str(context.config.state_dir or "")
        try:
            saving = self._snapshots.temporary_archive(
                schedule.local_scratch_path, schedule.timeout_s
            )
            async with saving as (index, fd):
                job = SnapshotJob(
                    schedule=schedule,
                    datacenter=context.datacenter,
                    series=series,
                    taken_s=taken_s,
                    archive_fd=fd,
                    data_dir=data_dir,
                )
                return index, await run_job(job)
        except TimeoutError:
            finding = causes.ARCHIVE_SLOW.found("creating the archive took too long")
        except (ProconsulError, OSError) as error:
            finding = causes.FAIL.found(str(error))
        return 0, JobResult().failed(finding)
