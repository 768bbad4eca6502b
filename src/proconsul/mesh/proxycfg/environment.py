"""What the configuration of a proxy takes from its agent, besides the servers' results."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

from proconsul.domain.catalog.types import ExposePath, NodeService
from proconsul.mesh.admin_ports import AdminPorts
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.proxycfg.host import HostMonitor
from proconsul.net.local_addresses import IpAddress, is_own
from proconsul.util.address import Address


@dataclass(frozen=True, slots=True)
class ProtectedMachine:
    """The parts of the agent's machine to which a service's token must not lead a proxy."""

    admin_ports: AdminPorts | None
    """None for a proxy on another machine, whose ports cannot be probed."""
    listeners: tuple[Address, ...]
    """The addresses on which the agent listens."""
    trusted_services: Callable[[], Iterable[NodeService]]
    """Returns the instances that gateways may reach although their addresses are not routable."""
    has_address: Callable[[IpAddress], bool] = is_own


@dataclass(frozen=True, slots=True)
class ProxyEnvironment:
    """The agent of a proxy."""

    datacenter: str
    domains: tuple[str, ...]
    """The DNS domain and perhaps an alternative one, without dots at their ends."""
    address: str
    """The address that the agent advertises in its datacenter."""
    default_allows: bool
    """True if calls are allowed for which there is no intention."""
    exposed_checks: Callable[[NodeService], Sequence[ExposePath]]
    """Returns the paths by which the agent checks the service behind a sidecar."""
    wait_for_defaults: Callable[[str], Awaitable[None]] | None = None
    """Returns when the registration with this ID includes the settings of config entries."""
    protected: ProtectedMachine | None = None
    """None unless ACLs deny by default."""
    host: HostMonitor | None = None
    """None for a proxy on another machine."""
    configured_target: Callable[[NodeService], ExternalTarget | None] = lambda _sidecar: None
    """Returns the target with TLS that the agent's files give a sidecar. Only its files may be read."""
    node: str = ""
    """The name of the agent's node."""
    http_proxy_file: str = ""
    """The file that names the HTTP proxy between mesh gateways and other datacenters, if there is one."""

    @property
    def has_ipv6(self) -> bool:
        """True if sidecars use IPv6 in addition to IPv4 by default."""
        return ":" in self.address
