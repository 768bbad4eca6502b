"""What one server knows about the federation when it begins a report, and how it reaches the others."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec import Struct

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.states import FederationState
from proconsul.domain.federation.topology import Topology
from proconsul.federation.status.reports import Beliefs
from proconsul.federation.transport.dialer import TlsConnect
from proconsul.federation.transport.locator import Gateway, GatewayLocator, GatewaySource
from proconsul.net.egress import DIRECT, Egress
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.dialer import Destination, Dialer
from proconsul.server.peers.listed_servers import NO_ADDRESS
from proconsul.server.replication.replicator import ReplicationStatus
from proconsul.util.address import host_port


class WanServer(Struct, frozen=True):
    """A server in the WAN pool. `status` is Serf's: alive, failed, leaving or left."""

    node: str
    datacenter: str
    address: tuple[str, int]
    status: str
    serves_reports: bool = False

    @property
    def shown_address(self) -> str:
        """The address as a string. It is empty for a server that only the membership record names."""
        return "" if self.address == NO_ADDRESS else host_port(self.address)


@dataclass(frozen=True, slots=True)
class Vantage:
    """The vantage point of a report. Without mesh gateways, `locator` and `connect` are None."""

    node: str
    datacenter: str
    primary_datacenter: str
    domain: str
    is_leader: bool
    has_managed_ca: bool
    states: Sequence[FederationState]
    local_gateways: Sequence[CheckServiceNode]
    call: RpcCaller
    dialer: Dialer
    """Connects in the same way as for every call."""
    locator: GatewayLocator | None
    connect: TlsConnect | None
    """Connects through one gateway."""
    is_silent: Callable[[str], bool]
    """Returns True if calls to a datacenter are not sent, because it did not answer earlier ones."""
    join_errors: Mapping[str, str]
    """Why this server cannot join a datacenter in the WAN pool."""
    with_other_gossip_key: Collection[str]
    applicants: Sequence[str]
    """The datacenters that have lately tried to join the WAN pool through this server."""
    replication: ReplicationStatus | None
    """None in the primary datacenter."""
    replication_token: str = field(repr=False)
    publishing_error: str
    """The primary's last error when we published our gateways there; "" if it accepted them."""
    listed: Collection[str]
    """The datacenters of the membership record."""
    beliefs: Callable[[], Beliefs]
    send: Callable[[Destination, str, bytes, float], Awaitable[bytes]]
    """Calls one server, on the connection that all calls share."""
    is_quiet: bool
    topology: Topology
    runs_consul: Callable[[str], bool]
    has_retired_root: bool = False
    """True if a rotation of the agents' CA has ended the trust in an earlier root."""
    branches: frozenset[str] = frozenset()
    covered: Callable[[Collection[str]], set[str]] = set
    """Returns those of the given datacenters for which the report has a row."""
    outbound_only: frozenset[str] = frozenset()
    often_offline: frozenset[str] = frozenset()
    obstacle: Callable[[str], Finding | None] = lambda _name: None
    """Returns why an outbound-only site cannot open tunnels, if that is known without a probe."""
    unresponsive: Collection[str] = ()
    """The neighbours that have not answered the history's last ping."""
    last_seen: Mapping[str, float] = field(default_factory=dict)
    """When each neighbour last answered one, in Unix seconds."""
    silent_since: Callable[[str], float | None] = lambda _name: None
    """Returns when a site that may be switched off was last heard (Unix seconds, or 0), or else None."""
    egress: Egress = DIRECT

    @property
    def is_branch(self) -> bool:
        return self.datacenter in self.branches

    def seems_off(self, datacenter: str) -> bool:
        """Returns True if a datacenter was silent lately, or else all relays that lead to it."""

        def was_silent(name: str) -> bool:
            return name in self.unresponsive or self.is_silent(name)

        return was_silent(datacenter) or all(map(was_silent, self.next_hops(datacenter)))

    def inspects(self, datacenter: str) -> bool:
        """Returns True if its servers report their health to us."""
        return not self.is_branch or datacenter == self.datacenter

    def gateways_to(self, datacenter: str) -> list[Gateway]:
        """Returns the gateways to probe. Those of relays have their own rows, unless we have no others."""
        if (locator := self.locator) is None:
            return []
        known = locator.known(datacenter)
        relays = {*self.next_hops(datacenter)} - {datacenter}
        ours = [gateway for gateway in known if gateway.source is GatewaySource.CATALOG]
        theirs = {gateway.address for name in relays for gateway in locator.last_registered(name)}
        return [g for g in known if not ours or g in ours or g.address not in theirs]

    def next_hops(self, datacenter: str) -> tuple[str, ...]:
        """Returns the datacenters that our gateways may dial for this one."""
        here = self.datacenter
        topology = self.topology
        applies = topology.applies(here, datacenter, runs_consul=self.runs_consul(datacenter))
        return (
            topology.next_hops(here, datacenter)
            if applies and datacenter != here
            else (datacenter,)
        )
