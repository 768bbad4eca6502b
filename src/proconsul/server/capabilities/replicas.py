"""Tracks the capabilities of the servers in Raft's configuration (docs/design/compatibility.md).

An absent server may have been replaced by Consul only in a full member, and only if Consul could read the
state or another server has taken the absent one's address.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping

from proconsul.cluster.identity import Identity
from proconsul.cluster.router import Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import TAG, Capability
from proconsul.compat.releases import BASELINE, THIS_BUILD, Release, announced_by, proconsul_release
from proconsul.compat.servers import ServerRelease, ServerSet
from proconsul.domain.log.commands import COMMAND_NEEDS
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.entry import DELETE, UPSERT_WITH_STATUS_CAS
from proconsul.domain.requirements import command_requirements, guarded_needs
from proconsul.gossip.core.serf import Member
from proconsul.raft.node import RaftNode
from proconsul.server.capabilities.callers import ConsulCallers
from proconsul.server.capabilities.remembered import PeerCapabilities
from proconsul.state.errors import StateError
from proconsul.state.portability import oldest_reader
from proconsul.state.store import Store
from proconsul.util.address import host_port
from proconsul.util.refusal import Refusal
from proconsul.wire.raft import RaftPeer

_REPLICATED = frozenset({
    MessageType.ACL_TOKEN_SET, MessageType.ACL_ROLE_SET, MessageType.ACL_POLICY_SET,
    MessageType.INTENTION, MessageType.CONFIG_ENTRY, MessageType.SERVICE_INTENTIONS,
    MessageType.ENTRY_TRANSACTION,
})  # fmt: skip
"""Secondaries copy these rows. An older one may drop a field, and later treat its copy as current."""
_ADDING_NO_SETTING = (DELETE, UPSERT_WITH_STATUS_CAS)
"""An older secondary must not prevent these operations. The second one precedes each renewal by ACME."""


class ReplicaTracker:
    """Combines Raft's configuration with the capabilities that the servers have confirmed."""

    def __init__(
        self,
        identity: Identity,
        raft: RaftNode,
        store: Store,
        router: Router,
        servers_for: Callable[[Iterable[RaftPeer]], list[ServerMeta]],
        is_branch: Callable[[], bool] = lambda: False,
        lan_members: Callable[[], Iterable[Member]] = tuple,
    ) -> None:
        """`is_branch()` returns True while this datacenter is confined, and so has no server of Consul."""
        self._is_branch = is_branch
        self._identity = identity
        self._raft = raft
        self._store = store
        self._router = router
        self._servers_for = servers_for
        self._lan_members = lan_members
        self.remembered = PeerCapabilities(identity.node_id)
        self.callers = ConsulCallers(router, lan_members)
        self.joining: ServerMeta | None = None
        """A server that is just being added to Raft."""

    def current(self) -> ServerSet:
        """Returns all servers that get the log, including failed ones and those without a vote."""
        peers = self._raft.configuration()[0].servers
        has_others = any(peer.id != self._identity.node_id for peer in peers)
        known = {server.id: server for server in self._servers_for(peers)} if has_others else {}
        replicas = [self._replica(peer, known) for peer in peers]
        if self.joining is not None:
            replicas.append(self.joining.replica)
        return ServerSet(self._identity.datacenter, replicas)

    def _replica(self, peer: RaftPeer, known: Mapping[str, ServerMeta]) -> ServerRelease:
        if peer.id == self._identity.node_id:
            return ServerRelease(self._identity.node_name, THIS_BUILD)
        if server := known.get(peer.id):
            return server.replica
        release = oldest_reader(self._store.tables)
        if self._is_branch() or not _may_run_consul(peer, release, known.values()):
            # If it runs an older release after all, it stops at a guard.
            remembered = self.remembered.get(peer.id) or BASELINE.capabilities
            release = proconsul_release(remembered | release.capabilities)
        return ServerRelease(f"the server {peer.id} at {peer.address}", release, is_assumed=True)

    def check_command(self, type_: MessageType, request: object) -> Capability | None:
        """Returns the guarded capabilities that a command needs, if any.

        Raises `StateError`, which names the server, if one cannot store the command.
        """
        of_rows = command_requirements(request)
        found = [*of_rows, COMMAND_NEEDS[type_]] if type_ in COMMAND_NEEDS else of_rows
        if not found:
            return None
        if problem := self.current().unstorable(found):
            raise StateError(problem.reason)
        is_copied = type_ in _REPLICATED and getattr(request, "op", "") not in _ADDING_NO_SETTING
        if is_copied and guarded_needs(of_rows) and self._identity.is_primary:
            for servers in self._our_secondaries():  # They get the rows, but not the command.
                if problem := servers.unstorable(of_rows):
                    raise StateError(problem.reason)
        return guarded_needs(found)

    def refusal_anywhere(self, needed: Capability, consequence: str) -> Refusal | None:
        """Returns the error if a server here, or one of ours elsewhere, lacks a capability, or None."""
        sets = self.current(), *self._our_secondaries()
        return next(filter(None, (servers.refusal(needed, consequence) for servers in sets)), None)

    def refusal_in_federation(self, needed: Capability, consequence: str) -> Refusal | None:
        """Returns the error if any server of any datacenter, even Consul's, lacks a capability, or None."""
        for name in self._router.datacenters():
            if refusal := self._router.server_set(name).refusal(needed, consequence):
                return refusal
        return None

    def datacenters_without(self, needed: Capability) -> tuple[str, ...]:
        """Returns the datacenters in which a known server lacks a capability."""
        return tuple(
            name
            for name in sorted(self._router.datacenters())
            if not all(server.has(needed) for server in self._router.servers(name))
        )

    def own_agents_have(self, needed: Capability) -> bool:
        """Returns True if our agents here, and our servers in all datacenters, have a capability."""
        router = self._router
        servers = (row.release for name in router.datacenters() for row in router.servers(name))
        releases = [*servers, *(row.release for row in self.current().replicas)]
        tags = {row.tags.get(TAG, "") for row in self._lan_members() if "proconsul" in row.tags}
        return all(needed in announced_by(tag) for tag in tags) and all(
            row.has(needed) for row in releases if row.has(Capability.OWN_KINDS)
        )

    def primary(self) -> ServerSet:
        """Returns the servers of the primary whose releases are known. There may be none."""
        return self._router.server_set(self._identity.primary_datacenter)

    def primary_has(self, needed: Capability) -> bool:
        """Returns True if servers of the primary are known, and all of them have a capability."""
        servers = self._router.servers(self._identity.primary_datacenter)
        return bool(servers) and all(server.has(needed) for server in servers)

    def _our_secondaries(self) -> Iterator[ServerSet]:
        """Yields our servers in other full members. No upgrade would give Consul's the capability."""
        for name in self._router.datacenters():
            if name != self._identity.datacenter:
                yield _ours(self._router.server_set(name))


def _may_run_consul(peer: RaftPeer, oldest: Release, known: Iterable[ServerMeta]) -> bool:
    """Returns True if what we remember of an absent peer must not count.

    The peer may have been replaced while we were off. An older release of ours stops at a guard that it
    does not know, but Consul would silently drop our fields. So the memory counts only if Consul is not
    the `oldest` reader of this state, and no other server has taken the address that Raft dials.
    """
    is_replaced = any(host_port(server.address) == peer.address for server in known)
    return is_replaced or not oldest.has(Capability.OWN_KINDS)


def _ours(servers: ServerSet) -> ServerSet:
    ours = [server for server in servers.replicas if server.release.has(Capability.OWN_KINDS)]
    return ServerSet(servers.datacenter, ours)
