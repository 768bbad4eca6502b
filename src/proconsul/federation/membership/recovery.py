"""What servers withhold until their lost datacenter has recovered, and how they find its agents (ADR 40).

`setup -from-snapshot` merges the copies of the membership record that it can reach. The others may be
reachable only through this datacenter's gateways, which need a server. Those are therefore served first.
All other callers see a datacenter without a leader, and keep their cached data.

A leader that has just started also withholds some writes, since its generation may be superseded (ADR 42).
A superseded leader refuses them until it has stopped.
A revoked server refuses them for good, because nobody would show it a later generation.
"""

from __future__ import annotations

import asyncio
import logging
import math
from contextlib import suppress

from msgspec.structs import replace

from proconsul.domain.enrolment.machines import serves_federation
from proconsul.domain.errors import NoLeaderError, PermissionDeniedError
from proconsul.domain.federation.generations import superseding
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_name
from proconsul.domain.federation.membership_rows import Revoked
from proconsul.domain.federation.recovery import RECOVERY, Recovery
from proconsul.domain.federation.row_maps import lookup
from proconsul.federation.membership.exchange import MembershipExchange
from proconsul.gossip.pool import GossipPool
from proconsul.net.stream import PeerInfo
from proconsul.raft.node import RaftNode
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Method
from proconsul.runtime.backoff import Backoff
from proconsul.server import lost_state
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

WAIT_S = 45.0
RETRY_S = 1.0
SEARCH_PAUSE_S_MAX = 15.0
JOINS_MAX = 64
UNCONFIRMED_S_MAX = 72 * 3600.0
"""As long as gossip looks for a failed member. A sole datacenter has nobody to confirm its recovery."""
_ENROLMENT = (
    methods.INVITATION_CREATE,
    methods.INVITATION_REDEEM,
    methods.INVITATION_REVOKE,
    methods.MACHINES_CLAIM_TOKENS,
    methods.MACHINES_RETURN_TOKENS,
)
"""The only fenced writes that pass, because a lost gateway has to be replaced first."""
_WITHHELD = (methods.INTENTION_MATCH, methods.INTENTION_CHECK)
"""A sidecar accepts no calls without its intentions, and a mesh gateway needs none."""
CONFIRM_S = 15.0
"""How long a leader waits for another datacenter after its start. It must also work without any."""
_UNREPEATED = frozenset(
    method.name
    for method in (
        methods.KVS_APPLY,
        methods.TXN_APPLY,
        methods.SESSION_APPLY,
        methods.PREPARED_QUERY_APPLY,
    )
)
"""Neither anti-entropy nor replication would bring these writes to a successor."""


