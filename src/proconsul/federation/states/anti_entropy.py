"""Publishes this datacenter's gateways, and deletes the states of datacenters that no longer exist.

Each datacenter's leader compares the mesh gateways in its catalog with its replicated federation state,
and writes differences to the primary. The primary's leader deletes the states of datacenters that left
the WAN pool. Follows `agent/consul/leader_federation_state_ae.go`.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate

from proconsul.domain.base import encode, raw_time
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.diagnosis.replication_errors import token_hint
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AccessDeniedError, DomainError
from proconsul.domain.federation.branch_gateways import state_of_branch
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Datacenter
from proconsul.domain.federation.states import (
    FEDERATION_DELETE,
    FEDERATION_UPSERT,
    FederationState,
    FederationStateRequest,
)
from proconsul.domain.log.messages import MessageType
from proconsul.domain.requirements import without_guarded_fields
from proconsul.federation.states.recorded import (
    AHEAD_NS_MAX,
    is_permanent,
    newer_states,
    recorded_state,
    removed_state,
)
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import LARGE_REQUEST_BYTES_MAX
from proconsul.runtime.backoff import remote_backoff
from proconsul.runtime.scope import TaskScope, gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes
from proconsul.state.watch import Watch
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation_state_anti_entropy")

RESEND_S = 60.0
"""If a state that we wrote has not come back by replication after this time, it is written again."""

COMMITS_MAX = 32
"""This many states are committed concurrently, since each group commit makes gateways compute all routes."""

WAIT_S = 300.0
RECORD_PAUSE_S = 0.5
"""Two clusters that claim one datacenter's name would otherwise refute each other without a pause."""


def sort_gateways(nodes: Sequence[CheckServiceNode]) -> list[CheckServiceNode]:
    """Returns the nodes sorted and without duplicates, so that a different order is not a change."""
    unique = {(node.node.node, node.service.id): node for node in nodes}
    return [unique[key] for key in sorted(unique)]


def are_same(gateways: Sequence[CheckServiceNode], others: Sequence[CheckServiceNode]) -> bool:
    """Returns True if other datacenters would use both lists in the same way."""
    gateways = sort_gateways(gateways)
    others = sort_gateways(others)
    return len(gateways) == len(others) and all(
        _used(a) == _used(b) for a, b in zip(gateways, others, strict=True)
    )


def _used(gateway: CheckServiceNode) -> object:
    """Returns the fields of a gateway that other datacenters use, without Raft indexes."""
    node = gateway.node
    service = gateway.service
    return (
        (node.node, node.id, node.address, node.datacenter, node.tagged_addresses or {}),
        (service.id, service.service, service.address, service.port, service.weights),
        (service.tagged_addresses or {}, service.meta or {}, service.tags or [], node.meta or {}),
        {check.check_id: check.status for check in gateway.checks or ()},
    )


class _TooLargeError(DomainError):
    """The gateways do not fit into a request."""


def _check_size(gateways: list[CheckServiceNode]) -> None:
    """Raises `DomainError` as soon as the gateways are too large for a request.

    Each gateway repeats the checks of its node, so that all of them together may have gigabytes.
    """
    rows = (row for each in gateways for row in (each.node, each.service, *(each.checks or ())))
    if any(size > LARGE_REQUEST_BYTES_MAX for size in accumulate(len(encode(row)) for row in rows)):
        raise _TooLargeError(
            f"the mesh gateways and their checks have more than {LARGE_REQUEST_BYTES_MAX} bytes: "
            "remove checks from their nodes"
        )


