"""Where calls go from a server: to itself, to the leader, or to the servers of another datacenter."""

from collections.abc import Callable

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest, is_local_write
from proconsul.domain.requirements import guarded_requirements, requirements
from proconsul.raft.node import RaftNode
from proconsul.rpc.dialer import Destination
from proconsul.rpc.limits import RequestLimits
from proconsul.rpc.routing.outages import Outages
from proconsul.runtime.scope import TaskScope
from proconsul.server.acl.source import everyone
from proconsul.server.context import ServerContext
from proconsul.server.health.readiness import Readiness
from proconsul.server.network import ServerNetwork


class ServerRoutes:
    """Implements `rpc.forward.Forwarding`, which says more about each method."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        readiness: Readiness,
        network: ServerNetwork,
        tokens: TokenResolver,
        scope: TaskScope,
    ) -> None:
        self._context = context
        self._raft = raft
        self._readiness = readiness
        self._router = network.router
        self.send = network.connections.rpc
        self.is_leaving = False
        self.outages = Outages(
            scope,
            self.servers,
            network.connections.is_responsive,
            self._answers_again,
            is_watched=lambda datacenter: datacenter not in context.distant,
        )
        self.request_limits = RequestLimits(
            context.metrics, lambda: raft.is_leader, context.config.limits.request_limits
        )
        self.resolve_token: Callable[[str], Authorizer | None] = (
            tokens.known if context.config.acl.enabled else everyone
        )
        self.resolve_token_later = tokens.resolve
        self._leader: Destination | None = None
        self._leader_source: object = None
        """The values of `raft.leader` and `router.changes` for which `_leader` was computed."""

    @property
    def is_leader(self) -> bool:
        return self._raft.is_leader

    def is_local_token(self, token: str) -> bool:
        row = self._context.store.acl.token_by_secret(token).value
        return row is not None and row.local and not row.is_expired(self._context.unix_ns())

    def discovery_token(self, local_token: str) -> str:
        config = self._context.config
        authorizer = self.resolve_token(local_token) if config.acl.enable_remote_discovery else None
        return config.dns_token() if authorizer and authorizer.reads_whole_catalog() else ""

    def is_whole(self) -> bool:
        return self._readiness.is_whole

    def heard_from_leader(self) -> bool:
        return self._readiness.has_caught_up()

    def leader(self) -> Destination | None:
        source = self._raft.leader, self._router.changes
        if source != self._leader_source:
            self._leader_source = source
            self._leader = self._destination_of(source[0])
        return self._leader

    def _destination_of(self, leader: tuple[str, str] | None) -> Destination | None:
        if leader is None:
            return None
        host, _, port = leader[1].rpartition(":")
        # Without TLS, any client can claim to be the leader, with any address.
        if not port.isdecimal():
            return None
        address = (host.strip("[]"), int(port))
        datacenter = self._context.datacenter
        known = self._router.server_at(datacenter, address)
        return Destination(datacenter, known.node if known else "", address)

    def check_write(self, datacenter: str, request: object) -> None:
        """Raises `DomainError` if the leader, or a server of another datacenter, would drop a part."""
        identity = self._context.config.identity
        if is_local_write(request) and datacenter != identity.primary_datacenter:
            self._router.check_local_write(datacenter)
        if datacenter != self._context.datacenter:
            self._router.check_write(datacenter, request)
        elif isinstance(request, ConfigEntryRequest) or requirements(request):
            leader = self.leader()
            via = self._router.server_at(datacenter, leader.address) if leader else None
            if via is None and guarded_requirements(request):
                raise NoLeaderError  # Raft can know the leader before gossip knows its capabilities
            self._router.check_write(datacenter, request, via)

    def servers(self, datacenter: str) -> list[Destination]:
        return [server.destination for server in self._router.servers(datacenter)]

    def failed_server(self, to: Destination) -> None:
        for server in self._router.servers(to.datacenter):
            if server.destination == to:
                self._router.failed(server)

    def runs_consul(self, datacenter: str) -> bool:
        """Returns True if a known server of the datacenter is HashiCorp's, which cannot enrol.

        It relies on gossip until a server is verified, because verification needs the route chosen here.
        """
        if self._context.config.agent_ca.enabled:
            return False
        known = self._router.servers(datacenter) or self._router.candidates(datacenter)
        return not all(server.is_proconsul for server in known)

    def knows_datacenter(self, datacenter: str) -> bool:
        return bool(self._router.servers(datacenter))

    def _answers_again(self, datacenter: str) -> None:
        """Lets replication continue immediately when the primary answers again."""
        if datacenter == self._context.config.identity.primary_datacenter:
            self._context.primary_appeared.fire()
