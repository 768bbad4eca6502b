"""Observes what `rpc.policy` needs to know about this server and its callers. It refuses nothing itself.

A server that has just started may have an old membership record, or a superseded generation
. One that was paused may be superseded, too. A revoked server counts as replaced, because nobody
would show it a later generation.

A revoked server gets no copy of the record, so the exchange or its readmission shows it only its own
revocation. After a start, the wait of 15 s for another datacenter begins with the first election, since no
gateway starts before there is a quorum. In a longer partition, a replaced quorum accepts writes, and sets
them aside at the first contact.

A write is *protected* by the wait unless its declaration says otherwise. The exceptions are certificates,
changes of the leader, and writes of which a successor misses nothing. Restores and the secrets of peers count
as writes. The leader's own routines acknowledge nothing, and do not wait.
"""

import asyncio
import math
from collections.abc import Callable, Collection

from proconsul.cluster.peer_admission import PeerAdmission, datacenters_of
from proconsul.domain.catalog.types import SERF_CHECK_ID
from proconsul.domain.enrolment.machines import serves_federation
from proconsul.domain.federation.generations import superseding
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_name
from proconsul.domain.federation.membership_rows import Revoked
from proconsul.domain.federation.recovery import RECOVERY
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.federation.server_names import is_server_name
from proconsul.federation.membership.pauses import PauseDetector
from proconsul.net.stream import PeerInfo
from proconsul.raft.node import RaftNode
from proconsul.rpc.blocking import next_change
from proconsul.rpc.policy import CallSender, CallStage, ServerCondition
from proconsul.rpc.table import Access, Method
from proconsul.server import lost_state
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem

CONFIRM_S = 15.0
"""How long writes wait for another datacenter once there is a leader. It must also work without any."""
_ORDINARY = ServerCondition()


