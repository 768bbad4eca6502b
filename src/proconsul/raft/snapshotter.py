"""Takes, sends and receives snapshots."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import BinaryIO

from proconsul.raft.core.types import LeadershipLost, RaftError, Role, Send, SnapshotMeta
from proconsul.raft.snapshots import (
    FileSnapshotStore,
    RollbackError,
    Sink,
    Snapshot,
    SnapshotError,
)
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import (
    SNAPSHOT_VERSION,
    Configuration,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    RaftResponse,
    decode_configuration,
    decode_peers,
    encode_configuration,
    encode_peers,
)
lazy from proconsul.raft.applier import Replace
lazy from proconsul.raft.engine import Engine
lazy from proconsul.util.clock import Rng

log = logging.getLogger("proconsul.raft")


INDEX_END = 1 << 62
"""Restored snapshots must end before this index, because the log continues after them, in 64 bits."""
APPLY_S = 10.0
"""How long a snapshot for a follower waits for a committed entry that it has to contain."""
_CHUNK_BYTES = 1 << 20


class Snapshotter:
    """The snapshots of one node."""

    def __init__(
        self,
        engine: Engine,
        store: FileSnapshotStore,
        rng: Rng,
        adapt: Callable[[str, BinaryIO], BinaryIO] | None = None,
    ) -> None:
        self._engine = engine
        self._store = store
        self._rng = rng
        self._adapt = adapt
        self._busy = asyncio.Lock()
        self._receiving: tuple[int, asyncio.Task[object]] | None = None
        """The leader's term, and the task that receives its snapshot."""

    async def loop(self) -> None:
        """Takes a snapshot whenever there are enough new entries."""
        while True:
            config = self._engine.running().state.config
            interval = config.snapshot_interval_s
            await asyncio.sleep(self._rng.uniform(interval, 2 * interval))
            newer = self._engine.applier.index - self._engine.running().state.log.snapshot_index
            if newer >= config.snapshot_threshold:
                try:
                    await self.take()
                except SnapshotError as error:
                    log.error("failed to take snapshot: %s", error)
                except Exception:
                    # Perhaps a row cannot be encoded. A later state may no longer have it.
                    log.exception("failed to take snapshot")

    async def take(self, *, keep_trailing: bool = True) -> Snapshot | None:
        """Writes a snapshot and truncates the log. Returns None if there is nothing new."""
        async with self._busy:
            snapshot = await self._take()
            if not keep_trailing:
                self._engine.running().drop_trailing()
                self._engine.pump()
            return snapshot

    async def _take(self) -> Snapshot | None:
        engine = self._engine
        if engine.applier.index <= engine.running().state.log.snapshot_index:
            return None
        state = await engine.applier.freeze()
        meta = state.meta
        if not engine.running().state.log.contains(meta.index, meta.term):
            return None  # the log has abandoned this state meanwhile
        async with self._sink(meta) as sink:
            while chunk := await engine.applier.read(state):
                await asyncio.to_thread(sink.write, chunk)
            snapshot = await _run_shielded(sink.commit)
        engine.running().compact(meta.index, meta.term)
        engine.pump()
        await asyncio.to_thread(self._store.reap, snapshot)
        log.info("snapshot up to index %d complete, %d bytes", meta.index, snapshot.size)
        return snapshot

    async def open(self) -> tuple[Snapshot, BinaryIO]:
        """Returns a snapshot that is not older than this call, and its bytes. Raises `SnapshotError`."""
        async with self._busy:
            snapshot = await self._take() or await self._current()
            if snapshot is None:
                raise SnapshotError("nothing new to snapshot")
            return snapshot, await asyncio.to_thread(self._store.open, snapshot)

    async def _current(self) -> Snapshot | None:
        """Returns the snapshot that belongs to the log, and not a newer one that is just being written."""
        raft_log = self._engine.running().state.log
        if not raft_log.snapshot_index:
            return None
        return await asyncio.to_thread(
            self._store.find, raft_log.snapshot_index, raft_log.snapshot_term
        )

    @asynccontextmanager
    async def _sink(self, meta: SnapshotMeta) -> AsyncIterator[Sink]:
        """Opens a sink that is deleted unless it is committed.

        A worker thread deletes it, because freeing a file of 200 MB takes 100 ms.
        """
        sink = await _run_shielded(lambda: self._store.create(meta), lambda sink: sink.abort())
        try:
            yield sink
        except BaseException:
            await _run_shielded(sink.abort)
            raise

    @asynccontextmanager
    async def _committed(self, sink: Sink) -> AsyncIterator[Snapshot]:
        """Makes the snapshot durable for the code inside, and deletes it again if that raises.

        If it cannot be deleted, this server halts, because it would start from that snapshot.
        """
        try:
            snapshot = await _run_shielded(sink.commit, self._store.delete)
            try:
                yield snapshot
            except BaseException:
                await _run_shielded(lambda: self._store.delete(snapshot))
                raise
        except RollbackError as error:
            self._engine.halt(error)
            raise

    async def restore(self, index: int, source: BinaryIO, done: asyncio.Future[object]) -> None:
        """Replaces the state by a snapshot whose last index was `index` in its own cluster.

        `done` ends when a quorum has it. If the state machine refuses it, or leadership is lost before,
        nothing has changed. Raises `RaftError`.
        """
        engine = self._engine
        async with self._busy:
            if index >= INDEX_END:
                raise SnapshotError(f"index {index} of the snapshot is too large")
            meta = engine.running().begin_restore(index)
            try:
                # Any fault in the snapshot must be found before the disk has any of it.
                try:
                    replace = await engine.applier.load(source)
                except ProconsulError as error:
                    raise SnapshotError(f"failed to restore snapshot: {error}") from error
                await asyncio.to_thread(source.seek, 0)
                async with self._sink(meta) as sink:
                    await _fill(sink, _chunks_of(source))
                    async with self._committed(sink) as snapshot:
                        self._activate(snapshot, replace, done)
                await asyncio.to_thread(self._store.reap, snapshot)
            finally:
                if not engine.stopped:
                    engine.running().cancel_restore(meta)

    def _activate(self, snapshot: Snapshot, replace: Replace, done: asyncio.Future[object]) -> None:
        engine = self._engine
        meta = snapshot.meta
        if not engine.running().may_restore(meta):
            raise LeadershipLost
        engine.applier.restore(snapshot, replace)
        engine.applier.wait(engine.running().restored(meta, engine.now()), done)
        engine.pump()
        log.info("restored user snapshot: index=%d bytes=%d", meta.index, snapshot.size)

    async def send(self, send: Send) -> None:
        """Sends the latest snapshot to a server and reports the result to the machine."""
        engine = self._engine
        state = engine.running().state
        try:
            term = state.term
            if state.log.snapshot_index < send.covers:
                await engine.until_applied(send.covers, APPLY_S)
                await self.take()
            snapshot = (
                await self._current() or await self.take()
            )  # a new one if the disk damaged it
            if snapshot is None:
                raise SnapshotError("there is no snapshot to send")
            meta = snapshot.meta
            file, size = await _run_shielded(
                lambda: self._open_for(send.server_id, snapshot), lambda opened: opened[0].close()
            )
            with file:
                if state.role is not Role.LEADER or state.term != term:
                    raise LeadershipLost  # a snapshot with a later term would belong to another leader
                request = InstallSnapshotRequest(
                    term=state.term,
                    leader=state.candidate_name,
                    last_log_index=meta.index,
                    last_log_term=meta.term,
                    configuration=encode_configuration(meta.configuration),
                    configuration_index=meta.configuration_index,
                    size=size,
                    peers=encode_peers(meta.configuration),
                )
                log.info("sending snapshot up to index %d to %s", meta.index, send.server_id)
                response = await engine.transport.send_snapshot(
                    send.server_id, send.address, request, _chunks_of(file)
                )
        except (ProconsulError, OSError, TimeoutError) as error:
            reason = str(error) or "timeout"
            log.warning("failed to send snapshot to %s: %s", send.server_id, reason)
            engine.done(send.rid)(None)
            return
        if not isinstance(response, InstallSnapshotResponse):
            engine.done(send.rid)(None)
        elif not engine.stopped:
            engine.running().snapshot_sent(
                send.rid, response.term, response.success, meta.index, engine.now()
            )
            engine.pump()

    def _open_for(self, server_id: str, snapshot: Snapshot) -> tuple[BinaryIO, int]:
        """Returns the bytes that a server gets, and their size. It blocks."""
        stored = self._store.open(snapshot)
        file = self._adapt(server_id, stored) if self._adapt else stored
        return file, snapshot.size if file is stored else os.fstat(file.fileno()).st_size

    async def install(
        self, request: InstallSnapshotRequest, chunks: AsyncIterator[bytes]
    ) -> tuple[RaftResponse | None, str]:
        """Receives a snapshot from the leader. Does not read all `chunks` if it is not needed.

        A snapshot that an earlier leader has begun to send is dropped, because it may never be completed. Its
        task is cancelled.
        """
        engine = self._engine
        refusal = engine.handle(request)
        if refusal.done():
            return refusal.result()
        if self._receiving is not None and self._receiving[0] < request.term:
            self._receiving[1].cancel()
        installed: Snapshot | None = None
        try:
            if request.snapshot_version > SNAPSHOT_VERSION:
                raise SnapshotError(f"unsupported snapshot version {request.snapshot_version}")
            meta = SnapshotMeta(
                request.last_log_index,
                request.last_log_term,
                _configuration(request),
                request.configuration_index if request.snapshot_version else request.last_log_index,
            )
            async with self._busy, self._receives(request.term), self._sink(meta) as sink:
                await _fill(sink, chunks)
                installed = await self._install(sink, meta, request.term)
                if installed is not None:
                    await asyncio.to_thread(self._store.reap, installed)
        except ProconsulError as error:
            log.error("failed to install snapshot: %s", error)
            term = 0 if engine.stopped else engine.running().state.term
            return InstallSnapshotResponse(term, success=False), str(error)
        finally:
            if installed is None and not engine.stopped:
                engine.running().snapshot_aborted(engine.now())
                engine.pump()
        return InstallSnapshotResponse(engine.running().state.term, success=True), ""

    @asynccontextmanager
    async def _receives(self, term: int) -> AsyncIterator[None]:
        if self._engine.running().state.term != term:
            raise _superseded()
        task = asyncio.current_task()
        assert task is not None
        self._receiving = (term, task)
        try:
            yield
        finally:
            self._receiving = None

    async def _install(self, sink: Sink, meta: SnapshotMeta, term: int) -> Snapshot | None:
        """Installs a received snapshot; returns None if it is no longer needed.

        As soon as it is durable, the next start would use it. It must therefore be checked before.
        """
        engine = self._engine
        if not engine.running().snapshot_wanted(meta):
            await _run_shielded(sink.abort)
            return None
        with await asyncio.to_thread(sink.open) as reader:
            try:
                replace = await engine.applier.load(reader)
            except OSError as error:
                engine.halt(error)
                raise
            except Exception as error:  # The state is untouched, whatever the peer has sent.
                raise SnapshotError(f"failed to restore snapshot: {error}") from error
        try:
            self._check_wanted(meta, term)
            async with self._committed(sink) as snapshot:
                self._check_wanted(meta, term)
                engine.applier.restore(snapshot, replace)
                engine.running().snapshot_installed(meta, engine.now())
                engine.pump()
        except _Unwanted:
            await _run_shielded(sink.abort)
            return None
        log.info("installed remote snapshot up to index %d", meta.index)
        return snapshot

    def _check_wanted(self, meta: SnapshotMeta, term: int) -> None:
        core = self._engine.running()
        if not core.snapshot_wanted(meta):
            raise _Unwanted
        if core.state.term != term or core.state.role is Role.LEADER:
            raise _superseded()


