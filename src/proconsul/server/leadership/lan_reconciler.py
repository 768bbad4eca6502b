"""The leader keeps the catalog and Raft's configuration in step with the verified members of the LAN pool.

A member event is handled immediately. Every minute, all members are compared with the catalog. What has to be
written for one member is decided in `reconcile`.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing

from proconsul.cluster.server_members import server_of
from proconsul.domain.catalog import kubernetes as k8s
from proconsul.domain.catalog.types import PASSING
from proconsul.domain.log.messages import MessageType
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.raft.node import RaftNode
from proconsul.runtime.channel import Channel, Overflow
from proconsul.runtime.scheduler import checkpoint
from proconsul.server.catalog import reconcile
from proconsul.server.context import ServerContext
from proconsul.server.leadership.restart_grace import RestartGrace
from proconsul.server.operator.admission import Replacements, admit
from proconsul.server.operator.raft_members import RaftMembers
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.subsystem import Subsystem
from proconsul.telemetry.timing import timed
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import Spellings

log = logging.getLogger("proconsul.server")

QUEUE_MEMBERS = 1024


class MemberReconciler:
    """Works during one term of leadership."""

    def __init__(
        self,
        context: ServerContext,
        gossip: ServerGossip,
        raft: RaftNode,
        subsystems: Sequence[Subsystem],
    ) -> None:
        lan = gossip.verified_lan
        self._grace = RestartGrace(context, gossip.lan, self._requeue)
        self._subsystems = subsystems
        self._context = context
        self._lan = lan
        self._raft = raft
        self._raft_members = RaftMembers(context.config, raft, lan)
        self._replacements = Replacements(context, raft, lan)
        self._changed: Channel[tuple[Member, bool]] = Channel(QUEUE_MEMBERS, Overflow.DROP_OLDEST)
        self._spellings = Spellings()

    def changed(self, member: Member, *, reaped: bool) -> None:
        """Queues a member that joined, failed, left, or was reaped."""
        if reaped:
            self._spellings.discard(member.name)
        else:
            self._spellings.add(member.name)
        self._changed.put_nowait((member, reaped))

    def _requeue(self, name: str) -> None:
        if member := self._lan.member(name):
            self.changed(member, reaped=False)

    async def run(self) -> None:
        """Reconciles until cancelled."""
        # A server that has just started may lead before the others have found it again: members that it
        # does not see are not taken from the catalog until the second round.
        with closing(self._grace):
            await self._reconcile_all(reap=False)
            while True:
                await self._work_off(self._context.config.reconcile_s)
                await self._reconcile_all()

    async def _reconcile_all(self, *, reap: bool = True) -> None:
        with timed(self._context.metrics, "consul.leader.reconcile"):
            await self._compare_all(reap=reap)

    async def _compare_all(self, *, reap: bool) -> None:
        context = self._context
        members = self._lan.members()
        for member in members:
            self._spellings.add(member.name)
        succeeded = reconcile.succeeded_names(members, context.store)
        for member in members:
            await checkpoint()  # most are in the catalog already, and then nothing waits
            if not context.is_leader:
                return  # this task will be cancelled soon, and all other writes would fail
            if member.name in succeeded:
                self._warn_of_copy(member)
                continue
            await self._guarded(self._reconcile, member, False)
        if not reap:
            return
        for node in reconcile.reaped_nodes(context.store, self._lan.may_exist):
            # It may have returned meanwhile.
            if node != context.config.identity.node_name and not self._lan.may_exist(node):
                await self._guarded(self._reaped, node)

    def _is_renamed(self, name: str) -> bool:
        namesakes = filter(None, map(self._lan.member, self._spellings.of(name)))
        return reconcile.is_renamed(name, namesakes)

    async def _work_off(self, period_s: float) -> None:
        deadline = asyncio.get_running_loop().time() + period_s
        while True:
            try:
                async with asyncio.timeout_at(deadline):
                    member, reaped = await self._changed.get()
            except TimeoutError:
                return
            await self._guarded(self._reconcile, member, reaped)
            if reaped or member.status in (MemberStatus.LEFT, MemberStatus.FAILED):
                await self._guarded(self._register_successors, member)
            await checkpoint()  # a member that needs no write does not suspend this task

    async def _guarded(self, work: Callable[..., Awaitable[None]], *arguments: object) -> None:
        """Logs errors, so that one bad member does not stop the work on the others."""
        try:
            with timed(self._context.metrics, "consul.leader.reconcileMember"):
                await work(*arguments)
        except (ProconsulError, TimeoutError) as error:
            log.error("failed to reconcile member: %s", error)

    async def _reconcile(self, member: Member, reaped: bool) -> None:
        context = self._context
        agent = member.tags.get("role") in ("node", "consul")
        if not agent or member.tags.get("dc") != context.datacenter:
            log.warning("skipping reconcile of node: member=%s", member.name)
            return
        if server := server_of(member):
            await self._guarded(self._replacements.check, server)
        if reaped:
            self._grace.forget(member.name)
        elif self._grace.covers(member):
            if member.status is MemberStatus.LEFT:
                await self._raft_members.gone(member.tags.get("id", ""))
            return
        if reaped or member.status in (MemberStatus.LEFT, MemberStatus.LEAVING):
            if member.status is MemberStatus.LEAVING:
                return
            await self._left(member, "reaped" if reaped else "left")
        elif member.status is MemberStatus.ALIVE:
            await self._alive(member)
        elif member.status is MemberStatus.FAILED:
            request = reconcile.failed(member, context.store, context.datacenter)
            if request is not None and not self._is_renamed(member.name):
                log.info("member failed, marking health critical: member=%s", member.name)
                await context.apply(MessageType.REGISTER, request)
            await self._grace.complete_leave(member)

    async def _register_successors(self, gone: Member) -> None:
        """Registers the machines that waited for the ID or the address of a member that is gone.

        The comparison of all members does not need this.
        """
        node_id = gone.tags.get("id", "").lower()

        def is_related(other: Member) -> bool:
            return other.address == gone.address or other.tags.get("id", "").lower() == node_id

        members = [row for row in self._lan.members() if is_related(row)]
        owner = reconcile.live_owner(node_id, members)
        for member in members:
            has_address = member.address == gone.address and member.status is MemberStatus.ALIVE
            if member.name != gone.name and (member is owner or has_address):
                await self._alive(member)
            await checkpoint()  # thousands may claim the same ID or address

    def _warn_of_copy(self, member: Member) -> bool:
        """Returns True, and logs a warning, if the member's ID belongs to another machine that is alive."""
        context = self._context
        original = reconcile.original_of(member, self._lan.member, context.store)
        if original is None:
            return False
        log.warning(
            "Two machines have the node ID %s: %s at %s and %s at %s. The latter is not registered. "
            "If it is a copy, stop it, delete the file node-id in its data_dir, and start it again",
            member.tags["id"], original.name, original.address[0], member.name, member.address[0],
        )  # fmt: skip
        return True

    async def _alive(self, member: Member) -> None:
        if self._warn_of_copy(member):
            return
        context = self._context
        meta = server_of(member)
        if meta is not None:
            await admit(
                context,
                raft=self._raft,
                subsystems=self._subsystems,
                server=meta,
                add=self._raft_members.joined,
            )
            self._replacements.note(meta)
        if context.store.metadata.get(k8s.DEPARTED_MACHINES, member.name.lower()).value:
            await context.put_record(k8s.DEPARTED_MACHINES, None, member.name.lower())
        if (request := reconcile.succeeded(member, context.store, context.datacenter)) is not None:
            log.info(
                "member has a new node ID and takes over its name: member=%s old_id=%s id=%s",
                member.name, request.id, member.tags["id"],
            )  # fmt: skip
            await context.apply(MessageType.REGISTER, request)
        request = reconcile.alive(member, context.store, context.datacenter)
        if request is not None:
            log.info("member joined, marking health alive: member=%s", member.name)
            await context.apply(MessageType.REGISTER, request)

    async def _left(self, member: Member, reason: str) -> None:
        if member.name == self._context.config.identity.node_name:
            log.warning("deregistering self should be done by follower: name=%s", member.name)
            return
        # A server that died before this one could verify it appears as a client.
        await self._raft_members.gone(member.tags.get("id", ""))
        await self._guarded(self._record_departure, member.name)
        await self._deregister(member.name, reason)

    async def _record_departure(self, node: str) -> None:
        """Autopilot makes failed servers leave too, but their check has become critical before."""
        context = self._context
        listed = context.membership.current.members(context.datacenter, node.lower())
        is_expected = any(machine.is_server or not machine.retire_after_s for machine in listed)
        if is_expected and reconcile.serf_status(context.store, node) == PASSING:
            await context.put_record(k8s.DEPARTED_MACHINES, True, node.lower())

    async def _reaped(self, node: str) -> None:
        """Removes a node that gossip forgot while there was no leader. It may have been a server."""
        row = self._context.store.catalog.node(node).value
        if row is not None and row.id:
            await self._raft_members.gone(row.id)
        await self._deregister(node, "reaped")

    async def _deregister(self, node: str, reason: str) -> None:
        context = self._context
        current = self._lan.member(node)
        if current is not None and current.status is MemberStatus.ALIVE and server_of(current):
            return
        request = reconcile.gone(node, context.store, context.datacenter)
        if request is not None and not self._is_renamed(node):
            log.info("deregistering member: member=%s reason=%s", node, reason)
            await context.apply(MessageType.DEREGISTER, request)
