"""The parts of the federation's status report that need no probes."""

import asyncio
from collections.abc import Iterator, Sequence

from proconsul.domain.catalog.types import CRITICAL, META_WAN_FEDERATION, CheckServiceNode
from proconsul.domain.federation.states import FederationState, usable
from proconsul.federation.status.probed_route import FoundBy, Probe, StateSummary, UnusableGateway
from proconsul.federation.status.status_report import ReplicationRow
from proconsul.federation.status.vantage import Vantage
from proconsul.federation.transport.locator import Gateway
from proconsul.server.replication.replicator import ReplicationStatus
from proconsul.util.address import host_port
from proconsul.util.clock import rfc3339


def replication_row(status: ReplicationStatus) -> ReplicationRow:
    """Returns the state of this server's loop, without the problems that only the leader knows."""
    return ReplicationRow(
        running=status.running,
        last_success=rfc3339(status.last_success),
        last_failure=rfc3339(status.last_failure),
        last_error=status.last_error,
        failures_in_a_row=status.failures_in_a_row,
        remote_index=status.remote_index,
        lag_states=status.lag,
        lag_indexes=status.lag_indexes,
    )


def state_summary(state: FederationState) -> StateSummary:
    """Counts the gateways of a federation state."""
    nodes = state.mesh_gateways or []
    indexes = (state.modify_index, state.primary_modify_index)
    return StateSummary(len(nodes), len(usable(nodes)), *indexes)


def unusable_gateways(nodes: Sequence[CheckServiceNode]) -> Iterator[UnusableGateway]:
    """Yields the registered gateways that are not used, with the reason."""
    good = {id(node) for node in usable(nodes)}
    for node in nodes:
        if id(node) in good:
            continue
        critical = [check for check in node.checks or () if check.status == CRITICAL]
        if critical:
            reason = f"critical check {critical[0].check_id!r}: {critical[0].output}".rstrip(": ")
        else:
            reason = f"no service meta {META_WAN_FEDERATION}=1: started without -expose-servers"
        yield UnusableGateway(host_port(node.best_address(wan=False)), reason)


def gateway_probe(
    server: Vantage, datacenter: str, gateway: Gateway, used: Sequence[Gateway]
) -> Probe:
    """Returns what normal calls have shown about a gateway that leads to `datacenter`."""
    now = asyncio.get_running_loop().time()
    failed = server.locator is not None and server.locator.is_failed(gateway, datacenter, now)
    # Within our own datacenter, servers are dialled without gateways
    last_dial = "none" if datacenter == server.datacenter else "failed" if failed else "ok"
    return Probe(
        datacenter=datacenter,
        kind=FoundBy.GATEWAY,
        address=str(gateway),
        source=gateway.source.value,
        last_dial=last_dial,
        used=gateway in used,
    )
