"""Restores a snapshot on the leader, unless it would give back access that the operator has not asked for.

The whole archive is checked first. Then writes wait while the leader compares the snapshot with the present
state and amends it, so that no revocation can fall between the comparison and the restore.

    the snapshot is       the request          ACLs, intentions and config entries afterwards
    of any cluster        keeps access         the present ones
    of another cluster    is any other         the snapshot's
    of this federation    restores access      the snapshot's, with the present tokens from logins
    of this federation    makes no choice      the same, or `AccessChoiceError` if a difference gives access

Before that, `snapshot_origin` refuses a snapshot that is not this datacenter's, unless the request allows it.
A secondary follows the same rules, although replication later corrects its copies: it may be cut off.

The comparison needs no record of deletions. Keeping access keeps all ACLs, intentions and config entries,
because they refer to each other. That choice and the dry run are operations of their own in the RPC, and the
dry run has its own route. Consul ignores an unknown parameter, and would restore everything. The
command therefore makes a dry run before it sends `keep`.
"""

import asyncio
import logging
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, BinaryIO, NamedTuple, cast

from proconsul.acl.resolver import TokenResolver
from proconsul.compat.releases import THIS_BUILD
from proconsul.compat.servers import ServerRelease
from proconsul.domain import errors
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.diagnosis import changes as c
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.config_entries.devices import DEVICES
from proconsul.domain.operator.restore import RestoreReport
from proconsul.domain.operator.types import SnapshotOp, SnapshotRequest
from proconsul.raft.core.types import LeadershipLost
from proconsul.raft.node import RaftNode, RestoreUndecided
from proconsul.rpc.gate import CallGate
from proconsul.rpc.methods.streams import SNAPSHOT_RESTORE
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.snapshot_memory import MemoryGuard, memory_errors
from proconsul.runtime.workers import load
from proconsul.server.archive_files import (
    ARCHIVE_MODULE,
    READ_BYTES,
    closing_on_thread,
    temporary_file,
)
from proconsul.server.operator.access_differences import AccessComparison
from proconsul.server.operator.snapshot_origin import check_origin, is_of_federation
from proconsul.server.writes.change_queue import PendingChange
from proconsul.state.access import (
    copy_access,
    keep_access,
    keep_checkouts,
    keep_logins,
    keep_promotions,
)
from proconsul.state.amendment import Amendment, amend
from proconsul.state.errors import FsmError
from proconsul.state.portability import Ineffective, examine, unshareable
from proconsul.state.store import Store
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.steps import run_to_completion
from proconsul.wire.raft import SNAPSHOT_VERSION
lazy from proconsul.raft.snapshot_archive import ArchiveError, ArchiveMeta, read_archive
lazy from proconsul.server.context import ServerContext
lazy from proconsul.server.device_removals import follow_entry

if TYPE_CHECKING:
    from proconsul.server.leadership.leader import ServerLeadership

log = logging.getLogger("proconsul.server.snapshot")

RESTORE_S = 300.0
"""The time in which a quorum must receive a restored state."""
REASSERT_S = 60.0
"""The time in which the leader routines must run again."""
SPOOL_MEMORY_BYTES = 1 << 20
"""Smaller archives stay in memory."""
REFUSAL_LINES_MAX = 20
"""A refusal must fit into the header of a response. A dry run lists all differences."""
LOGGED_MAX = 1000


class _CheckedSnapshot(NamedTuple):
    meta: "ArchiveMeta"  # noqa: UP037 - the import stays lazy
    state: BinaryIO
    tables: Tables
    """The state without its keys."""
    lost_features: tuple[str, ...]


