"""Lists the subsystems of a server. They answer all its calls and run all leader routines.

Each subsystem gets the context, and the parts that only it needs.
"""

from collections.abc import Mapping
from functools import partial

from proconsul.app.server_parts.cluster import ClusterParts
from proconsul.app.server_parts.consensus import ConsensusParts
from proconsul.app.server_parts.dispatch import routing_subsystems
from proconsul.app.server_parts.features import FederationParts, PeeringParts, StateParts
from proconsul.compat.capabilities import Capability
from proconsul.diagnostics.review.endpoint import reviews
from proconsul.diagnostics.sites.endpoints import site_findings
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.enrolment.agent_ca.endpoints import agent_ca
from proconsul.enrolment.endpoints import enrolment
from proconsul.enrolment.failover import undecided
from proconsul.enrolment.gossip_keys import gossip_keys
from proconsul.federation.branch_copies.endpoints import branch_copies
from proconsul.federation.branch_lookups.endpoint import branch_lookups
from proconsul.federation.groups.findings import group_findings
from proconsul.federation.membership.confinement import confinement
from proconsul.federation.membership.generations import generations
from proconsul.federation.membership.machines import machines
from proconsul.federation.membership.removed_people import removed_people
from proconsul.federation.primary.following import replication
from proconsul.federation.primary.promotion.endpoints import Promotions, promotion
from proconsul.federation.primary.promotion.handover import catch_up
from proconsul.federation.primary.promotion.plan import Planner
from proconsul.federation.primary.relays import relays
from proconsul.federation.primary.removal.endpoints import removal
from proconsul.federation.shared_keys.endpoints import shared_keys
from proconsul.federation.states.endpoints import federation_states
from proconsul.federation.status.endpoints import ReportRelay, reports
from proconsul.federation.status.history.endpoints import history
from proconsul.federation.status.history.service_names import ServiceNames
from proconsul.federation.sync.arrival import arrival
from proconsul.federation.sync.endpoints import synchronisation
from proconsul.federation.sync.lists.endpoints import list_replication
from proconsul.federation.sync.publisher import ChangePublisher
from proconsul.federation.transport.links import link_reports
from proconsul.mesh.ca.endpoints import certificate_authority
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.config_entries.ranking import datacenter_ranking
from proconsul.mesh.edge.acme.routine import acme_certificates
from proconsul.mesh.edge.inspection.endpoints import edge_inspection
from proconsul.mesh.edge.statuses import gateway_statuses
from proconsul.mesh.intentions.endpoints import intentions
from proconsul.mesh.intentions.migration import intention_migration
from proconsul.mesh.intentions.reach import reach
from proconsul.mesh.traffic.endpoints import live_traffic
from proconsul.mesh.virtual_ips.endpoints import virtual_ips
from proconsul.peering.endpoints import peering
from proconsul.server.acl.endpoints import access_control
from proconsul.server.acl.other_sites import OtherSites
from proconsul.server.catalog.coordinates import nearest_datacenters
from proconsul.server.catalog.endpoints import catalog
from proconsul.server.kv.endpoints import key_value_store
from proconsul.server.operator.endpoints import operator
from proconsul.server.queries.endpoints import prepared_queries
from proconsul.server.replication.replicator import Replicator
from proconsul.server.sessions.endpoints import sessions
from proconsul.server.streaming.endpoints import streaming
from proconsul.server.subsystem import Subsystem, replicators_of