class ConditionObserver:
    """Reads the facts at each call. A task would be too late: the news of a successor also ends the wait."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        has_caught_up: Callable[[], bool],
        exchanged: Collection[str],
        reconnect: Callable[[], Collection[str]],
    ) -> None:
        """`exchanged` grows by each datacenter with which this server exchanges the record.

        `reconnect` starts new exchanges, and returns a collection that grows only by those.
        """
        self._context = context
        self._raft = raft
        self._has_caught_up = has_caught_up
        self._exchanged = exchanged
        self._reconnect = reconnect
        self._confirmed_by = exchanged
        """The datacenters that have shown their record since the start, or since the last pause."""
        self._pauses = PauseDetector(self._confirm_again)
        self._is_managed = context.config.agent_ca.enabled
        self._verifies_servers = context.config.verifies_calling_servers
        self._has_old_record = True
        self._awaited: tuple[str, ...] = ()
        self._confirm_until = math.inf
        """Infinite until the first leader, and 0 once the wait for another datacenter is over."""
        self._checked: dict[bool, Membership] = {}
        """The last record that did not replace this server, by whether it was the leader."""

    def subsystem(self) -> Subsystem:
        """Returns the loops. There are none without the managed CA."""
        loops = {"recovery": self._follow_recovery, "pauses": self._pauses.run}
        return Subsystem([], loops=loops if self._is_managed else {})

    def condition(self) -> ServerCondition:
        """Returns this server's present condition, except for its leadership and a handover."""
        if not self._is_managed:
            return _ORDINARY
        context = self._context
        self._pauses.check()
        if self._has_old_record and self._has_received_record():
            context.membership.refresh()
            self._has_old_record = False
        return ServerCondition(
            datacenter=context.datacenter,
            has_old_record=self._has_old_record,
            emptiness=lost_state.explain(context.datacenter) if context.is_empty else "",
            awaited=self._awaited,
            may_be_replaced=self._confirm_until > 0 and self._may_be_replaced(),
            replacement=self._describe_replacement(),
        )

    def sender(self, method: Method, peer: PeerInfo, branch: str, stage: CallStage) -> CallSender:
        """Describes a peer. It leaves out the facts that cannot matter, since some need a search."""
        if stage is CallStage.IDENTIFY:
            return self._origin(peer)
        return CallSender(
            is_server=method.access is Access.SERVERS and self._is_server(peer),
            is_listed=method.needs_listing and self._is_listed(peer),
            is_bystander=bool(self._awaited) and self._is_bystander(peer),
            branch=branch,
        )

    @property
    def datacenter(self) -> str:
        return self._context.datacenter

    def has_agent(self, node: str) -> bool:
        """Returns True for an enrolled machine of this datacenter, and for a member of its gossip pool."""
        context = self._context
        rows = lookup(context.membership.current.machines, by_name, (self.datacenter, node.lower()))
        return bool(rows or context.store.catalog.check(node, SERF_CHECK_ID))

    def _origin(self, peer: PeerInfo) -> CallSender:
        identity = self._context.config.identity
        is_local = datacenters_of(peer, identity.domain) == {identity.datacenter}
        if is_local or not (peer.key_id and self._is_managed):
            return CallSender()
        refusal = PeerAdmission(self._context.membership.refresh(), identity).refusal(peer)
        return CallSender(is_remote=True, exclusion=str(refusal or ""))

    def _is_server(self, peer: PeerInfo) -> bool:
        domain = self._context.config.identity.domain.rstrip(".")
        return not self._verifies_servers or any(
            is_server_name(name, domain) for name in peer.dns_names
        )

    def _is_listed(self, peer: PeerInfo) -> bool:
        members = self._context.membership.current.members()
        return not self._is_managed or any(machine.key_id == peer.key_id for machine in members)

    def _is_bystander(self, peer: PeerInfo) -> bool:
        """A caller without a certificate is none, because it may enrol a gateway."""
        own = self._context.membership.current.members(self._context.datacenter)
        return bool(peer.key_id) and not any(
            machine.key_id == peer.key_id and serves_federation(machine.roles) for machine in own
        )

    def _has_received_record(self) -> bool:
        identity = self._context.config.identity
        sources = identity.datacenter, identity.primary_datacenter
        return self._has_caught_up() or any(name in self._exchanged for name in sources)

    def _describe_replacement(self) -> str:
        record = self._context.membership.current
        raft = self._raft
        is_leader = raft.is_leader
        if record is self._checked.get(is_leader):
            return ""
        name = self._context.datacenter
        if self._is_revoked(record):
            return f"this server is revoked: stop it, and use another one of {name}"
        if is_leader and (later := superseding(record, name, raft.lineage, raft.last_term)):
            return f"{name} was recovered without this server: use {later.node}"
        self._checked = {is_leader: record}
        return ""

    def _is_revoked(self, record: Membership) -> bool:
        identity = self._context.config.identity
        own = identity.datacenter, identity.node_name.lower()
        rows = lookup(record.machines, by_name, own)
        was_listed = rows or record.is_pruned_name(*own)
        return bool(was_listed) and all(
            record.revocation(Revoked.MACHINE, machine.enrolment_id)
            or record.revocation(Revoked.KEY, machine.key_id)
            for machine in rows
        )

    def _confirm_again(self) -> None:
        self._confirmed_by = self._reconnect()
        self._confirm_until = asyncio.get_running_loop().time() + CONFIRM_S

    def _may_be_replaced(self) -> bool:
        """Lost servers that return as a quorum elect a leader, and only others know of their successor."""
        context = self._context
        now = asyncio.get_running_loop().time()
        # No gateway starts without a leader, so the time before the election must not count.
        if context.is_leader or self._has_caught_up():
            self._confirm_until = min(self._confirm_until, now + CONFIRM_S)
        is_over = now >= self._confirm_until
        if is_over or any(name != context.datacenter for name in self._confirmed_by):
            self._confirm_until = 0
            return False
        # A follower commits nothing, and its calls are decided again if it leads.
        if not context.is_leader:
            return False
        has_caught_up = self._has_caught_up()
        record = context.membership.refresh()
        has_others = any(
            machine.datacenter != context.datacenter and record.is_active(machine)
            for machine in record.servers()
        )
        if has_caught_up and record.machines and not has_others:
            self._confirm_until = 0  # A datacenter that it enrols from now on knows no successor.
        return has_others

    async def _follow_recovery(self) -> None:
        while True:
            found = self._context.store.metadata.get(RECOVERY)
            self._awaited = found.value.awaited if found.value else ()
            await next_change((found.watch,))
