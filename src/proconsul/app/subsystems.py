"""Lists the subsystems of a server. They answer all its calls and run all leader routines.

Only this module sees the whole server. Each subsystem gets the context, and the parts that only it needs.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from proconsul.compat.capabilities import Capability
from proconsul.enrolment.agent_ca.endpoints import agent_ca
from proconsul.enrolment.endpoints import enrolment
from proconsul.enrolment.gossip_keys import gossip_keys
from proconsul.federation.membership.generations import generations
from proconsul.federation.membership.machines import machines
from proconsul.federation.primary.following import replication
from proconsul.federation.primary.promotion.endpoints import Promotions, promotion
from proconsul.federation.primary.promotion.handover import catch_up
from proconsul.federation.primary.promotion.plan import Planner
from proconsul.federation.primary.relays import relays
from proconsul.federation.primary.removal.endpoints import removal
from proconsul.federation.states.endpoints import federation_states
from proconsul.federation.status.endpoints import ReportRelay, reports
from proconsul.federation.status.history.endpoints import history
from proconsul.federation.status.history.peers import PeerRecorder
from proconsul.federation.status.history.recorder import Recorder
from proconsul.federation.status.history.service_names import ServiceNames
from proconsul.mesh.ca.endpoints import certificate_authority
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.config_entries.ranking import datacenter_ranking
from proconsul.mesh.intentions.endpoints import intentions
from proconsul.mesh.intentions.migration import intention_migration
from proconsul.mesh.virtual_ips.endpoints import virtual_ips
from proconsul.peering.endpoints import peering
from proconsul.server.acl.endpoints import access_control
from proconsul.server.catalog.coordinates import nearest_datacenters
from proconsul.server.catalog.endpoints import catalog
from proconsul.server.kv.endpoints import key_value_store
from proconsul.server.operator.endpoints import operator
from proconsul.server.queries.endpoints import prepared_queries
from proconsul.server.sessions.endpoints import sessions
from proconsul.server.streaming.endpoints import streaming
from proconsul.server.subsystem import Subsystem, replicators_of

if TYPE_CHECKING:
    from proconsul.app.server import Server


def subsystems(server: Server) -> list[Subsystem]:
    """Returns all subsystems, in the order in which a new leader prepares them."""
    context = server.context
    network = server.network
    wan = server.wan
    datacenters = partial(nearest_datacenters, network.router, wan)
    locator = server.federation.locator if server.federation else None
    found = [
        access_control(context, server.acl),
        operator(context, server.raft, server.views, network, server.standing),
        certificate_authority(context, server.tls),
        agent_ca(context, server.raft, network, server.tls),
        enrolment(context, network.gossip, network.router, server.tls),
        virtual_ips(context),
        intention_migration(context, network.router),
        config_entries(context),
        datacenter_ranking(context, network.router, network.connections.ping),
        intentions(context),
        catalog(context, wan, datacenters),
        peering(context, server.peer_sessions, server.raft),
        key_value_store(context),
        sessions(context),
        streaming(
            context,
            server.publisher,
            lambda datacenter: network.router.server_set(datacenter).has(Capability.VIEWS),
            server.routes,
        ),
        prepared_queries(context, server.acl, datacenters),
        federation_states(context, server.routes, server.gateway_publisher, locator),
    ]
    replicators = replicators_of(found)
    relay = ReportRelay(context, network.router, server.routes)
    status = server.status_reporter
    planner = Planner(context, network.gossip, server.routes, server.role_exchange, replicators)
    promotions = Promotions(
        context, server.raft, planner, partial(catch_up, replicators, server.leadership.reassert)
    )
    recorder = Recorder(context, network, server.routes)
    peers = PeerRecorder(context, server.routes, server.peering_reporter)
    names = ServiceNames(context, network.router, server.routes, server.role_exchange, recorder)
    return [
        promotion(context, promotions, planner, server.role_exchange),
        *found,
        removal(context, network.gossip, server.role_exchange),
        relays(context, network.gossip),
        machines(context, server.raft, network, server.acl, server.membership_exchange),
        history(context, relay, server.acl, recorder, peers, names),
        server.peering_reporter.subsystem(),
        replication(context, replicators),
        gossip_keys(context, server.lan, server.routes),
        server.recovery_gate.subsystem(),
        generations(context, server.raft, server.standing, server.tls),
        server.scheduled_snapshots.subsystem(),
        server.comparison.subsystem(),
        reports(
            context,
            relay,
            status,
            replicators,
            server.raft,
            server.views,
            server.scheduled_snapshots,
        ),
    ]
