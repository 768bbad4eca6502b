"""The fourth stage of a server: it routes calls from the server port to the subsystems' endpoints."""

from functools import partial

from proconsul.app.server_parts.cluster import ClusterParts
from proconsul.app.server_parts.consensus import ConsensusParts
from proconsul.app.server_parts.features import FederationParts, PeeringParts, StateParts
from proconsul.diagnostics.sites.history.observing import ChangeObserver
from proconsul.domain.federation.server_names import server_name
from proconsul.federation.branch_copies.forwarded_writes import check_branch_write
from proconsul.federation.branch_lookups.remote_catalog import RemoteCatalog
from proconsul.reads.tags import ConditionalReads
from proconsul.rpc.branch_hooks import branch_hooks
from proconsul.rpc.delta import delta_hooks
from proconsul.rpc.forward import ForwardConfig, Forwarder
from proconsul.rpc.from_branch.gate import BranchLimits
from proconsul.rpc.hooks import CallHooks
from proconsul.rpc.serve import LocalCalls
from proconsul.rpc.table import EndpointTable
from proconsul.server.context import ServerContext
from proconsul.server.port import ServerPort
from proconsul.server.subsystem import Subsystem


def routing_subsystems(
    context: ServerContext, cluster: ClusterParts, federation: FederationParts
) -> list[Subsystem]:
    """Returns the features that have no methods of their own, but change how others are routed."""
    membership = context.membership
    own_name = server_name(context.datacenter, context.config.identity.domain)
    limits = BranchLimits(context.metrics, own_name, membership.branch_of)
    membership.forget_removed_in(limits.quotas)
    branches = branch_hooks(
        limits,
        context.datacenter,
        primary=lambda: context.config.identity.primary_datacenter,
        is_branch=lambda name: membership.roles.is_branch(name),  # noqa: PLW0108 - they are replaced
        remote_catalog=RemoteCatalog(context, cluster.acl).endpoints(),
    )
    groups = CallHooks(check=federation.groups.check, resolve=federation.groups.endpoint)
    releases = CallHooks(
        check_remote_write=partial(check_branch_write, context),
        adapt_write=cluster.network.router.adapt_write,
    )
    all_hooks = branches, groups, releases, delta_hooks()
    return [Subsystem(endpoints=(), hooks=hooks) for hooks in all_hooks]


def create_forwarder(
    context: ServerContext,
    cluster: ClusterParts,
    subsystems: list[Subsystem],
    federation: FederationParts,
) -> Forwarder:
    """Returns the receiver of all RPCs of a server."""
    config = context.config
    identity = config.identity
    observer = ChangeObserver(context, cluster.acl)
    return Forwarder(
        config=ForwardConfig(
            datacenter=identity.datacenter,
            primary_datacenter=identity.primary_datacenter,
            hold_s=config.performance.rpc_hold_timeout_s,
            acls=config.acl.enabled,
            conns_per_client=config.limits.rpc_max_conns_per_client,
            blocking=context.blocking_limits,
        ),
        server=cluster.routes,
        table=EndpointTable(
            context.shared_writes.guard(observer.observe(endpoint))
            for subsystem in subsystems
            for endpoint in subsystem.endpoints
        ),
        metrics=context.metrics,
        rng=context.rng,
        local=LocalCalls(
            tokens=cluster.routes,
            gate=federation.gate,
            metrics=context.metrics,
            token_watches=cluster.acl.watches,
            shield=context.shield,
            accessor=cluster.acl.accessor,
        ),
        check_write=cluster.routes.check_write,
        hooks=[subsystem.hooks for subsystem in subsystems if subsystem.hooks],
    )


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
        forwarder=forwarder,
        limits=cluster.routes.request_limits,
        consistent_read=context.consistent_read,
        scope=consensus.scope,
        metrics=context.metrics,
    )
    port = ServerPort(
        context,
        own=consensus.protocols,
        tls=consensus.tls,
        forwarder=forwarder,
        gate=federation.gate,
        reads=reads,
        raft=consensus.raft,
        snapshots=state.snapshots,
        tunnel=cluster.federation,
        routes=cluster.routes,
        publisher=state.publisher,
        on_membership=federation.membership_exchange.serve,
        feature_methods=peering.forwarded_methods,
    )
    return port, reads
