"""Saving and restoring the state of all servers (agent/consul/snapshot_endpoint.go, snapshot/).

A request is forwarded to its datacenter, and there to the leader. Archives are passed on in chunks and kept
in temporary files, not in memory. A restore checks the whole archive before it changes anything.
"""

from __future__ import annotations

import asyncio
import io
import logging
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import IO, TYPE_CHECKING, BinaryIO, TypeVar, cast

import msgspec
from msgspec.structs import replace

from proconsul.compat.releases import THIS_BUILD
from proconsul.compat.servers import ServerRelease
from proconsul.domain import errors
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.config_entries.datacenter_group import not_a_datacenter
from proconsul.domain.operator.types import (
    RestoreReport,
    SnapshotOp,
    SnapshotRequest,
    SnapshotResponse,
)
from proconsul.net.stream import PushStream
from proconsul.raft.core.types import LeadershipLost
from proconsul.raft.node import RaftNode, RestoreUndecided
from proconsul.raft.snapshots import Snapshot
from proconsul.rpc.dialer import Dialer, HopError
from proconsul.rpc.from_branch.rules import refusal
from proconsul.rpc.gate import CallGate
from proconsul.rpc.methods.streams import SNAPSHOT_RESTORE
from proconsul.rpc.snapshot_stream import SnapshotBody, SnapshotRelay, serve
from proconsul.rpc.to_branch.snapshots import save_branch
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.workers import WorkerPool, load
from proconsul.server.acl.branch_view import translation_for
from proconsul.server.operator.revived_tokens import StoredTokens, find_revived, log_revived
from proconsul.state.amendment import Amendment, amend
from proconsul.state.errors import FsmError
from proconsul.state.portability import Ineffective, examine, unshareable
from proconsul.state.tables import Tables
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.steps import run_to_completion
from proconsul.wire.raft import SNAPSHOT_VERSION

if TYPE_CHECKING:
    from proconsul.raft.snapshot_archive import ArchiveMeta
    from proconsul.server.context import ServerContext
    from proconsul.server.leadership.leader import ServerLeadership
    from proconsul.server.routes import ServerRoutes

log = logging.getLogger("proconsul.server.snapshot")

File = TypeVar("File", bound=IO[bytes])

RESTORE_S = 300.0
"""The time in which a quorum must receive a restored state."""
REASSERT_S = 60.0
"""The time in which the leader routines must run again."""
SAVES_MAX = 2
"""The most archives at a time, until their last byte is read. Each one needs a file and threads."""
SAVE_WAIT_S = 30.0
"""The longest time that a further request waits."""
_ARCHIVES = "proconsul.raft.snapshot_archive"
"""This module is loaded at the first request, to save memory."""
READ_BYTES = 256 * 1024
SPOOL_MEMORY_BYTES = 1 << 20
"""Smaller archives stay in memory."""


