"""The second stage of a server: gossip, the routes to other servers, and its place in the quorum."""

from collections.abc import Sequence
from functools import partial

from proconsul.app.server_parts.consensus import ConsensusParts
from proconsul.app.server_parts.cycles import Cycles
from proconsul.federation.transport.gateway_federation import Federation
from proconsul.server import lost_state
from proconsul.server.acl.source import resolver
from proconsul.server.leadership.leader import LeaderRoutines, ServerLeadership
from proconsul.server.lifecycle.bootstrap import Bootstrapper, founding_refusal
from proconsul.server.network import ServerNetwork
from proconsul.server.operator.admission import QuorumGuard
from proconsul.server.operator.status import RaftViews
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.routes import ServerRoutes
from proconsul.server.standing.keeper import Standing
from proconsul.server.standing.poll import ServerPoll
from proconsul.wire.raft import RaftPeer


class ClusterParts:
    """Connects a server to the others. It binds `cycles.gossip`, and starts nothing."""

    def __init__(self, consensus: ConsensusParts, cycles: Cycles) -> None:
        context = consensus.context
        config = context.config
        raft = consensus.raft
        readiness = consensus.readiness
        self.federation: Federation | None = None
        """The route through mesh gateways; None if servers reach each other directly."""
        if config.federates_through_gateways and consensus.tls is not None:
            self.federation = Federation(
                context, consensus.tls, consensus.direct, cycles.gossip.get
            )
        self.network = _create_network(consensus, self.federation, cycles)
        gossip = self.network.gossip
        cycles.gossip.bind(gossip)

        self.poll = ServerPoll(config, self.network)
        self.standing = Standing(
            context,
            raft=raft,
            poll=self.poll,
            directory=consensus.disk.directory,
            stop=consensus.fail,
            announce_cluster=gossip.set_cluster,
        )
        self.bootstrapper = _create_bootstrapper(consensus, self.network, self.standing)
        self.acl = resolver(context)
        self.routes = ServerRoutes(
            context,
            raft=raft,
            readiness=readiness,
            network=self.network,
            tokens=self.acl,
            scope=consensus.scope,
        )
        self.guard = QuorumGuard(context, raft, gossip.servers_for)
        self.views = RaftViews(
            raft,
            gossip.servers_for,
            self.guard.avoids_promotion,
            lambda: readiness.stall.duration_s,
        )
        self.leadership = ServerLeadership(
            consensus.scope, readiness, partial(_create_leader_routines, consensus, gossip, cycles)
        )


def _create_network(
    consensus: ConsensusParts, federation: Federation | None, cycles: Cycles
) -> ServerNetwork:
    return ServerNetwork(
        consensus.context,
        own=consensus.protocols,
        router=consensus.router,
        direct=consensus.direct,
        tunnel=federation,
        on_member_event=lambda is_wan, event: cycles.events.get().member_event(is_wan, event),
        on_verified=lambda event: cycles.events.get().verified_event(event),
    )


def _create_bootstrapper(
    consensus: ConsensusParts, network: ServerNetwork, standing: Standing
) -> Bootstrapper:
    config = consensus.context.config

    async def bootstrap(servers: Sequence[RaftPeer]) -> None:
        if refusal := founding_refusal(consensus.context.config):
            consensus.fail(refusal)
        else:
            await standing.bootstrap(servers)

    return Bootstrapper(
        identity=config.identity,
        expect=0 if config.read_replica else config.bootstrap_expect,
        raft=consensus.raft,
        bootstrap=bootstrap,
        pool=network.connections,
        servers=network.gossip.lan_servers,
        is_settled=lambda: network.gossip.verified_lan.is_settled,
        scope=consensus.scope,
        has_had_leader=partial(lost_state.has_had_leader, consensus.context),
    )


def _create_leader_routines(
    consensus: ConsensusParts, gossip: ServerGossip, cycles: Cycles
) -> LeaderRoutines:
    return LeaderRoutines(
        consensus.context,
        raft=consensus.raft,
        gossip=gossip,
        readiness=consensus.readiness,
        subsystems=cycles.subsystems.get(),
    )
