"""Decides whether servers of different releases may share a quorum (docs/design/compatibility.md).

Our leader checks an older server before it adds it. Consul's leader adds anybody, so our servers check for
themselves. A voter never withdraws, because that could cost the quorum.

Before it adds a server of Consul, our leader compacts a log that may have entries which Consul skips, so that
the new server installs a snapshot. The check and the compaction need a server that is new to Raft, so ours
must `leave` before Consul takes its node ID. If it did not, a leader that saw both programs under that ID
removes the server and admits it again, unless the quorum needs it. A leader that was elected later cannot
tell that the program has changed.

While a refused version leads, or a voter of 1.14 or 1.15 has a peering, a server of ours without a vote
reports the term 0 to autopilot, leaves, and exits with the reason. A voter logs an error every 30 s, and
hands leadership to Consul. An entry of Enterprise's own types stops any of our servers.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

from proconsul.cluster.server_meta import ServerMeta
from proconsul.cluster.versions import may_vote
from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.acl.types import ACLRole, ACLToken
from proconsul.raft.core.membership import has_vote, voters
from proconsul.raft.node import RaftNode
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.operator.raft_members import CHANGE_S
from proconsul.server.subsystem import Subsystem
from proconsul.server.verification.members import VerifiedMembers
from proconsul.state import peerings
from proconsul.state.portability import unshareable
from proconsul.state.table import ROLES, TOKENS
from proconsul.state.tables import GUARDED_COMMANDS
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.wire.raft import RaftPeer

log = logging.getLogger("proconsul.server")

CHECK_S = 5.0
REPEAT_S = 30.0
TRANSFER_S = 2.0


async def admit(
    context: ServerContext,
    raft: RaftNode,
    subsystems: Iterable[Subsystem],
    server: ServerMeta,
    add: Callable[[ServerMeta], Awaitable[None]],
) -> None:
    """Calls `add`, unless a new server of another release could not share the state. Raises Raft's errors."""
    listed = {peer.id: peer.address for peer in raft.configuration()[0].servers}
    if listed.get(server.id) != host_port(server.address):
        for check in filter(None, (subsystem.check_joining for subsystem in subsystems)):
            await check(server)
    if server.release is THIS_BUILD or server.id in listed:
        await add(server)
        return
    if not await _fits(context, server):
        return
    context.replicas.joining = server
    try:
        await context.barrier()  # for the writes that were proposed during the first check
        if not await _fits(context, server):
            return
        for subsystem in subsystems:
            if subsystem.before_consul_joins is not None:
                await subsystem.before_consul_joins(server)
        has_nil = not server.is_proconsul and _has_templates_without_variables(context)
        if context.store.tables.needed or _has_own_entries(context) or has_nil:
            # The last snapshot may have what was deleted since, and the server lacks some log entries.
            await raft.snapshot(keep_trailing=False)
        if context.store.metadata.has_records() and not server.has(Capability.RECORDS):
            log.warning(
                "Server %s runs Consul, which keeps but ignores invitations, the agents' CA, and promotions "
                "and removals of datacenters. They have no effect while it leads",
                server.name,
            )
        await add(server)
    finally:
        context.replicas.joining = None


def _has_own_entries(context: ServerContext) -> bool:
    store = context.store
    return store.config_entries.had_later_kinds() or bool(
        store.metadata.last_write() or store.tables.max_index(GUARDED_COMMANDS)
    )


def _has_templates_without_variables(context: ServerContext) -> bool:
    """The log may have nil for their variables, with which Consul would crash its secondaries."""
    tables = context.store.tables
    owners: list[ACLToken | ACLRole] = [*TOKENS.rows(tables).values(), *ROLES.rows(tables).values()]
    return any(not policy.name for row in owners for policy in row.templated_policies or ())


