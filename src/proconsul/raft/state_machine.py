"""Runs the replicated state machine on the event loop that reads its state.

Committed entries arrive from Raft's loop in batches (`applier.Applier`) and are applied in order. Each
entry is applied synchronously, and the loop does other work between entries.

Applying commands on a worker thread would need locks or a second copy of the tables, and would still share
the GIL. Splitting a long command into several entries would lose atomicity, and a leader of Consul would not
do it.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import BinaryIO, Protocol

from msgspec import Struct

from proconsul.raft.core.membership import of_entry
from proconsul.raft.core.types import Diverged, SnapshotMeta
from proconsul.raft.errors import EntryNotApplied
from proconsul.runtime.loops import settle
from proconsul.runtime.scheduler import SLICE_S
from proconsul.runtime.workers import compute
from proconsul.wire.raft import Configuration, Entry, LogType
lazy from proconsul.telemetry.metrics import Metrics

log = logging.getLogger("proconsul.raft")

_CHUNK_BYTES = 256 << 10
"""The maximum size of one chunk of a snapshot. With small rows, `SLICE_S` ends a chunk earlier."""

type Replace = Callable[[], None]
"""Puts a restored state in place."""


class ReplicatedFsm(Protocol):
    """The replicated state machine."""

    def apply(self, index: int, data: bytes, extensions: bytes = b"", term: int = 0) -> object:
        """Applies one command. Its result is returned to the caller of `RaftNode.apply`.

        `extensions` and `term` are those of the log entry. Leaders of newer Consul versions split large
        commands, and the extensions say which part an entry is.

        It must be deterministic. An exception means that this server can no longer follow the others, and
        halts its Raft. A command that fails on every server returns its error instead.
        """
        ...

    def snapshot(self) -> Iterator[bytes]:
        """Yields the state at the time of this call in chunks, on the event loop.

        Entries are applied in the meantime, so the iterator must keep the old state.
        """
        ...

    def restore(self, reader: BinaryIO) -> Replace:
        """Reads a snapshot. This runs on a worker thread, so it must not use the present state.

        Returns the function that puts it in place. After an exception, the state is unchanged.
        """
        ...

    def rebuild(self) -> Callable[[], None]:
        """Continues with an empty state. Readers see the old one until the returned function is called."""
        ...


class Committed(Struct, frozen=True):
    """An entry to apply, and the future that waits for its result."""

    entry: Entry
    future: asyncio.Future[object] | None


class Restored(Struct, frozen=True):
    """A loaded snapshot that must be put in place."""

    meta: SnapshotMeta
    replace: Replace


class StateMachine:
    """Runs one `ReplicatedFsm`. Call all methods on the loop of the state. Any thread may read `index`."""

    def __init__(
        self, fsm: ReplicatedFsm, on_failure: Callable[[Exception], None], metrics: Metrics
    ) -> None:
        self._fsm = fsm
        self._on_failure = on_failure
        self._metrics = metrics
        self._waiting: deque[Committed | Restored | Diverged] = deque()
        self._scheduled = False
        self._failure: Exception | None = None
        self.on_progress: Callable[[], None] | None = None
        """Called once when everything is applied, and then removed."""
        self.on_barrier: Callable[[int, bytes], None] | None = None
        """Gets the index and the data of each barrier, before any later entry is applied."""
        self.index = self.term = 0
        """The index of the last applied entry."""

        # The members at `index`.
        self._configuration = Configuration()
        self._configuration_index = 0

        self.rebuilding: tuple[Diverged, Callable[[], None]] | None = None
        """The snapshot that readers still see, and the function that shows them the rebuilt state."""

    def take(self, work: Sequence[Committed | Restored | Diverged]) -> None:
        """Applies `work` after earlier work. It begins immediately, as far as a slice allows."""
        self._waiting.extend(work)
        if self._failure is not None:
            self.halt(self._failure)
        elif not self._scheduled:
            self._run()

    def halt(self, error: Exception) -> None:
        """Stops applying. Waiting callers get `error`."""
        self._failure = error
        for work in self._waiting:
            if isinstance(work, Committed) and work.future is not None:
                settle(work.future, error=error)
        self._waiting.clear()

    def _run(self) -> None:
        self._scheduled = False
        loop = asyncio.get_running_loop()
        started = loop.time()
        applied = 0
        waiting = self._waiting
        until = started + SLICE_S
        try:
            while waiting:
                work = waiting[0]  # removed only when it is done, so that its caller gets a failure
                if isinstance(work, Restored):
                    self._restore(work)
                elif isinstance(work, Diverged):
                    self.rebuilding = (work, self._fsm.rebuild())
                    self.index = self.term = 0
                else:
                    self._apply(work, loop)
                    applied += 1
                waiting.popleft()
                if self.rebuilding is not None:
                    self._publish_if_rebuilt(*self.rebuilding)
                # This applies even if nothing waits, because `take` may be called again in this iteration.
                if loop.time() > until:
                    self._scheduled = True
                    loop.call_soon(self._run)
                    return
        except Exception as error:
            log.exception("raft halted: entry %d cannot be applied", self.index + 1)
            self._scheduled = True  # prevents further runs until `halt` is called
            self._on_failure(error)
            return
        finally:
            if applied:
                took_ms = (loop.time() - started) * 1000
                self._metrics.sample("consul.raft.fsm.applyBatch", took_ms)
                self._metrics.sample("consul.raft.fsm.applyBatchNum", applied)
        if (progress := self.on_progress) is not None:
            self.on_progress = None
            progress()

    def _apply(self, committed: Committed, loop: asyncio.AbstractEventLoop) -> None:
        entry = committed.entry
        future = committed.future
        result: object = None
        if entry.type is LogType.COMMAND:
            try:
                result = self._fsm.apply(entry.index, entry.data, entry.extensions, entry.term)
            except Exception as error:
                raise EntryNotApplied(entry.index, error) from error
        elif entry.type is LogType.BARRIER and self.on_barrier is not None:
            self.on_barrier(entry.index, entry.data)
        elif (configuration := of_entry(entry)) is not None:
            self._configuration = configuration
            self._configuration_index = entry.index
        self.index = entry.index
        self.term = entry.term
        if future is not None and not future.done():
            if future.get_loop() is loop:
                # `settle` would need a system call to find the running loop.
                future.set_result(result)
            else:
                settle(future, result)

    def _publish_if_rebuilt(self, abandoned: Diverged, publish: Callable[[], None]) -> None:
        """Shows the rebuilt state once it has everything that was committed before the failed restore."""
        if (self.term, self.index) >= (abandoned.term, abandoned.index):
            self.rebuilding = None
            publish()

    def _restore(self, restored: Restored) -> None:
        restored.replace()
        meta = restored.meta
        self.index = meta.index
        self.term = meta.term
        self._configuration = meta.configuration
        self._configuration_index = meta.configuration_index

    async def load(self, reader: BinaryIO) -> Replace:
        """Reads a snapshot while the event loop continues. The state changes only with `Restored`."""
        clock = asyncio.get_running_loop().time
        started = clock()
        replace = await compute(self._fsm.restore, reader)
        took_ms = (clock() - started) * 1000
        self._metrics.sample("consul.raft.fsm.restore", took_ms)
        self._metrics.gauge("consul.raft.fsm.lastRestoreDuration", took_ms)
        return replace

    async def freeze(self) -> FrozenState:
        """Returns the present state, to be written as a snapshot."""
        meta = SnapshotMeta(self.index, self.term, self._configuration, self._configuration_index)
        return FrozenState(meta, self._fsm.snapshot())


class FrozenState:
    """A state at one moment, read in chunks. Half of the time is left for other work."""

    def __init__(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> None:
        self.meta = meta
        self._chunks = chunks
        self._took_s = 0.0

    async def read(self) -> bytes:
        """Returns the next chunk; b"" at the end."""
        await asyncio.sleep(self._took_s)
        clock = asyncio.get_running_loop().time
        started = clock()
        buffer = bytearray()
        for chunk in self._chunks:
            buffer += chunk
            if len(buffer) >= _CHUNK_BYTES or (buffer and clock() - started > SLICE_S):
                break
        self._took_s = clock() - started
        return bytes(buffer)
