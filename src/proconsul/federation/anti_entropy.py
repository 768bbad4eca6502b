"""Publishes this datacenter's gateways, and deletes the states of datacenters that no longer exist.

Each datacenter's leader compares the mesh gateways in its catalog with its replicated federation state,
and writes differences to the primary. The primary's leader deletes the states of datacenters that left
the WAN pool. Follows `agent/consul/leader_federation_state_ae.go`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from proconsul.cluster.rate import Backoff
from proconsul.domain.answer_steps import encode_steps
from proconsul.domain.catalog import CheckServiceNode, HealthCheck
from proconsul.domain.errors import DomainError
from proconsul.domain.federation import (
    FEDERATION_DELETE,
    FEDERATION_UPSERT,
    FederationState,
    FederationStateRequest,
    raw_time,
)
from proconsul.federation.ports import FederationServer
from proconsul.federation.replicator import token_hint
from proconsul.rpc.table import LARGE_REQUEST_BYTES_MAX
from proconsul.runtime.scheduler import run_steps
from proconsul.util import steps
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps, Tally

log = logging.getLogger("proconsul.federation_state_anti_entropy")

RESEND_S = 60.0
"""If a state that we wrote has not come back by replication after this time, it is written again."""

WAIT_S = 300.0


def ordered(nodes: Sequence[CheckServiceNode]) -> Steps[list[CheckServiceNode]]:
    """Returns the nodes sorted and without duplicates, so that a different order is not a change."""
    unique: dict[tuple[str, str], CheckServiceNode] = {}
    for node in nodes:
        unique[node.node.node, node.service.id] = node
        yield
    keys = yield from steps.ordered(list(unique))
    return (yield from steps.mapped(keys, unique.__getitem__))


def are_same(
    gateways: Sequence[CheckServiceNode], others: Sequence[CheckServiceNode]
) -> Steps[bool]:
    """Returns True if other datacenters would use both lists in the same way."""
    gateways, others = (yield from ordered(gateways)), (yield from ordered(others))
    if not (yield from steps.all_alike(gateways, others, lambda a, b: _used(a) == _used(b))):
        return False
    for gateway, other in zip(gateways, others, strict=True):
        if not (yield from _have_same_states(gateway.checks or (), other.checks or ())):
            return False
    return True


def _have_same_states(checks: Sequence[HealthCheck], others: Sequence[HealthCheck]) -> Steps[bool]:
    """Returns True if both have the same checks with the same status, in any order."""
    if len(checks) != len(others):
        return False
    states: dict[str, str] = {}
    for check in checks:
        states[check.check_id] = check.status
        yield
    return not (
        yield from steps.chosen(others, lambda row: states.pop(row.check_id, None) != row.status)
    )


def _used(gateway: CheckServiceNode) -> object:
    """Returns the fields of the node and the service that other datacenters use, without Raft indexes."""
    node, service = gateway.node, gateway.service
    return (
        (node.node, node.id, node.address, node.datacenter, node.tagged_addresses or {}),
        (service.id, service.service, service.address, service.port),
        (service.tagged_addresses or {}, service.meta or {}),
    )


def _require_room(gateways: list[CheckServiceNode]) -> Steps[None]:
    """Raises `DomainError` as soon as the gateways are too large for a request.

    Each gateway repeats the checks of its node, so that all of them together may have gigabytes.
    """
    tally = Tally()
    for _ in encode_steps(gateways, tally):
        if tally.size > LARGE_REQUEST_BYTES_MAX:
            raise DomainError(
                f"the mesh gateways and their checks have more than {LARGE_REQUEST_BYTES_MAX} bytes: "
                "remove checks from their nodes"
            )
        yield


class FederationStateAntiEntropy:
    """The loop that publishes gateways on every datacenter's leader. `unix_ns` gives `UpdatedAt`."""

    def __init__(self, server: FederationServer, unix_ns: Callable[[], int]) -> None:
        self._server, self._unix_ns = server, unix_ns

    async def run(self) -> None:
        """Publishes changes until it is cancelled."""
        backoff = Backoff(self._server.primary_appeared)
        sent: list[CheckServiceNode] | None = None
        sent_at = 0.0
        complained = ""
        clock = asyncio.get_running_loop().time
        while True:
            seen, published = self._view(), self._published()
            gateways = await run_steps(ordered(self._server.local_gateways()), internal=True)
            settled = published is not None and await run_steps(
                are_same(gateways, published.mesh_gateways or ()), internal=True
            )
            if settled:
                sent = None  # If a restore in the primary takes it back, it is sent without delay.
            is_recent = sent is not None and clock() - sent_at < RESEND_S
            if settled or (
                is_recent and await run_steps(are_same(gateways, sent or ()), internal=True)
            ):
                backoff.reset()
                if self._view() == seen:  # it may have changed during the comparison
                    await self._server.wait_for_change(self._view, WAIT_S if settled else RESEND_S)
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
                await backoff.wait()
            else:
                log.info("federation state anti-entropy synced: %d gateways", len(gateways))
                sent, sent_at, complained = gateways, clock(), ""

    def _published(self) -> FederationState | None:
        own = self._server.datacenter
        return next((s for s in self._server.states() if s.datacenter == own), None)

    def _view(self) -> object:
        """Returns a value that changes with the gateways. Comparing it is cheap, since rows are shared."""
        published = self._published()
        return list(self._server.local_gateways()), published and published.modify_index

    async def _publish(self, gateways: list[CheckServiceNode]) -> None:
        await run_steps(_require_room(gateways), internal=True)
        server = self._server
        state = FederationState(
            datacenter=server.datacenter,
            mesh_gateways=gateways,
            raw_updated_at=raw_time(self._unix_ns()),
        )
        request = FederationStateRequest(
            datacenter=server.primary_datacenter, op=FEDERATION_UPSERT, state=state
        )
        if server.datacenter == server.primary_datacenter:
            await server.apply_locally(request)
        else:
            await server.apply_in_primary(request)


async def prune_forever(server: FederationServer, interval_s: float) -> None:
    """Deletes states of datacenters that the WAN pool does not know. Runs on the primary's leader."""
    while True:
        await asyncio.sleep(interval_s)
        await prune(server)


async def prune(server: FederationServer) -> list[str]:
    """Does so once and returns the datacenters' names. Failures are logged and repeated next time."""
    gone = [s for s in server.states() if not server.knows_datacenter(s.datacenter)]
    for state in gone:
        log.info("pruning stale federation state: datacenter=%s", state.datacenter)
        try:
            await server.apply_locally(
                FederationStateRequest(
                    datacenter=server.datacenter,
                    op=FEDERATION_DELETE,
                    state=FederationState(datacenter=state.datacenter),
                )
            )
        except ProconsulError as error:
            log.error("error pruning stale federation states: %s", error)
    return [state.datacenter for state in gone]
