"""A site's side: it receives one unit from the primary, and commits each complete state atomically.

The loop and the checks of the primary are those of `server.replication.replicator`. The site compares the
received rows with its own state and not with an earlier response, so nothing about a transfer is stored.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from copy import replace
from functools import partial

from proconsul.compat.capabilities import Capability
from proconsul.domain.errors import DomainError, UnknownMethodError
from proconsul.domain.federation.sync import (
    ChangesRequest,
    ChangesResponse,
    KnownRows,
    RowKind,
    UnitChangesRequest,
)
from proconsul.federation.sync.plan import (
    Plan,
    TreeDifference,
    UnitPlanner,
    commit_alone,
    commit_batch,
)
from proconsul.federation.sync.source import UnitSource
from proconsul.federation.sync.transfer import Transfer
from proconsul.federation.sync.tree import StoredTree, empty_tree
from proconsul.rpc import methods
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import (
    CANNOT_STORE,
    NAMES_PER_LINE,
    IncompleteCopyError,
    RoundProgress,
)
from proconsul.state.sorted_rows import SortedRows
from proconsul.telemetry.timing import timed
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal

RETRY_NS = 5 * 10**9
"""How often a site tries again to store the rows that it could not store."""


class ListsNeededError(Exception):
    """Consul or the replication token rules out replication by changes. The `Follower` then uses lists."""


def obstacle(context: ServerContext) -> Refusal | None:
    """Returns why a server here or in the primary forces this site to use lists, or None if none does."""
    if context.is_branch:
        return None
    if not context.raft_servers().has(Capability.SYNCHRONISATION):
        return Refusal("a server here may run Consul")
    if not context.replicas.primary().has(Capability.SYNCHRONISATION):
        return Refusal("a server of the primary runs Consul")
    return None


def require_no_obstacle(context: ServerContext) -> None:
    """Raises `ListsNeededError` if there is an `obstacle`."""
    if problem := obstacle(context):
        raise ListsNeededError(problem.reason)


async def call_primary(
    context: ServerContext, kinds: Sequence[RowKind], request: UnitChangesRequest
) -> ChangesResponse:
    """Completes and sends a request. Raises `ListsNeededError`, `ProconsulError` or `TimeoutError`."""
    require_no_obstacle(context)
    request = replace(
        request,
        site=context.datacenter,
        kinds=list(map(str, kinds)),
        capabilities=context.raft_servers().capabilities.to_tag(),
    )
    try:
        response = await context.primary.read(methods.REPLICATION_CHANGES, request)
    except UnknownMethodError:
        response = ChangesResponse(refusal="the primary sends only lists")
    if response.refusal:
        raise (DomainError if context.is_branch else ListsNeededError)(response.refusal)
    return response


class UnitReplica:
    """The `Replica` of one unit, for one run of its replicator. `source` follows the site's own state."""

    def __init__(
        self,
        context: ServerContext,
        kinds: Sequence[RowKind],
        source: UnitSource,
        planner: UnitPlanner,
        timers: Sequence[str] = (),
    ) -> None:
        """`timers` has the prefixes of Consul's metrics for the durations of `fetch` and `apply`."""
        self._timers = timers
        self._context = context
        self._kinds = kinds
        self._source = source
        self._planner = planner
        self._local: dict[RowKind, StoredTree] = {}
        self._transfer = Transfer(self._local_tree)
        self._token = ""
        self._unfinished: ChangesResponse | None = None
        """The last response, if the transfer was only interrupted for an urgent commit."""
        self._tag = ""
        """The tag of the last state that was committed, or "" if the next request must not wait."""
        self._stored: dict[RowKind, str] = {}
        """The digests of the last state that was committed."""
        self._committed_sequence = 0
        """The sequence of our own state after that commit."""
        self._is_incomplete = False
        """True if that commit has left out a row, or has stored one as a denial."""
        self._has_problems = False
        """True if that commit has reported any problem. The next round then runs even without a change."""

    @contextmanager
    def _timed(self, step: str) -> Iterator[None]:
        with ExitStack() as stack:
            for prefix in self._timers:
                stack.enter_context(timed(self._context.metrics, f"{prefix}.{step}"))
            yield

    async def _local_trees(self, kinds: Sequence[RowKind]) -> dict[RowKind, StoredTree]:
        state = await self._source.refresh()
        for kind in kinds:
            tree = self._local.get(kind) or empty_tree(SortedRows())
            self._local[kind] = await run_steps(tree.updated(state.rows[kind]), internal=True)
        return {kind: self._local[kind] for kind in kinds}

    async def _local_tree(self, prefix: str) -> StoredTree:
        for kind in (*self._kinds, RowKind.LIVE_TOKENS):
            if kind.prefix == prefix:
                return (await self._local_trees([kind]))[kind]
        raise DomainError(
            f"the primary sent rows under {go_quote(prefix)}, which we did not request"
        )

    async def _difference(self) -> TreeDifference:
        trees = self._transfer.trees
        received = {kind: trees[kind.prefix] for kind in RowKind if kind.prefix in trees}
        return TreeDifference(await self._local_trees(list(received)), received)

    async def fetch(self, min_index: int, token: str) -> tuple[int, ChangesResponse | None]:
        """Receives the primary's rows into memory. Returns its index, and the last response.

        The response is None if there is nothing to commit. It is incomplete if a deleted token has to be
        committed first, and the next call then continues the transfer. Raises `ListsNeededError`,
        `ProconsulError` or `TimeoutError`.
        """
        self._token = token
        resume = self._unfinished
        self._unfinished = None
        if resume is None:  # These rows may be from a primary that has not passed the checks.
            self._transfer.trees.pop(RowKind.LIVE_TOKENS.prefix, None)
        stored = {kind.prefix: KnownRows(stored=self._stored.get(kind, "")) for kind in self._kinds}
        tag = self._tag if min_index else ""
        call = partial(self._call, min_index)
        with self._timed("fetch"):
            response = await self._transfer.run(
                call, stored, tag, resume=resume, is_urgent=self._is_urgent
            )
        is_unchanged = (await self._source.refresh()).sequence == self._committed_sequence
        if not response.shares and is_unchanged and not self._has_problems:
            return response.index, None
        return response.index, response

    async def _call(self, min_index: int, request: ChangesRequest) -> ChangesResponse:
        whole = UnitChangesRequest(
            token=self._token,
            min_query_index=min_index if request.tag else 0,
            max_query_time_ns=RETRY_NS if self._is_incomplete else 0,
            tag=request.tag,
            known=request.known,
            target=request.target,
            is_incomplete=self._is_incomplete,
        )
        return await call_primary(self._context, self._kinds, whole)

    async def _urgent_plan(self) -> Plan:
        if RowKind.LIVE_TOKENS.prefix not in self._transfer.trees:
            return Plan()
        return await run_steps(self._planner.plan_urgent(await self._difference()), internal=True)

    async def _is_urgent(self) -> bool:
        return bool((await self._urgent_plan()).commands)

    async def commit(self, rows: ChangesResponse, last_index: int, progress: RoundProgress) -> None:
        """Commits the urgent changes, and then the whole state if it is complete.

        Raises `IncompleteCopyError` if some rows lack their effect, which delays no later change.
        """
        if not last_index:
            # A round that has failed may have left a command in the log.
            await self._context.barrier()
        require_no_obstacle(self._context)
        await self._commit_plan(await self._urgent_plan(), progress)
        if not self._transfer.is_complete(rows):
            self._unfinished = rows
            progress.is_postponed = True
            return
        self._tag = ""
        if not await self._planner.prepare(await self._difference(), self._token):
            progress.is_postponed = True
            return
        with self._timed("apply"):
            plan, refusals = await self._commit_state(progress)
        await self._note_committed(rows.tag)
        problems = self._planner.problems(plan, progress.log)
        if refusals:
            shown = "; ".join(refusals[:NAMES_PER_LINE])
            problems.insert(0, f"{CANNOT_STORE} {len(refusals)} of the changes: {shown}")
        self._is_incomplete = bool(refusals or plan.denials)
        self._has_problems = bool(problems)
        progress.begin(len(refusals) + len(plan.denials))
        if problems:
            raise IncompleteCopyError("; ".join(problems))

    async def _commit_state(self, progress: RoundProgress) -> tuple[Plan, list[str]]:
        """Returns the last plan, and why some of its commands were refused."""
        plan = await self._plan()
        for warning in plan.warnings:
            progress.log.warning("%s", warning)
        progress.begin(len(plan.commands))
        # The state may refuse an ordinary command, or keep a part of the old row, such as a `LegacyID`. So
        # we plan again afterwards, and a batch writes any remaining difference.
        if len(plan.commands) == 1 and await commit_alone(self._context, plan.commands[0]):
            progress.log_deleted(plan.commands[0].deleted)
            plan = await self._plan()
        return plan, await self._commit_plan(plan, progress)

    async def _plan(self) -> Plan:
        return await run_steps(self._planner.plan(await self._difference()), internal=True)

    async def _commit_plan(self, plan: Plan, progress: RoundProgress) -> list[str]:
        refusals = await commit_batch(self._context, plan.commands)
        refused = {name for refusal in refusals for name in refusal.command.deleted}
        planned = (name for command in plan.commands for name in command.deleted)
        progress.log_deleted([name for name in planned if name not in refused])
        return [f"{command.subject}: {reason}" for command, reason in refusals]

    async def _note_committed(self, tag: str) -> None:
        self._committed_sequence = (await self._source.refresh()).sequence
        local, received = await self._difference()
        # Tokens that have ended were left out, so the primary's return to this state would be a change.
        self._tag = "" if RowKind.LIVE_TOKENS in received else tag
        self._stored = {kind: received[kind].digest for kind in self._kinds}
        for kind, tree in local.items():
            if tree.digest == received[kind].digest:
                self._transfer.trees[kind.prefix] = tree  # to share its memory