def _superseded() -> RaftError:
    return RaftError("a later term began while the snapshot was being received")


class _Unwanted(Exception):
    """The log has reached the snapshot's end in the meantime."""


def _configuration(request: InstallSnapshotRequest) -> Configuration:
    if request.snapshot_version:
        return decode_configuration(request.configuration)
    return decode_peers(request.peers or b"")


async def _chunks_of(source: BinaryIO) -> AsyncIterator[bytes]:
    while chunk := await asyncio.to_thread(source.read, _CHUNK_BYTES):
        yield chunk


async def _fill(sink: Sink, chunks: AsyncIterator[bytes]) -> None:
    async for chunk in chunks:
        await asyncio.to_thread(sink.write, chunk)


async def _run_shielded[T](call: Callable[[], T], undo: Callable[[T], None] | None = None) -> T:
    """Runs `call()` on a thread. If cancelled, waits for its end and reverts it with `undo`.

    A thread cannot be stopped, and its effects must not remain after a cancellation.
    """
    future = asyncio.get_running_loop().run_in_executor(None, call)
    cancelled = False
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError:  # noqa: ASYNC103 - raised below
            cancelled = True
    result = future.result()
    if cancelled:
        if undo is not None:
            await _run_shielded(lambda: undo(result))
        raise asyncio.CancelledError
    return result
