"""Passes committed entries to the state machine in order, and their results to the waiting callers.

It runs on Raft's event loop. The state machine runs on the loop of the requests that read its state, which
may be busy and belong to another thread. Entries that it has not applied yet stay in the log, except for a
limited part.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import BinaryIO

from proconsul.raft.core.types import Diverged, LeadershipLost, RaftError
from proconsul.raft.state_machine import (
    Committed,
    FrozenState,
    Replace,
    ReplicatedFsm,
    Restored,
    StateMachine,
)
from proconsul.runtime.loops import EventLoop, settle
lazy from proconsul.raft.core.log import Log
lazy from proconsul.raft.snapshots import Snapshot
lazy from proconsul.telemetry.metrics import Metrics

__all__ = ["Applier", "Replace", "ReplicatedFsm"]

log = logging.getLogger("proconsul.raft")

AHEAD_BYTES_MAX = 16 << 20
"""The limit for entries that were passed on and are not applied yet."""
_ENTRY_BYTES = 1 << 10
"""The size that each entry counts in addition to its data."""


class Applier:
    """Tracks the last applied entry, and the futures that wait for each index."""

    def __init__(
        self,
        fsm: ReplicatedFsm,
        on_failure: Callable[[Exception], None],
        metrics: Metrics,
        main_loop: EventLoop | None = None,
    ) -> None:
        """`main_loop` is the event loop of the state. The default is the running loop."""
        self._main_loop = main_loop if main_loop is not None else EventLoop()
        self._on_failure = on_failure
        self._machine = StateMachine(fsm, self._failed, metrics)
        self._raft_loop: EventLoop | None = None
        self._log: Log | None = None
        self._commit = self._dispatched = 0
        """The state machine already has the entries up to `_dispatched`, which is at most `_commit`."""
        self._ahead: deque[tuple[int, int]] = deque()
        """(last index, bytes) of the batches that are not applied yet, the oldest first."""
        self._ahead_bytes = 0
        self._waiting: dict[int, tuple[int, asyncio.Future[object]]] = {}
        """Index -> the term of the expected entry, and the future that waits for it."""

    def start(self, raft_log: Log) -> None:
        """Begins to read entries from this log."""
        self._raft_loop = EventLoop()
        self._log = raft_log

    @property
    def index(self) -> int:
        """The index of the last applied entry."""
        return self._machine.index

    @property
    def term(self) -> int:
        """The term of the last applied entry."""
        return self._machine.term

    def watch_barriers(self, callback: Callable[[int, bytes], None]) -> None:
        """Makes the state machine call `callback(index, data)` at each barrier."""
        self._machine.on_barrier = callback

    async def load(self, reader: BinaryIO) -> Replace:
        """Reads a snapshot without changing the state. `restore` puts it in place."""
        return await self._main_loop.run(self._machine.load(reader))

    def restore(self, snapshot: Snapshot, replace: Replace) -> None:
        """Replaces the state by a loaded snapshot.

        It may be older, if the present state never had a quorum.
        """
        self._continue_from(snapshot.meta.index)
        self._main_loop.post(self._machine.take, [Restored(snapshot.meta, replace)])

    def rebuild(self, diverged: Diverged) -> None:
        """Applies the log again from its start, because the present state never had a quorum."""
        self._continue_from(0)
        self._main_loop.post(self._machine.take, [diverged])

    @property
    def is_rebuilding(self) -> bool:
        """True while readers still see the state that `rebuild` replaces."""
        return self._machine.rebuilding is not None

    def _continue_from(self, index: int) -> None:
        until = max(self._commit, index)
        self._commit = self._dispatched = index
        self._ahead.clear()
        self._ahead_bytes = 0
        for lost in [i for i in self._waiting if i <= until]:
            settle(self._waiting.pop(lost)[1], error=LeadershipLost())

    async def freeze(self) -> FrozenState:
        """Returns the present state with its index, to be written as a snapshot."""
        return await self._main_loop.run(self._machine.freeze())

    async def read(self, state: FrozenState) -> bytes:
        """Returns the next chunk of a frozen state; b"" at the end."""
        return await self._main_loop.run(state.read())

    def wait(self, index: int, *futures: asyncio.Future[object]) -> None:
        """Makes `futures` wait for the results of the entries from `index` on, which have the same term.

        By the time of the commit, a later leader may have replaced an entry, in the same step that makes
        this server a follower. Its future then gets `LeadershipLost`.
        """
        assert self._log is not None
        term = self._log.term(index)
        for at, future in enumerate(futures, index):
            self._waiting[at] = (term, future)

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def pending(self) -> int:
        """The number of committed entries that are not applied yet."""
        return self._commit - self._machine.index

    def lost_leadership(self) -> None:
        """Fails all uncommitted proposals, whose outcome is now unknown."""
        self.fail_uncommitted(LeadershipLost())

    def fail_uncommitted(self, error: RaftError) -> None:
        """Fails the waiters of uncommitted entries with `error`."""
        for index in [i for i in self._waiting if i > self._commit]:
            settle(self._waiting.pop(index)[1], error=error)

    def fail_all(self, error: Exception) -> None:
        """Fails all waiters with `error`, because nothing more will be applied."""
        for _, future in self._waiting.values():
            settle(future, error=error)
        self._waiting.clear()
        self._main_loop.post(self._machine.halt, error)

    def committed(self, index: int) -> None:
        """Passes everything up to `index` to the state machine."""
        self._commit = max(self._commit, index)
        try:
            self._dispatch()
        except Exception as error:
            log.exception("raft halted: entry %d cannot be read", self._dispatched + 1)
            self._on_failure(error)

    def _dispatch(self) -> None:
        while self._dispatched < self._commit:
            if self._capacity() <= 0:
                # Set before the check, so that one of the two sees entries that are applied in between.
                self._machine.on_progress = self._progress
                if self._capacity() <= 0:
                    return
            self._main_loop.post(self._machine.take, self._batch(self._capacity()))

    def _capacity(self) -> int:
        """Returns how many bytes may be passed on now."""
        applied = self._machine.index
        while self._ahead and self._ahead[0][0] <= applied:
            self._ahead_bytes -= self._ahead.popleft()[1]
        return AHEAD_BYTES_MAX - self._ahead_bytes

    def _batch(self, capacity: int) -> list[Committed]:
        """Returns the next committed entries: at least one, and otherwise as many as fit into `capacity`."""
        assert self._log is not None
        batch: list[Committed] = []
        size = 0
        while self._dispatched < self._commit and size < capacity:
            entry = self._log.get(self._dispatched + 1)
            size += len(entry.data) + _ENTRY_BYTES
            term, future = self._waiting.pop(entry.index, (0, None))
            if future is not None and entry.term != term:
                settle(future, error=LeadershipLost())
                future = None
            batch.append(Committed(entry, future))
            self._dispatched = entry.index
        self._ahead.append((self._dispatched, size))
        self._ahead_bytes += size
        return batch

    def _progress(self) -> None:
        """Continues when the state machine has applied all its entries. Called on its loop."""
        if self._raft_loop is not None:
            self._raft_loop.post(self.committed, 0)

    def _failed(self, error: Exception) -> None:
        """Reports that the state machine has failed. Called on its loop."""
        if self._raft_loop is not None:
            self._raft_loop.post(self._on_failure, error)