def subsystems(
    consensus: ConsensusParts,
    cluster: ClusterParts,
    *,
    federation: FederationParts,
    peers: PeeringParts,
    state: StateParts,
) -> list[Subsystem]:
    """Returns all subsystems, in the order in which a new leader prepares them."""
    context = consensus.context
    network = cluster.network
    names = ServiceNames(
        context,
        router=network.router,
        routes=cluster.routes,
        exchange=federation.role_exchange,
        recorder=federation.recorder,
    )
    publisher = ChangePublisher(context)
    sites = OtherSites(
        federation.sites.others, federation.sites.absence, lambda: names.lists, publisher.has_stated
    )
    core = [
        access_control(context, cluster.acl, sites),
        *_core_subsystems(consensus, cluster, federation, peers, state, sites),
    ]
    replicators = replicators_of(core)
    relay = ReportRelay(context, network.router, cluster.routes)
    return [
        _promotion(consensus, cluster, federation, replicators),
        *core,
        removal(context, network.gossip, federation.role_exchange, federation.sites),
        confinement(context, network.gossip, federation.spreader),
        relays(context, network.gossip),
        machines(
            context,
            raft=consensus.raft,
            network=network,
            resolver=cluster.acl,
            spreader=federation.spreader,
        ),
        history(context, tokens=cluster.acl, recorder=federation.recorder, names=names),
        reach(context, sites),
        peers.reporter.subsystem(),
        branch_copies(context),
        replication(context, replicators),
        synchronisation(context, replicators, publisher),
        arrival(context, network.router, federation.sites, publisher, federation.spreader.spread),
        removed_people(context, network.router, federation.sites),
        gossip_keys(context, network.gossip.lan, cluster.routes),
        federation.condition.subsystem(),
        federation.recovery.subsystem(),
        federation.status_reporter.obstacles.subsystem(),
        generations(context, consensus.raft, cluster.standing, consensus.tls),
        state.scheduled_snapshots.subsystem(),
        state.comparison.subsystem(),
        reports(
            context,
            relay=relay,
            tokens=cluster.acl,
            reporter=federation.status_reporter,
            replicators=replicators,
            raft=consensus.raft,
            views=cluster.views,
            snapshots=state.scheduled_snapshots,
            undecided=partial(undecided, context),
        ),
        *site_findings(
            SiteParts(
                context=context,
                network=network,
                routes=cluster.routes,
                views=cluster.views,
                tls=consensus.tls,
                tokens=cluster.acl,
                reporter=federation.status_reporter,
                recorder=federation.recorder,
                peering=peers.reporter,
                snapshots=state.scheduled_snapshots,
                detoured=federation.detoured,
            )
        ),
        *routing_subsystems(context, cluster, federation),
    ]


def _core_subsystems(
    consensus: ConsensusParts,
    cluster: ClusterParts,
    federation: FederationParts,
    peers: PeeringParts,
    state: StateParts,
    sites: OtherSites,
) -> list[Subsystem]:
    """Returns the subsystems that serve the datacenter's data. Only these and the ACLs have replicators."""
    context = consensus.context
    network = cluster.network
    datacenters = partial(nearest_datacenters, network.router, network.gossip)
    locator = cluster.federation.locator if cluster.federation else None
    return [
        operator(
            context,
            raft=consensus.raft,
            views=cluster.views,
            network=network,
            standing=cluster.standing,
        ),
        certificate_authority(context, consensus.tls, cluster.acl),
        agent_ca(context, consensus.raft, network, consensus.tls),
        enrolment(context, network.gossip, network.router, consensus.tls, sites),
        virtual_ips(context),
        intention_migration(context, network.router),
        config_entries(context),
        gateway_statuses(context),
        datacenter_ranking(context, network.router, network.pings),
        intentions(context),
        reviews(context),
        list_replication(context),
        acme_certificates(context),
        live_traffic(context, network.gossip.lan),
        edge_inspection(context),
        catalog(context, network.gossip, datacenters),
        peering(context, peers.streams, consensus.raft),
        branch_lookups(context),
        group_findings(context),
        key_value_store(context),
        shared_keys(context, federation.sites.others, lambda: consensus.raft.applied_index),
        sessions(context, federation.gate.holds_writes),
        streaming(
            context,
            state.publisher,
            lambda datacenter: network.router.server_set(datacenter).has(Capability.VIEWS),
            cluster.routes,
        ),
        prepared_queries(context, cluster.acl, datacenters),
        federation_states(context, cluster.routes, federation.gateway_publisher, locator),
        link_reports(federation.links),
    ]


def _promotion(
    consensus: ConsensusParts,
    cluster: ClusterParts,
    federation: FederationParts,
    replicators: Mapping[str, Replicator],
) -> Subsystem:
    context = consensus.context
    planner = Planner(
        context,
        gossip=cluster.network.gossip,
        routes=cluster.routes,
        exchange=federation.role_exchange,
        replicators=replicators,
    )
    promotions = Promotions(
        context,
        consensus.raft,
        planner,
        partial(catch_up, replicators, cluster.leadership.reassert),
    )
    return promotion(context, promotions, planner, federation.role_exchange)
