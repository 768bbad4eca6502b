"""The third stage of a server: the parts of each feature that are used outside of one subsystem.

`app.subsystems` creates the others.
"""

import asyncio
from collections.abc import Iterator
from functools import partial

from proconsul.app.server_parts.cluster import ClusterParts
from proconsul.app.server_parts.consensus import ConsensusParts
from proconsul.app.server_parts.cycles import Cycles
from proconsul.compat.capabilities import Capability
from proconsul.enrolment.invitations import is_invited
from proconsul.federation.groups.endpoints import GroupCatalog
from proconsul.federation.groups.follower import MemberRoutes
from proconsul.federation.groups.reads import GroupReads
from proconsul.federation.membership.condition import ConditionObserver
from proconsul.federation.membership.exchange import MembershipExchange
from proconsul.federation.membership.recovery import SnapshotRecovery
from proconsul.federation.membership.restore import amendment
from proconsul.federation.membership.spread import RecordSpreader
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.federation.states.anti_entropy import FederationStateAntiEntropy
from proconsul.federation.status.history.recorder import Recorder
from proconsul.federation.status.reporter import StatusReporter
from proconsul.federation.transport.links import LinkMonitor
from proconsul.federation.transport.sites import SiteRoster
from proconsul.peering.restore import peering_amendment
from proconsul.peering.status.reporter import PeeringReporter
from proconsul.peering.streams import PeeringStreams
from proconsul.peering.tracker import StreamTracker
from proconsul.rpc.gate import CallGate
from proconsul.runtime.workers import load
from proconsul.server.catalog.coordinates import nearest_datacenters
from proconsul.server.context import ServerContext
from proconsul.server.integrity.comparison import ReplicaComparison
from proconsul.server.operator.restore import Restorer
from proconsul.server.operator.snapshots import Snapshots
from proconsul.server.scheduled_snapshots.schedule import ScheduledSnapshots
from proconsul.server.streaming.publisher import EventPublisher
from proconsul.server.subsystem import findings_of, replicators_of
from proconsul.state.amendment import Amendment
lazy from proconsul.mesh.ca.restore import mesh_amendment
lazy from proconsul.peering.acceptor import Acceptor
lazy from proconsul.rpc.grpc.service import GrpcMethod


class FederationParts:
    """Exchanges gateways, roles and membership with other datacenters, and reports on that."""

    def __init__(self, consensus: ConsensusParts, cluster: ClusterParts, cycles: Cycles) -> None:
        context = consensus.context
        gossip = cluster.network.gossip
        tunnel = cluster.federation
        self.gateway_publisher = FederationStateAntiEntropy(context)
        self.role_exchange = RoleExchange(context, cluster.network, cluster.routes)
        self.membership_exchange = MembershipExchange(
            context,
            router=consensus.router,
            routes=cluster.routes,
            dialer=tunnel.dialer.for_probes() if tunnel else consensus.direct,
            roles=self.role_exchange,
            keyring=gossip.wan.keyring if gossip.wan else None,
        )
        self.detoured = tunnel.locator.detoured if tunnel else ()
        bypassed = tunnel.locator.bypassed if tunnel else ()
        self.links = LinkMonitor(
            context, cluster.network.pings, cluster.routes, self.detoured, bypassed
        )
        self.sites = SiteRoster(
            context, consensus.router, self.links, self.membership_exchange.has_called_since
        )
        self.spreader = RecordSpreader(
            context, consensus.router, self.membership_exchange, self.sites
        )
        self.recorder = Recorder(context, cluster.network, self.links)
        if tunnel:
            tunnel.on_retire = self.membership_exchange.renew
        self.status_reporter = StatusReporter(
            context,
            network=cluster.network,
            routes=cluster.routes,
            tls=consensus.tls,
            federation=tunnel,
            publisher=self.gateway_publisher,
            with_other_gossip_key=self.membership_exchange.with_other_gossip_key,
            replicators=lambda: replicators_of(cycles.subsystems.get()),
            findings=lambda: findings_of(cycles.subsystems.get()),
            standing=cluster.standing,
            unresponsive=self.recorder.silent,
            last_seen=self.recorder.last_seen,
            has_called_since=self.membership_exchange.has_called_since,
        )
        self.recovery = SnapshotRecovery(context, gossip.lan, self.membership_exchange)
        self.condition = ConditionObserver(
            context,
            raft=consensus.raft,
            has_caught_up=cluster.routes.heard_from_leader,
            exchanged=self.membership_exchange.exchanged_at,
            reconnect=self.membership_exchange.reconnect,
        )
        hold_s = context.config.performance.rpc_hold_timeout_s
        self.gate = CallGate(self.condition, cluster.routes, hold_s)
        context.groups.other_datacenters = self.sites.others
        context.groups.is_invited = partial(is_invited, context)
        self.groups = _group_catalog(consensus, cluster, cycles)


def _group_catalog(
    consensus: ConsensusParts, cluster: ClusterParts, cycles: Cycles
) -> GroupCatalog:
    context = consensus.context
    router = consensus.router

    def has_channels(member: str) -> bool:
        if member == context.datacenter:
            return True
        return not context.is_branch and router.server_set(member).has(Capability.VIEWS)

    routes = MemberRoutes(
        cycles.call_as_client,
        has_channels,
        cluster.routes.outages,
        consensus.scope,
        asyncio.get_running_loop().time(),
    )
    return GroupCatalog(
        context,
        GroupReads(context, routes, cluster.acl, cluster.routes),
        partial(nearest_datacenters, router, cluster.network.gossip),
    )


class PeeringParts:
    """Keeps the streams to peers, and reports on them."""

    def __init__(self, consensus: ConsensusParts, cluster: ClusterParts, gate: CallGate) -> None:
        context = consensus.context
        self._routes = cluster.routes
        self._gate = gate
        self._direct = consensus.direct
        self.tracker = StreamTracker()
        self.streams = PeeringStreams(context, self.tracker)
        self.reporter = PeeringReporter(context, self.tracker, cluster.routes, consensus.router)

    async def acceptor(self) -> Acceptor:
        """Returns the methods that peers call. It loads protobuf."""
        await load("proconsul.peering.acceptor")
        return Acceptor(self.streams, self._routes.leader, self._direct, self._gate)

    async def forwarded_methods(self) -> list[GrpcMethod]:
        """Returns the methods that followers forward to the leader's server port."""
        return [(await self.acceptor()).exchange_method()]


class StateParts:
    """Streams, saves, restores and compares the replicated state."""

    def __init__(self, consensus: ConsensusParts, cluster: ClusterParts, gate: CallGate) -> None:
        context = consensus.context
        raft = consensus.raft
        readiness = consensus.readiness
        self.publisher = EventPublisher(
            context.store, cluster.acl, readiness.has_caught_up, context.datacenter
        )
        restorer = Restorer(
            context,
            raft=raft,
            leadership=cluster.leadership,
            tokens=cluster.acl,
            amendments=partial(_amendments, context),
            gate=gate,
        )
        self.snapshots = Snapshots(context, raft, cluster.routes, cluster.network.dialer, restorer)
        self.scheduled_snapshots = ScheduledSnapshots(context, raft, self.snapshots)
        self.comparison = ReplicaComparison(
            context,
            raft=raft,
            readiness=readiness,
            network=cluster.network,
            standing=cluster.standing,
        )


def _amendments(context: ServerContext) -> Iterator[Amendment | None]:
    # The order matters: the first two recognise our own snapshots by the rows that later ones replace.
    yield peering_amendment(context.store, context.unix_ns())
    if context.config.connect.enabled:
        yield mesh_amendment(context)
    yield amendment(context)
