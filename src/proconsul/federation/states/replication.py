"""Copies federation states from the primary into a secondary's Raft.

The secondary's leader reads them with a blocking query, compares their modify indexes, and commits what
differs, including deletions (`agent/consul/federation_state_replication.go`). `replicator` has the loop.
"""

import time
from collections.abc import Callable, Sequence
from copy import replace
from functools import partial

from msgspec import Struct

from proconsul.domain.errors import ForeignPrimaryError
from proconsul.domain.federation.states import (
    FEDERATION_DELETE,
    FEDERATION_UPSERT,
    FederationState,
)
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.states.anti_entropy import (
    COMMITS_MAX,
    FederationStateAntiEntropy,
    commit_state,
)
from proconsul.federation.states.recorded import is_outdated, is_permanent
from proconsul.federation.transport.locator import GatewayLocator
from proconsul.rpc import methods
from proconsul.runtime.scope import gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import (
    RateLimits,
    ReplicationSource,
    Replicator,
    RoundProgress,
)
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import batched


class Diff(Struct, frozen=True):
    """The commits that make our copy equal to the primary's."""

    deletions: list[FederationState]
    updates: list[FederationState]


def diff(
    local: Sequence[FederationState], remote: Sequence[FederationState], last_index: int
) -> Diff:
    """Compares our copy with the primary's. `last_index` is the primary's index that we have seen."""
    ours = {state.datacenter: state for state in local}
    theirs = {state.datacenter: state for state in remote}
    updates = [
        theirs[name]
        for name in sorted(theirs)
        if name not in ours or _differs(ours[name], theirs[name], last_index)
    ]
    return Diff([ours[name] for name in sorted(ours.keys() - theirs.keys())], updates)


def _differs(ours: FederationState, theirs: FederationState, last_index: int) -> bool:
    """Returns True if the primary's state must be committed.

    A new leader starts at index 0 and must not write equal states again, because each write wakes all
    gateways. After a restore in the primary, a state may differ although its index is the same.
    """
    if ours.primary_modify_index != theirs.modify_index:
        return True
    return theirs.modify_index > last_index and not ours.compared_with(theirs)


class FederationStates:
    """The `Replica` for federation states. It reports the outcome of each fetch to the locator."""

    def __init__(
        self,
        context: ServerContext,
        publisher: FederationStateAntiEntropy,
        locator: GatewayLocator | None,
    ) -> None:
        self._context = context
        self._publisher = publisher
        self._locator = locator

    async def fetch(self, min_index: int, token: str) -> tuple[int, Sequence[FederationState]]:
        """Makes a blocking `FederationState.List` call to the primary. Returns its index and states."""
        primary = self._context.config.identity.primary_datacenter
        request = DCSpecificRequest(
            datacenter=primary, allow_stale=True, min_query_index=min_index, token=token
        )
        try:
            remote = await self._context.call_datacenter(
                methods.FEDERATION_STATE_LIST, primary, request
            )
        except ProconsulError, TimeoutError:
            if self._locator is not None:
                self._locator.replication_failed()
            raise
        if self._locator is not None:
            self._locator.replication_succeeded()
        return remote.index, remote.states or ()

    async def commit(
        self, rows: Sequence[FederationState], last_index: int, progress: RoundProgress
    ) -> None:
        """Commits new and changed states, then deletions.

        Only deletions need the known primary. Each datacenter reports its own gateways, and without
        these routes we could not reach a primary that is being restored.
        """
        todo = self._without_rewinds(
            diff(self._context.store.federation.all().value, rows, last_index)
        )
        progress.begin(len(todo.deletions) + len(todo.updates))
        upsert = partial(commit_state, self._context, FEDERATION_UPSERT)
        replicas = [replace(row, primary_modify_index=row.modify_index) for row in todo.updates]
        for batch in batched(replicas, COMMITS_MAX):
            await gather_in_order(*(progress.apply(partial(upsert, row)) for row in batch))
        if todo.deletions:
            await self._delete(todo.deletions, progress)

    def _without_rewinds(self, todo: Diff) -> Diff:
        """Our own state is always copied, since that shows us what the primary believes."""
        context = self._context
        record = self._context.membership.refresh()
        own = context.datacenter
        return Diff(
            [
                row
                for row in todo.deletions
                if row.datacenter == own or not is_permanent(context, row.datacenter)
            ],
            [row for row in todo.updates if row.datacenter == own or not is_outdated(record, row)],
        )

    async def _delete(self, missing: Sequence[FederationState], progress: RoundProgress) -> None:
        try:
            kept = await self._confirmed_datacenters()
        except ForeignPrimaryError:
            await self._publish_own(missing)  # noqa: ASYNC120 - if this is cancelled, the error does not matter
            raise
        gone = [state for state in missing if state.datacenter not in kept]
        progress.begin(len(gone))
        for state in gone:
            await progress.apply(partial(commit_state, self._context, FEDERATION_DELETE, state))
            progress.log_deleted([state.datacenter])

    async def _confirmed_datacenters(self) -> set[str]:
        """Returns the datacenters that have a state on the primary's leader. Raises `ForeignPrimaryError`."""
        primary = self._context.primary
        token = self._context.config.replication_token()
        await primary.verify(token)
        response = await primary.read(methods.FEDERATION_STATE_LIST, DCSpecificRequest(token=token))
        await primary.verify(token)
        return {state.datacenter for state in response.states or ()}

    async def _publish_own(self, missing: Sequence[FederationState]) -> None:
        """Gives a new primary its route to us. Anti-entropy does not, because our copy looks current."""
        for state in missing:
            if state.datacenter == self._context.datacenter:
                await self._publisher.send_to_primary(replace(state, primary_modify_index=0))

    def replicator(
        self, wall: Callable[[], float] = time.time, limits: RateLimits | None = None
    ) -> Replicator:
        """Creates the loop that runs on a secondary's leader."""
        context = self._context
        prefix = "consul.federation.replication"
        source = ReplicationSource(context.config.replication_token, context.primary_appeared)
        return Replicator(
            name="federation_state",
            replica=self,
            source=source,
            metrics=context.metrics,
            wall=wall,
            limits=limits,
            metrics_prefix=prefix,
        )