class FederationStateAntiEntropy:
    """The loop that publishes gateways on every datacenter's leader."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self.last_error = ""
        """The primary's error for the last state that we sent; "" if it accepted that state."""

    async def run(self) -> None:
        """Publishes changes until it is cancelled."""
        backoff = remote_backoff()
        sent: list[CheckServiceNode] | None = None
        sent_at = 0.0
        complained = ""
        clock = asyncio.get_running_loop().time
        while True:
            published = self._published()
            gateways = self._shared_gateways()
            settled = published is not None and are_same(gateways, published.mesh_gateways or ())
            # The membership record may have carried a refused state. Only a new attempt clears the error.
            settled = settled and not is_error(self.last_error, AccessDeniedError)
            if settled:
                sent = None  # If a restore in the primary takes it back, it is sent without delay.
            is_recent = sent is not None and clock() - sent_at < RESEND_S
            if settled or (is_recent and are_same(gateways, sent or ())):
                backoff.reset()
                await self._wait_for_change(WAIT_S if settled else RESEND_S)
                continue
            try:
                await self._publish(gateways)
            except (ProconsulError, TimeoutError) as error:
                if str(error) != complained:
                    complained = str(error)
                    log.error(
                        "error performing anti-entropy sync of federation state: %s%s",
                        error,
                        token_hint(complained),
                    )
                await self._context.primary_appeared.wait(backoff.fail())
            else:
                log.info("federation state anti-entropy synced: %d gateways", len(gateways))
                sent = gateways
                sent_at = clock()
                complained = ""

    async def keep_recorded(self) -> None:
        """Keeps our gateways in the membership record, also while the primary does not answer."""
        context = self._context
        while True:
            watch = context.store.catalog.mesh_gateways().watch
            record = context.membership.current
            with suppress(_TooLargeError):  # `run` reports it
                await self._record(self._shared_gateways())
            await asyncio.sleep(RECORD_PAUSE_S)
            await _next_change(context, record, watch)

    async def _record(self, gateways: list[CheckServiceNode]) -> FederationState:
        """Returns our state. Its time is later than that of every known version with other gateways."""
        _check_size(gateways)
        context = self._context
        now_ns = self._context.unix_ns()
        name = context.datacenter
        record = context.membership.refresh()
        recorded = recorded_state(record, name)
        row = record.datacenters.get(name)
        wrong = (
            state.updated_at_ns
            for state in (recorded, self._published())
            if state and not are_same(gateways, state.mesh_gateways or ())
        )
        wrong_ns = max((at_ns for at_ns in wrong if at_ns < now_ns + AHEAD_NS_MAX), default=0)
        if recorded and recorded.updated_at_ns > wrong_ns:
            return recorded
        version_ns = max(now_ns, wrong_ns + 1, row.version_ns + 1 if row else 0)
        state = FederationState(name, gateways, raw_updated_at=raw_time(version_ns))
        incarnation = record.roles.incarnation(name)
        is_current = name not in record.roles.removed and not (
            row and row.incarnation > incarnation
        )
        if context.config.federates_through_gateways and is_current:
            await context.membership.commit(
                Datacenter(name, incarnation, version_ns, encode(state))
            )
        return state

    def _shared_gateways(self) -> list[CheckServiceNode]:
        """All datacenters store this copy, whichever release they run."""
        gateways = sort_gateways(without_guarded_fields(self._local_gateways()))
        if not self._context.is_branch:
            return gateways
        return (
            state_of_branch(FederationState(self._context.datacenter, gateways)).mesh_gateways or []
        )

    def _published(self) -> FederationState | None:
        return self._context.store.federation.get(self._context.datacenter).value

    def _local_gateways(self) -> list[CheckServiceNode]:
        return list(self._context.store.catalog.mesh_gateways().value)

    async def _wait_for_change(self, timeout_s: float) -> None:
        """Waits until our gateways or their published state change. Comparing shared rows is cheap."""
        store = self._context.store
        clock = asyncio.get_running_loop().time
        before = (self._local_gateways(), self._published())
        deadline = clock() + timeout_s
        while (self._local_gateways(), self._published()) == before and clock() < deadline:
            watches = store.federation.all().watch, store.catalog.mesh_gateways().watch
            await next_change(watches, deadline - clock())

    async def _publish(self, gateways: list[CheckServiceNode]) -> None:
        context = self._context
        state = await self._record(gateways)
        if context.config.identity.is_primary:
            await commit_state(context, FEDERATION_UPSERT, state)
            self.last_error = ""
        else:
            await self.send_to_primary(state)

    async def send_to_primary(self, state: FederationState) -> None:
        """Makes a `FederationState.Apply` call with the replication token. Raises `ProconsulError`.

        A branch makes none. The primary takes its state from the membership record.
        """
        if self._context.is_branch:
            self.last_error = ""
            return
        config = self._context.config
        primary = config.identity.primary_datacenter
        token = config.replication_token()
        request = FederationStateRequest(
            datacenter=primary, op=FEDERATION_UPSERT, state=state, token=token
        )
        try:
            await self._context.call(methods.FEDERATION_STATE_APPLY, request)
        except ProconsulError as error:
            self.last_error = str(error)
            raise
        self.last_error = ""


async def commit_state(context: ServerContext, operation: str, state: FederationState) -> None:
    """Commits an upsert or a deletion to our own datacenter's Raft. Raises `ProconsulError`."""
    request = FederationStateRequest(datacenter=context.datacenter, op=operation, state=state)
    await context.apply(MessageType.FEDERATION_STATE, request)


async def route_by_record(context: ServerContext) -> None:
    """Commits the gateways of other datacenters as soon as the membership record has later ones."""
    store = context.store
    is_managed = context.config.agent_ca.enabled
    while True:
        record = context.membership.refresh()
        states = newer_states(record, store, with_missing=is_managed)
        if others := [row for row in states if row.datacenter != context.datacenter]:
            await gather_in_order(
                *(commit_state(context, FEDERATION_UPSERT, row) for row in others[:COMMITS_MAX])
            )
        elif is_managed and (state := removed_state(record, store, context.datacenter)):
            # Replication skips a deletion that arrives before the news of the removal.
            await commit_state(context, FEDERATION_DELETE, state)
        else:
            await _next_change(context, record, store.federation.all().watch)


async def _next_change(context: ServerContext, record: Membership, watch: Watch) -> None:
    async with TaskScope("change") as scope:
        changes = context.membership.next_change(record), next_change((watch,), RESEND_S)
        tasks = [scope.spawn("change", change) for change in changes]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)


async def prune_forever(context: ServerContext, routes: ServerRoutes) -> None:
    """Deletes states of datacenters that the WAN pool does not know. Runs on the primary's leader."""
    while True:
        await asyncio.sleep(context.config.federation_state_prune_interval_s)
        await prune(context, routes)


async def prune(context: ServerContext, routes: ServerRoutes) -> list[str]:
    """Does so once and returns the datacenters' names. Failures are logged and repeated next time."""
    states = context.store.federation.all().value
    unknown = (row.datacenter for row in states if not routes.knows_datacenter(row.datacenter))
    gone = [name for name in unknown if not is_permanent(context, name)]
    for name in gone:
        log.info("pruning stale federation state: datacenter=%s", name)
        try:
            await commit_state(context, FEDERATION_DELETE, FederationState(name))
        except ProconsulError as error:
            log.error("error pruning stale federation states: %s", error)
    return gone