class Restorer:
    """Restores snapshots, one at a time, for callers whose permissions are already checked."""

    def __init__(
        self,
        context: ServerContext,
        *,
        raft: RaftNode,
        leadership: ServerLeadership,
        tokens: TokenResolver,
        amendments: Callable[[], Iterable[Amendment | None]],
        gate: CallGate,
    ) -> None:
        """`amendments()` returns what no restore rewinds."""
        self._context = context
        self._raft = raft
        self._leadership = leadership
        self._tokens = tokens
        self._amendments = amendments
        self._gate = gate
        self._restoring = asyncio.Lock()

    async def restore(self, request: SnapshotRequest, body: AsyncIterator[bytes]) -> RestoreReport:
        """Restores the archive in `body`, or only compares it in a dry run. Raises `ProconsulError`."""
        if request.op == SnapshotOp.RESTORE_KEEPING_ACCESS and self._context.is_empty:
            raise DomainError(
                "nothing was restored: this datacenter has lost its state, and has no access to keep"
            )
        with memory_errors(), ExitStack() as files:
            meta, state = await _unpack(body, files)
            checked = await self._check(state, force=bool(request.force))
            snapshot = _CheckedSnapshot(meta, state, *checked)
            if request.op == SnapshotOp.DRY_RUN:
                await self._context.consistent_read()
                return await self._compare(
                    request, copy_access(self._context.store.tables), snapshot
                )
            await self._gate.handle(SNAPSHOT_RESTORE)
            # The restore continues even if the caller disconnects, so it takes over the file.
            restore = partial(self._run, request, snapshot, files.pop_all())
        return await self._context.shield.run(restore, "restore")

    async def _check(self, state: BinaryIO, *, force: bool) -> tuple[Tables, tuple[str, ...]]:
        """Returns the snapshot's state without its keys, and the features that a forced restore loses.

        Refuses a snapshot that a server in Raft could not share, or that needs `force`.
        """
        older = [
            server
            for server in self._context.raft_servers().replicas
            if server.release is not THIS_BUILD
        ]

        def search() -> tuple[Tables, Refusal | None, list[Ineffective]]:
            state.seek(0)
            chunks = iter(lambda: state.read(READ_BYTES), b"")
            tables, ineffective = examine(chunks, check_memory=MemoryGuard(is_rehearsal=True).check)
            return tables, _obstacle(tables, older), ineffective

        try:
            tables, refusal, ineffective = await asyncio.to_thread(search)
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
        return tables, lost

    async def _compare(
        self, request: SnapshotRequest, present: Tables, snapshot: _CheckedSnapshot
    ) -> RestoreReport:
        """Returns how the snapshot's access differs. Raises `ForeignSnapshotError`."""
        context = self._context
        if not request.foreign:
            check_origin(context, snapshot.tables, snapshot.meta.configuration)
        if not (context.config.acl.enabled or context.config.connect.enabled):
            return RestoreReport(True, (), snapshot.lost_features)  # nothing restricts access
        if context.is_empty or not is_of_federation(context.store, snapshot.tables):
            return RestoreReport(lost_features=snapshot.lost_features)
        others = context.store.tables.federation_states.keys() - {context.datacenter}
        comparison = AccessComparison(
            present=present,
            saved=snapshot.tables,
            ledger=context.membership.ledger,
            now_ns=context.unix_ns(),
            allows_by_default=context.config.acl.allows_by_default,
            has_secondaries=context.config.identity.is_primary and bool(others),
        )
        differences = await run_steps(comparison.differences())
        return RestoreReport(True, differences, snapshot.lost_features)

    async def _run(
        self, request: SnapshotRequest, snapshot: _CheckedSnapshot, files: ExitStack
    ) -> RestoreReport:
        """Replaces the state, closes `files`, and begins the leader routines again. Raises `DomainError`."""
        # The restore may delete its author's token.
        secret = request.token or ANONYMOUS_SECRET
        author = self._tokens.peek(secret)[1] if self._tokens.settings.enabled else None
        async with self._restoring:
            with memory_errors(), files:
                report, failure = await self._replace(request, snapshot)
            self._context.restores += 1
            self._context.changes.put(_record(request, snapshot.meta, report, author, failure))
            unmade = await self._reassert(barrier=failure is None)
        if problem := failure or unmade:
            raise problem
        for row in report.returning if request.restores_access else ():
            if row.kind == DEVICES:
                await follow_entry(self._context, row.name, is_written=True)
        return report

    async def _replace(
        self, request: SnapshotRequest, snapshot: _CheckedSnapshot
    ) -> tuple[RestoreReport, DomainError | None]:
        """Returns an error with the report if the outcome is unknown. If it raises, nothing has changed."""
        meta = snapshot.meta
        try:
            async with self._raft.writes_held(_now() + RESTORE_S):
                term = self._raft.last_term
                report = await self._prepare(request, snapshot)
                if self._raft.last_term != term:  # another leader may have written meanwhile
                    raise LeadershipLost
                with self._leadership.not_ready():
                    try:
                        await self._raft.restore(meta.index, snapshot.state, _now() + RESTORE_S)
                    except RestoreUndecided as error:
                        return report, errors.RestoreError(str(error))
        except DomainError:
            raise
        except ProconsulError as error:
            log.error("failed to restore snapshot: id=%s: %s", meta.id, error)
            raise errors.RestoreError(str(error)) from error
        return report, None

    async def _prepare(self, request: SnapshotRequest, snapshot: _CheckedSnapshot) -> RestoreReport:
        """Compares the snapshot, and writes the rows that must stay into its file. Writes must be held."""
        present = copy_access(self._context.store.tables)
        report = await self._compare(request, present, snapshot)
        keeps_access = request.op == SnapshotOp.RESTORE_KEEPING_ACCESS
        if report.returning and not (keeps_access or request.restores_access):
            raise _choice_error(report)
        index = max(snapshot.meta.index, self._raft.applied_index)
        # Ours is the last one, because the others recognise our own snapshots by their anonymous token.
        amendments = list(filter(None, self._amendments()))
        if keeps_access or (report.compared and self._context.config.acl.enabled):
            keep = partial(keep_access if keeps_access else keep_logins, present)
            amendments.append(partial(_write, index + 1, keep))
            keep = partial(keep_promotions, present, with_journal=not request.restores_access)
            amendments.append(partial(_write, index + 1, keep))
        if report.compared and not (keeps_access or report.returning):
            amendments.append(partial(_write, index + 1, partial(keep_checkouts, present)))
        if amendments:
            await asyncio.to_thread(amend, snapshot.state, index, *amendments)
        snapshot.state.seek(0)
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