class Snapshots:
    """Saves and restores the state, or asks another server to."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        routes: ServerRoutes,
        leadership: ServerLeadership,
        dialer: Dialer,
        amendments: Callable[[], Iterable[Amendment | None]],
        gate: CallGate,
    ) -> None:
        """`amendments()` returns what a restore must not rewind."""
        self._gate = gate
        self._amendments = amendments
        self._context = context
        self._raft = raft
        self._routes = routes
        self._leadership = leadership
        # With common slots, two followers that pass requests to each other would wait for each other.
        self._to_leader = SnapshotRelay(dialer)
        self._to_others = SnapshotRelay(dialer)
        self._to_branches = SnapshotRelay(dialer)
        self._saves = asyncio.Semaphore(SAVES_MAX)
        self._scratch = WorkerPool("snapshot-scratch", SAVES_MAX, calls_max=SAVES_MAX)

    async def serve(self, stream: PushStream) -> None:
        """Answers the one request of a snapshot connection."""
        audit = self._context.audit
        await serve(stream, self if audit is None else audit.snapshots(self, stream.peer))

    async def snapshot(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        """Returns the response and the archive, which the caller must read to the end or close."""
        routes = self._routes
        if request.datacenter not in ("", self._context.datacenter):
            if self._context.groups.find(request.datacenter):
                raise not_a_datacenter(request.datacenter)
            if self._context.is_branch:
                raise refusal(self._context.datacenter, "save or restore a snapshot")
            return await self._to_datacenter(request, body)
        if not routes.is_leader and (not request.allow_stale or self._raft.is_rebuilding):
            leader = routes.leader()
            if leader is None:
                raise errors.NoLeaderError
            return await self._to_leader.call(leader, request, body)
        authorizer = routes.resolve_token(request.token)
        if authorizer is None:
            authorizer = await routes.resolve_token_later(request.token)
        if not authorizer.snapshot():
            raise authorizer.denial(errors.MissingPermissionError("acl:write"))
        if request.op == SnapshotOp.SAVE:
            return await self._save(request)
        if request.op != SnapshotOp.RESTORE:
            raise DomainError(f'unrecognized snapshot op "{request.op}"')
        if request.allow_stale:
            raise DomainError("stale not allowed for restore")
        report = await self._restore(body, force=bool(request.force))
        # It is JSON in the body, because Consul passes that on unchanged.
        return SnapshotResponse(), _body_of(msgspec.json.encode(report))

    async def _to_datacenter(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        failure: ProconsulError = errors.NoPathToDatacenterError()
        for to in self._routes.servers(request.datacenter):
            translation = translation_for(self._context, to.datacenter)
            try:
                if translation:
                    return await save_branch(self._to_branches, to, request, translation)
                return await self._to_others.call(to, request, body)
            except HopError as error:
                # Nothing of the body was read yet, so another server can be asked.
                failure = error
                self._routes.failed_server(to)
        raise failure

    # -- saving

    async def _save(self, request: SnapshotRequest) -> tuple[SnapshotResponse, SnapshotBody]:
        try:
            async with asyncio.timeout(SAVE_WAIT_S):
                await self._saves.acquire()
        except TimeoutError:
            raise DomainError(
                f"{SAVES_MAX} snapshots are being saved by this server already: try again later"
            ) from None
        with ExitStack() as undone:
            undone.callback(self._saves.release)
            archive = undone.enter_context(_closing(_temporary_file()))
            response = await self._archive(request, archive)
            held = undone.pop_all()
        return response, SnapshotBody(
            lambda: asyncio.to_thread(archive.read, READ_BYTES), held.close
        )

    @asynccontextmanager
    async def temporary_archive(
        self, directory: str, timeout_s: float
    ) -> AsyncIterator[tuple[int, int]]:
        """Yields the index of a consistent snapshot, and the descriptor of a file with its archive.

        It is for the leader's own use, and checks no token. "" is the system's temporary directory.
        Raises `ProconsulError`, `TimeoutError` and `OSError`.
        """
        with ExitStack() as stack:
            async with asyncio.timeout(timeout_s):
                file = await self._scratch.run(_temporary_file, directory or None)
                stack.enter_context(_closing(file))
                response = await self._archive(SnapshotRequest(), file)
                await self._scratch.run(file.flush)
            yield response.index, file.fileno()

    async def _archive(self, request: SnapshotRequest, archive: IO[bytes]) -> SnapshotResponse:
        """Fills `archive`, and rewinds it."""
        await load(_ARCHIVES)
        from proconsul.raft.snapshot_archive import ArchiveError, write_archive

        if not request.allow_stale:
            await self._context.consistent_read()
        known_leader, last_contact_ns = self._context.contact()
        try:
            snapshot, state = await self._raft.open_snapshot()
        except ProconsulError as error:
            raise DomainError(f"Raft error when taking snapshot: {error}") from error
        try:
            with _closing(state):  # a newer snapshot may have replaced it meanwhile
                await asyncio.to_thread(
                    write_archive,
                    cast("BinaryIO", archive),
                    _meta(snapshot),
                    state,
                    int(time.time()),
                )
            archive.seek(0)
        except (OSError, ArchiveError) as error:
            raise DomainError(f"failed to write snapshot file: {error}") from error
        return SnapshotResponse(
            index=snapshot.meta.index, known_leader=known_leader, last_contact_ns=last_contact_ns
        )

    # -- restoring

    async def _restore(self, body: AsyncIterator[bytes], *, force: bool) -> RestoreReport:
        await load(_ARCHIVES)
        from proconsul.raft.snapshot_archive import ArchiveError, read_archive

        with ExitStack() as stack:
            spool = tempfile.SpooledTemporaryFile(SPOOL_MEMORY_BYTES)  # noqa: SIM115 - `_closing` closes it
            stack.enter_context(_closing(spool))
            async for chunk in body:
                await asyncio.to_thread(spool.write, chunk)
            spool.seek(0)
            for_state = stack.enter_context(ExitStack())
            state = for_state.enter_context(_closing(_temporary_file()))
            meta = await asyncio.to_thread(read_archive, cast("BinaryIO", spool), state)
            size = state.tell()
            if size != meta.size:
                raise ArchiveError(
                    "failed to read snapshot file: snapshot size didn't match "
                    f"({size} != {meta.size})"
                )
            if meta.version > SNAPSHOT_VERSION:
                raise errors.RestoreError(f"unsupported snapshot version {meta.version}")
            lost = await self._check(state, force=force)
            await self._gate.handle(SNAPSHOT_RESTORE)
            if amendments := list(filter(None, self._amendments())):
                index = max(meta.index, self._raft.applied_index)
                await asyncio.to_thread(amend, state, index, *amendments)
            state.seek(0)
            # The restore continues even if the caller disconnects, so it takes over the file.
            restore = partial(self._replace, meta, state, for_state.pop_all())
        for feature in lost:
            log.warning("restoring a snapshot in which this loses its effect: %s", feature)
        report = await self._context.shield.run(restore, "restore")
        return replace(report, lost_features=lost)

    async def _check(self, state: BinaryIO, *, force: bool) -> tuple[str, ...]:
        """Returns the features that a forced restore loses.

        Refuses a snapshot that a server in Raft could not share, or that needs `force`.
        """
        older = [
            server
            for server in self._context.raft_servers().replicas
            if server.release is not THIS_BUILD
        ]

        def search() -> tuple[Refusal | None, list[Ineffective]]:
            state.seek(0)
            tables, ineffective = examine(iter(lambda: state.read(READ_BYTES), b""))
            return _obstacle(tables, older), ineffective

        try:
            refusal, ineffective = await asyncio.to_thread(search)
        except FsmError as error:
            raise errors.RestoreError(f"failed to restore snapshot: {error}") from error
        if refusal:
            raise errors.RestoreError(refusal.reason)
        lost = tuple(
            f"{feature} ({entries[0]!r:.200}, {len(entries)} in all)"
            for feature, entries in ineffective
        )
        if lost and not force:
            features = "".join(f"{feature}. " for feature in lost)
            raise DomainError(
                f"nothing was restored, because parts of the snapshot would lose their effect. {features}"
                "`proconsul migrate check -snapshot FILE` lists them. To restore it anyway, send "
                "`proconsul snapshot restore -force` or PUT /v1/snapshot?force to an agent of proconsul"
            )
        return lost

    async def _replace(self, meta: ArchiveMeta, state: BinaryIO, files: ExitStack) -> RestoreReport:
        """Replaces the state, closes `files`, and begins the leader routines again. Raises `DomainError`."""
        failure: DomainError | None = None
        context = self._context
        before = StoredTokens.live(context.store)
        try:
            with files, self._leadership.not_ready():
                try:
                    await self._raft.restore(meta.index, state, _now() + RESTORE_S)
                except RestoreUndecided as error:
                    failure = errors.RestoreError(str(error))
        except ProconsulError as error:
            log.error("failed to restore snapshot: id=%s: %s", meta.id, error)
            raise errors.RestoreError(str(error)) from error
        context.restores += 1
        after = StoredTokens.live(context.store).copy()
        if failure is None:
            log.info("restored snapshot: id=%s index=%d", meta.id, meta.index)
        unmade = await self._reassert(barrier=failure is None)
        ledger = context.membership.ledger
        report = await run_steps(
            find_revived(before, after, ledger, index=meta.index, now_ns=context.unix_ns())
        )
        log_revived(report)
        if problem := failure or unmade:
            raise problem
        return report

    async def _reassert(self, *, barrier: bool) -> DomainError | None:
        failure: DomainError | None = None
        if barrier:
            try:
                await self._raft.barrier(_now() + RESTORE_S)
            except ProconsulError as error:
                failure = DomainError(str(error))
        try:
            async with asyncio.timeout(REASSERT_S):
                await self._leadership.reassert()
        except TimeoutError:
            return errors.LeaderActionsError()
        except LeadershipLost as error:
            return failure or DomainError(str(error))
        return failure


def _obstacle(tables: Tables, servers: list[ServerRelease]) -> Refusal | None:
    """Returns the error if one of these servers cannot restore this state, or None."""
    for release, server in {server.release: server for server in servers}.items():
        missing = tables.needed & ~release.capabilities
        if found := run_to_completion(unshareable(tables, release)) or ", ".join(missing.names):
            return Refusal(
                f"the snapshot has {found}, which cannot be restored while this datacenter has servers "
                f"of {release.label}: first {server.remedy}"
            )
    return None


def _temporary_file(directory: str | None = None) -> BinaryIO:
    return tempfile.TemporaryFile(prefix="proconsul-snapshot-", dir=directory)


@contextmanager
def _closing(file: File) -> Iterator[File]:
    """Closes a file on a thread at the end, without waiting for that.

    Closing a file that has no name frees all its blocks, which takes 100 ms for 200 MB.
    """
    loop = asyncio.get_running_loop()
    try:
        yield file
    finally:
        try:
            _ = loop.run_in_executor(None, _discard, file)
        except RuntimeError:  # the loop's threads have ended
            _discard(file)


def _discard(file: IO[bytes]) -> None:
    with suppress(OSError):  # it may fail to write bytes that are no longer needed
        file.close()


def _meta(snapshot: Snapshot) -> ArchiveMeta:
    from proconsul.raft.snapshot_archive import ArchiveMeta

    meta = snapshot.meta
    return ArchiveMeta(
        id=snapshot.path.name,
        index=meta.index,
        term=meta.term,
        configuration=meta.configuration,
        configuration_index=meta.configuration_index,
        size=snapshot.size,
    )


def _body_of(data: bytes) -> SnapshotBody:
    source = io.BytesIO(data)

    async def read() -> bytes:  # noqa: ASYNC124 - a response is read by waiting
        return source.read(READ_BYTES)

    return SnapshotBody(read, lambda: None)


def _now() -> float:
    return asyncio.get_running_loop().time()
