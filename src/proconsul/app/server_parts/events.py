"""The last stage of a server: it passes the events of Raft, gossip and promotions on to the parts."""

import logging
from collections.abc import Callable

from proconsul.app.server_parts.cluster import ClusterParts
from proconsul.app.server_parts.consensus import ConsensusParts
from proconsul.cluster.server_members import server_of
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.gossip.core.serf import MemberEvent, MemberEventKind
from proconsul.gossip.pool import PoolEvent
from proconsul.rpc.forward import Forwarder
from proconsul.server.acl.source import store_source
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server")

_LEADER_GAUGES = (
    "consul.autopilot",
    "consul.leader",
    "consul.federation.replication",
    "consul.session_ttl",
)
"""These are dropped when leadership changes, because old values would mislead alerts."""


class ServerEvents:
    """Handles the events of Raft, gossip and promotions. No handler blocks."""

    def __init__(
        self,
        consensus: ConsensusParts,
        cluster: ClusterParts,
        *,
        forwarder: Forwarder,
        role_exchange: RoleExchange,
        on_member_event: Callable[[bool, PoolEvent], None] | None,
    ) -> None:
        self._context = consensus.context
        self._raft = consensus.raft
        self._readiness = consensus.readiness
        self._cluster = cluster
        self._forwarder = forwarder
        self._role_exchange = role_exchange
        self._on_member_event = on_member_event

    def leadership_changed(self, is_leader: bool) -> None:
        """Starts or stops the leader routines."""
        self._context.metrics.gauge("consul.server.isLeader", int(is_leader))
        self._context.metrics.forget_gauges(_LEADER_GAUGES)
        if self._cluster.federation is not None:
            self._cluster.federation.locator.set_leader(is_leader)
        self._cluster.leadership.changed(is_leader)

    def forked(self, index: int) -> None:
        """Sets the data aside, because the log differs from the leader's from `index` on."""
        self._cluster.standing.set_aside(
            f"its committed entries from {index} on are unknown to the leader, whose voters must have been"
            " restored from older disks"
        )

    def leader_changed(self, server_id: str, address: str) -> None:
        """Wakes the calls that wait for a leader. `address` is empty if there is none."""
        self._cluster.standing.look_again()
        self._forwarder.leader_changed()
        if address:
            self._readiness.leader_appeared()
            log.info("New leader elected: id=%s address=%s", server_id, address)
            self._cluster.network.gossip.look_for_missing()

    def primary_changed(self) -> None:
        """Follows a promotion."""
        self._forwarder.primary_datacenter = self._context.config.identity.primary_datacenter
        self._choose_acl_source()
        if self._cluster.federation is not None:
            self._cluster.federation.primary_changed()
        self._cluster.leadership.restart()

    def stall_changed(self) -> None:
        """Stops or resumes using the local state, when it falls behind or catches up."""
        self._choose_acl_source()
        if self._readiness.stall.is_behind:
            self._context.store.release_watchers()

    def member_event(self, is_wan: bool, event: PoolEvent) -> None:
        """Handles an unverified event of either gossip pool."""
        if isinstance(event, MemberEvent):
            self._role_exchange.hints.members_changed(event)
            if is_wan:
                self._wan_members_changed(event)
        if self._on_member_event is not None:
            self._on_member_event(is_wan, event)

    def verified_event(self, event: MemberEvent) -> None:
        """Handles a change of the verified members of this datacenter."""
        self._cluster.leadership.members_changed(event)
        is_alive = event.kind in (MemberEventKind.JOIN, MemberEventKind.UPDATE)
        if is_alive and any(map(server_of, event.members)):
            self._context.replicas.remembered.update(
                self._cluster.network.gossip.verified_lan.servers(),
                (peer.id for peer in self._raft.configuration()[0].servers),
            )
            self._cluster.bootstrapper.server_joined()
            self._cluster.standing.look_again()

    def contacted(self, address: str) -> None:
        """Checks the lineage of a server that has contacted our Raft."""
        self._cluster.standing.look_again(address)

    def _choose_acl_source(self) -> None:
        identity = self._context.config.identity
        is_behind = self._readiness.stall.is_behind
        asked = identity.datacenter if is_behind else identity.primary_datacenter
        self._cluster.acl.use(store_source(self._context), asked)

    def _wan_members_changed(self, event: MemberEvent) -> None:
        identity = self._context.config.identity
        for datacenter in {member.tags.get("dc", "") for member in event.members}:
            if event.kind is MemberEventKind.JOIN and datacenter == identity.primary_datacenter:
                self._context.primary_appeared.fire()
            has_alive = self._cluster.network.gossip.wan_index.has_alive(datacenter)
            is_lost = event.kind is MemberEventKind.FAILED and not has_alive
            if is_lost and datacenter not in {identity.datacenter, *self._context.distant}:
                # Saves the next call the time to find out.
                error = ProconsulError("gossip reaches none of its servers")
                self._cluster.routes.outages.suspect(datacenter, error)
