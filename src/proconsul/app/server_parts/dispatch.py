"""The fourth stage of a server: it takes calls from the server port to the subsystems' endpoints."""

from __future__ import annotations

from proconsul.app.server_parts.cluster import ClusterParts
from proconsul.app.server_parts.consensus import ConsensusParts
from proconsul.app.server_parts.features import FederationParts, PeeringParts, StateParts
from proconsul.federation.membership.recovery import RecoveryGate
from proconsul.reads.tags import ConditionalReads
from proconsul.rpc.forward import ForwardConfig, Forwarder
from proconsul.rpc.table import EndpointTable
from proconsul.server.context import ServerContext
from proconsul.server.port import ServerPort
from proconsul.server.subsystem import Subsystem


def create_forwarder(
    context: ServerContext,
    cluster: ClusterParts,
    subsystems: list[Subsystem],
    recovery_gate: RecoveryGate,
) -> Forwarder:
    """Returns the receiver of all RPCs of a server."""
    config = context.config
    identity = config.identity
    forwarder = Forwarder(
        ForwardConfig(
            identity.datacenter,
            identity.primary_datacenter,
            config.performance.rpc_hold_timeout_s,
            config.acl.enabled,
            config.limits.rpc_max_conns_per_client,
            context.blocking_limits,
            identity.domain.rstrip(".") if config.verifies_calling_servers else "",
        ),
        cluster.routes,
        EndpointTable(
            context.shared_writes.guard(endpoint)
            for subsystem in subsystems
            for endpoint in subsystem.endpoints
        ),
        context.metrics,
        context.rng,
        cluster.acl.watches,
        cluster.routes.check_write,
        cluster.acl.accessor,
        context.shield,
    )
    forwarder.gate = recovery_gate.check if config.agent_ca.enabled else None
    return forwarder


def create_port(
    consensus: ConsensusParts,
    cluster: ClusterParts,
    forwarder: Forwarder,
    *,
    federation: FederationParts,
    peering: PeeringParts,
    state: StateParts,
) -> tuple[ServerPort, ConditionalReads]:
    """Returns the server port, which is not bound yet, and its dispatcher for reads with entity tags."""
    context = consensus.context
    reads = ConditionalReads(
        forwarder,
        cluster.routes.request_limits,
        context.consistent_read,
        consensus.scope,
        context.metrics,
    )
    port = ServerPort(
        context,
        consensus.protocols,
        consensus.tls,
        forwarder,
        reads,
        consensus.raft,
        state.snapshots,
        cluster.federation,
        cluster.routes,
        state.publisher,
        federation.membership_exchange.serve,
        peering.forwarded_methods,
    )
    return port, reads