class RecoveryGate:
    """Refuses the calls that a server must not serve until its datacenter has recovered."""

    def __init__(
        self, context: ServerContext, raft: RaftNode, lan: GossipPool, exchange: MembershipExchange
    ) -> None:
        self._context = context
        self._raft = raft
        self._lan = lan
        self._exchange = exchange
        self._awaited: tuple[str, ...] = ()
        self._confirm_until = math.inf
        self._checked: Membership | None = None
        """The last record that neither revoked nor superseded this server as the leader."""

    def subsystem(self) -> Subsystem:
        """Returns the loops. There are none without the managed CA."""
        if not self._context.config.agent_ca.enabled:
            return Subsystem([])
        routines = {"recovery-copies": self._merge_copies, "recovery-agents": self._find_agents}
        loops = {"recovery": self._follow_record}
        return Subsystem([], leader_routines=routines, loops=loops)

    def check(self, method: Method | None, peer: PeerInfo | None) -> None:
        """Raises `DomainError` for a call that is withheld.

        `method` is None for a stream of another protocol, and `peer` for a call of this process.
        """
        if peer and method is methods.ENROLMENT_GOSSIP_KEYS:
            self._require_listed(peer)
        is_empty = self._context.is_empty
        name = self._context.datacenter
        if method and method.name in _UNREPEATED:
            self._refuse_if_replaced()
            if self._may_be_replaced():
                raise NoLeaderError(
                    f"this server of {name} has just started, and waits up to {CONFIRM_S:g} s for"
                    " another datacenter to confirm that it was not replaced: try again"
                )
        if not (is_empty or self._awaited) or (method and not method.needs_state):
            return
        if is_empty:
            if peer is not None or method is not methods.ACL_BOOTSTRAP_TOKENS:
                lost_state.refuse_if_empty(self._context)
        elif (method and _is_withheld(method)) or (peer and not self._may_lead_outside(peer)):
            raise NoLeaderError(
                f"{name} was set up from a snapshot, and waits up to {WAIT_S:g} s for"
                f" {', '.join(self._awaited)}: start a gateway of {name}, and try again"
            )

    def _refuse_if_replaced(self) -> None:
        """A background task would be too late: the exchange that brings the news also ends the wait."""
        record = self._context.membership.current
        if record is self._checked:
            return
        name = self._context.datacenter
        if self._is_revoked(record):
            raise NoLeaderError(f"this server is revoked: stop it, and use another one of {name}")
        if not self._raft.is_leader:
            return
        if later := superseding(record, name, self._raft.lineage, self._raft.last_term):
            raise NoLeaderError(f"{name} was recovered without this server: use {later.node}")
        self._checked = record

    def _is_revoked(self, record: Membership) -> bool:
        identity = self._context.config.identity
        own = identity.datacenter, identity.node_name.lower()
        rows = lookup(record.machines, by_name, own)
        was_listed = rows or record.is_pruned_name(*own)
        return bool(record.is_strict and was_listed) and all(
            record.revocation(Revoked.MACHINE, machine.enrolment_id)
            or record.revocation(Revoked.KEY, machine.key_id)
            for machine in rows
        )

    def _may_be_replaced(self) -> bool:
        """Lost servers that return as a quorum elect a leader, and only others know of their successor."""
        context = self._context
        if asyncio.get_running_loop().time() > self._confirm_until:
            return False
        knows_leader, _ = context.contact()
        is_follower = knows_leader and not context.is_leader
        if is_follower or self._exchange.exchanged_at.keys() - {context.datacenter}:
            return False
        record = context.membership.current
        return record.is_strict and any(
            machine.is_server and machine.datacenter != context.datacenter
            for machine in record.members()
        )

    def _require_listed(self, peer: PeerInfo) -> None:
        """During an upgrade, a connection needs only a certificate, which a revoked machine may have."""
        if all(
            machine.key_id != peer.key_id for machine in self._context.membership.current.members()
        ):
            raise PermissionDeniedError("only listed machines get the gossip keys")

    def _may_lead_outside(self, peer: PeerInfo) -> bool:
        """True for our servers and gateways, and for callers without a certificate, which may enrol one."""
        own = self._context.membership.current.members(self._context.datacenter)
        return not peer.key_id or any(
            machine.key_id == peer.key_id and serves_federation(machine.roles) for machine in own
        )

    async def _follow_record(self) -> None:
        self._confirm_until = asyncio.get_running_loop().time() + CONFIRM_S
        while True:
            found = self._context.store.metadata.get(RECOVERY)
            self._awaited = found.value.awaited if found.value else ()
            await next_change((found.watch,))

    async def _merge_copies(self) -> None:
        if not (recovery := self._context.store.metadata.get(RECOVERY).value):
            return
        if unheard := self._unheard():
            log.warning("waiting up to %g s for the membership record of %s", WAIT_S, unheard)
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                while self._unheard():
                    await self._exchange.spread()
                    await asyncio.sleep(RETRY_S)
        if unheard := self._unheard():
            log.error(
                "serving the snapshot without the membership record of %s: later promotions, removals"
                " and revocations take effect only at the first contact", unheard,
            )  # fmt: skip
        await self._context.membership.commit()
        await self._update(awaited=())
        with suppress(TimeoutError):
            async with asyncio.timeout(UNCONFIRMED_S_MAX):
                while not (recovery.is_confirmed or self._has_all_copies(recovery)):
                    await self._context.membership.changed.wait(SEARCH_PAUSE_S_MAX)
        await self._context.membership.commit()
        await self._update(started_ns=0)

    def _has_all_copies(self, recovery: Recovery) -> bool:
        """A datacenter that was founded after the recovery knows no more than this one."""
        members = self._context.membership.current.members()
        earlier = {
            machine.datacenter
            for machine in members
            if machine.enrolled_s < recovery.started_ns // 10**9
        }
        earlier.discard(self._context.datacenter)
        unheard = earlier - self._exchange.exchanged_at.keys()
        roles = self._context.membership.roles
        return unheard != earlier and unheard <= roles.branches | roles.often_offline

    def _unheard(self) -> str:
        recovery = self._context.store.metadata.get(RECOVERY).value
        roles = self._context.membership.roles
        settled = roles.removed.union(self._exchange.exchanged_at)
        if self._context.is_branch:  # Branches do not exchange the record with each other.
            settled |= roles.branches
        return ", ".join(
            name for name in (recovery.awaited if recovery else ()) if name not in settled
        )

    async def _find_agents(self) -> None:
        """Joins the agents of the snapshot, which may know only the addresses of the lost servers."""
        context = self._context
        lan = self._lan
        backoff = Backoff(RETRY_S, SEARCH_PAUSE_S_MAX)
        while (recovery := context.store.metadata.get(RECOVERY).value) and recovery.missing:
            listed = {
                machine.node for machine in context.membership.current.members(context.datacenter)
            }
            missing = {
                node: host
                for node, host in recovery.missing.items()
                if not lan.member(node)
                and (node.lower() in listed or context.store.catalog.node_row(node))
            }
            await self._update(missing=missing)
            if missing:
                with suppress(ProconsulError):
                    await lan.join(
                        context.rng.sample([*missing.values()], min(len(missing), JOINS_MAX))
                    )
            await backoff.wait()

    async def _update(self, **changes: object) -> None:
        def change(old: Recovery | None) -> Recovery | None:
            new = old and replace(old, **changes)
            return new if new and (new.awaited or new.missing or not new.is_confirmed) else None

        await self._context.update_record(RECOVERY, change)


def _is_withheld(method: Method) -> bool:
    """A primary may have been deposed since the snapshot, and must then accept no shared writes."""
    return method in _WITHHELD or (method.is_fenced and method not in _ENROLMENT)