async def _unpack(body: AsyncIterator[bytes], files: ExitStack) -> tuple[ArchiveMeta, BinaryIO]:
    """Returns an archive's metadata and a file with its state, which `files` closes."""
    await load(ARCHIVE_MODULE)
    spool = tempfile.SpooledTemporaryFile(SPOOL_MEMORY_BYTES)  # noqa: SIM115 - the next line closes it
    with closing_on_thread(spool):
        async for chunk in body:
            await asyncio.to_thread(spool.write, chunk)
        spool.seek(0)
        state = files.enter_context(closing_on_thread(temporary_file()))
        meta = await asyncio.to_thread(
            read_archive, cast("BinaryIO", spool), state, streamed_bytes_max=0
        )
    if (size := state.tell()) != meta.size:
        raise ArchiveError(
            f"failed to read snapshot file: snapshot size didn't match ({size} != {meta.size})"
        )
    if meta.version > SNAPSHOT_VERSION:
        raise errors.RestoreError(f"unsupported snapshot version {meta.version}")
    return meta, state


def _write(index: int, change: Callable[[Transaction], None], restored: Store) -> tuple[()]:
    restored.write(index, change)
    return ()


def _choice_error(report: RestoreReport) -> errors.AccessChoiceError:
    returning = report.returning
    lines = [row.describe() for row in returning[:REFUSAL_LINES_MAX]]
    if omitted := len(returning) - len(lines):
        lines.append(f"and {omitted} more")
    listed = "".join(f"\n    {line}" for line in lines)
    return errors.AccessChoiceError(
        f"restoring everything makes these changes:{listed}\n"
        "Send it to an agent of proconsul with one of these choices:\n"
        "    ?access=keep      keeps the present ACLs, intentions and config entries, and restores the rest\n"
        "    ?access=restore   restores everything\n"
        "`proconsul snapshot restore` takes them as -access, and lists all differences with -dry-run"
    )


def _record(
    request: SnapshotRequest,
    meta: ArchiveMeta,
    report: RestoreReport,
    author: ACLToken | None,
    failure: DomainError | None,
) -> PendingChange:
    """Logs a restore, and returns its event for the history."""
    keeps_access = request.op == SnapshotOp.RESTORE_KEEPING_ACCESS
    returned = [] if keeps_access else report.returning
    if failure is None:
        log.info("restored snapshot: id=%s index=%d", meta.id, meta.index)
    for feature in report.lost_features:
        log.warning("restored a snapshot in which this loses its effect: %s", feature)
    lines = tuple(row.describe() for row in returned[:LOGGED_MAX])
    for line in lines:
        log.warning("the restore gave back access: %s", line)
    access = (
        f"gave back access by {len(returned)} of its changes" if returned else "gave back no access"
    )
    if keeps_access:
        access = "kept the present access"
    elif not report.compared:
        access = "replaced all access by that of another cluster"
    return PendingChange(
        c.ACLS,
        SNAPSHOT_RESTORE.name,
        request=request,
        error=None if failure is None else str(failure),
        token=author,
        details=f"index {meta.index}, {access}",
        difference=tuple(f"~ {line}" for line in lines),
    )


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


def _now() -> float:
    return asyncio.get_running_loop().time()