class Replacements:
    """Notices during one term that Consul has taken the place of a server of ours that did not leave.

    Consul has then replayed our log without some entries or fields. Once it is out of Raft, `admit` treats
    it as new, and it installs a snapshot.
    """

    def __init__(self, context: ServerContext, raft: RaftNode, lan: VerifiedMembers) -> None:
        self._context = context
        self._raft = raft
        self._lan = lan
        self._ours: dict[str, str] = {}
        """The names of the servers in Raft that last ran proconsul, by ID."""

    def note(self, server: ServerMeta) -> None:
        """Remembers a server of ours that is in Raft, and forgets those that no longer are."""
        if server.is_proconsul:
            self._ours[server.id] = server.name
        ids = self._ours.keys() & {peer.id for peer in self._raft.configuration()[0].servers}
        self._ours = {server_id: self._ours[server_id] for server_id in ids}

    async def check(self, server: ServerMeta) -> None:
        """Call this for each server in gossip, even a failed one. Raises `ProconsulError`."""
        self.note(server)
        if not server.is_proconsul and self._ours.get(server.id) == server.name:
            if server.has(Capability.SYSTEM_METADATA) or _has_own_entries(self._context):
                await self._remove(server)
            del self._ours[server.id]

    async def _remove(self, server: ServerMeta) -> None:
        others = [peer for peer in voters(self._raft.configuration()[0]) if peer.id != server.id]
        ids = {row.meta.id for row in self._lan.servers() if row.is_alive}
        alive = [peer for peer in others if peer.id in ids]
        problem = f"Consul replaced {server.name} without `leave`, and may lack a part of the state"
        if 2 * len(alive) <= len(others):
            raise ProconsulError(f"{problem}. The quorum needs it: start the failed servers")
        log.warning("%s. It is removed from Raft, and joins as a new server", problem)
        await self._raft.remove_server(server.id, asyncio.get_running_loop().time() + CHANGE_S)


async def _fits(context: ServerContext, server: ServerMeta) -> bool:
    if found := await run_steps(unshareable(context.store.tables, server.release)):
        log.error(
            "Server %s runs %s, with which we cannot share %s. It is not added to Raft. Remove that, or %s",
            server.name, server.release.label if server.is_proconsul else f"Consul {server.build}", found,
            server.replica.remedy,
        )  # fmt: skip
    return not found


class QuorumGuard:
    """Keeps this server from voting, or at least from leading, where it could not do Consul's work."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        servers_for: Callable[[Iterable[RaftPeer]], list[ServerMeta]],
    ) -> None:
        self._context = context
        self._raft = raft
        self._servers_for = servers_for

    def _consul_voters(self) -> list[ServerMeta]:
        servers = self._servers_for(voters(self._raft.configuration()[0]))
        return [server for server in servers if not server.is_proconsul]

    def _obstacle(self) -> Refusal | None:
        servers = self._consul_voters()
        leader = self._raft.leader
        for server in servers:
            if leader and leader[0] == server.id and not may_vote(server):
                return Refusal(
                    f"the leader {server.node} runs Consul Enterprise or a version after 2.1 "
                    f"({server.build}), whose log proconsul cannot apply. Run Consul on this server"
                )
        older = [server for server in servers if not server.has(Capability.PEERING)]
        if older and (names := peerings.active(self._context.store.tables)):
            return Refusal(
                f"the datacenter has the peering {names[0]}, which proconsul cannot maintain beside "
                f"Consul {older[0].build}. Upgrade the servers to Consul 1.16 first"
            )
        return None

    def declines_vote(self) -> bool:
        """Returns True if this server has no vote and must not get one."""
        node_id = self._context.config.identity.node_id
        votes = has_vote(self._raft.configuration()[0], node_id) and not self._raft.abstains
        return not votes and bool(self._obstacle())

    def avoids_promotion(self) -> bool:
        """Returns True if this server has to seem unhealthy, since the leader would give it a vote.

        Consul's community edition ignores the tag of a read replica. All our builds obey it.
        """
        config = self._context.config
        configuration, _ = self._raft.configuration()
        if config.read_replica and not has_vote(configuration, config.identity.node_id):
            leader_id, _ = self._raft.leader or ("", "")
            known = self._servers_for(voters(configuration))
            if not any(server.id == leader_id and server.is_proconsul for server in known):
                return True
        return self.declines_vote()

    async def until_refused(self) -> str:
        """Returns the reason once this server has to leave. A voter reports it and avoids leading instead."""
        obstacle: Refusal | None = None
        while True:
            await next_poll(CHECK_S)
            earlier, obstacle = obstacle, self._obstacle()
            if not obstacle or obstacle != earlier:
                continue  # The log that is being replayed may delete the peering again.
            if self.declines_vote():
                return f"refusing to join the quorum: {obstacle}"
            log.error("This server keeps its vote only to protect the quorum: %s", obstacle)
            if self._raft.is_leader and (others := list(filter(may_vote, self._consul_voters()))):
                deadline = asyncio.get_running_loop().time() + TRANSFER_S
                try:
                    await self._raft.leadership_transfer(
                        deadline, self._context.rng.choice(others).id
                    )
                except ProconsulError as error:
                    log.warning("failed to transfer leadership: %s", error)
            await asyncio.sleep(REPEAT_S - CHECK_S)
