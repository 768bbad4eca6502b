"""What registrations say about a proxy and about the instances behind it, as values for Envoy.

All kinds of proxies read registrations by these rules: which address of an instance counts, when it is
healthy, and where a gateway listens. They follow the reference's agent/xds/{endpoints,config}.go.
"""

from collections.abc import Iterable

from proconsul.domain.catalog.types import (
    META_WAN_FEDERATION,
    CheckServiceNode,
    NodeService,
)
from proconsul.domain.mesh.call.arrival import health_of
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.tunnels import TunnelledGateway, tunnel_id
from proconsul.util.address import is_ip

ANY_ADDRESS = "0.0.0.0"  # an address to listen on, as in the reference


def endpoints_of(
    nodes: Iterable[CheckServiceNode], *, wan: bool, only_passing: bool = False
) -> tuple[ClusterEndpoint, ...]:
    """Returns the addresses of the instances that accept calls, sorted and without duplicates."""
    nodes = (node for node in nodes if not is_outbound_only(node.service.meta))
    return tuple(sorted({endpoint_of(node, wan=wan, only_passing=only_passing) for node in nodes}))


def endpoint_of(
    node: CheckServiceNode, *, wan: bool, only_passing: bool = False
) -> ClusterEndpoint:
    """Returns an instance's address for callers in its datacenter, or for those elsewhere (`wan`)."""
    host, port = node.best_address(wan=wan)
    return ClusterEndpoint(host, port, *health_of(node, only_passing=only_passing))


def tunnelled_gateways(
    datacenter: str, nodes: Iterable[CheckServiceNode]
) -> tuple[TunnelledGateway, ...]:
    """Returns the mesh gateways of an outbound-only datacenter, sorted and with distinct IDs."""
    by_id = {tunnel_id(datacenter, row.node.node, row.service.id): row for row in nodes}
    return tuple(
        TunnelledGateway(name, endpoint_of(row, wan=True).healthy, exposes_servers(row.service))
        for name, row in sorted(by_id.items())
    )


def binds_of(gateway: NodeService) -> tuple[Bind, ...]:
    """Returns where a gateway listens, as the reference's `envoy_*gateway_bind_*` settings say.

    A gateway always has a listener: if the settings leave none, it gets the default address.
    """
    settings = Settings(gateway.proxy.config)
    default = Bind("default", gateway.address or ANY_ADDRESS, gateway.port)
    binds = [] if settings.flag(*_names("no_default_bind")) else [default]
    if settings.flag(*_names("bind_tagged_addresses")):
        for name, tagged in (gateway.tagged_addresses or {}).items():
            binds.append(Bind(name, tagged.address, tagged.port or gateway.port))
    addresses = settings.block(*_names("bind_addresses"))
    for name in addresses:
        address = addresses.block(name)
        binds.append(
            Bind(
                name, address.text("address") or ANY_ADDRESS, address.number("port") or gateway.port
            )
        )
    usable = {bind for bind in binds if is_ip(bind.host)}
    if not usable:
        usable = {default if is_ip(default.host) else Bind("default", ANY_ADDRESS, gateway.port)}
    return tuple(sorted(usable))


def exposes_servers(gateway: NodeService) -> bool:
    """Returns True if a mesh gateway carries the traffic of servers, too."""
    return (gateway.meta or {}).get(META_WAN_FEDERATION) == "1"


def is_dns_logical(gateway: NodeService) -> bool:
    """Returns True if the gateway is to use only one address of a host name at a time."""
    return Settings(gateway.proxy.config).text("envoy_dns_discovery_type").lower() == "logical_dns"


def _names(setting: str) -> tuple[str, str]:
    """Returns the present name of a gateway's setting, and the one it had for mesh gateways alone."""
    return f"envoy_gateway_{setting}", f"envoy_mesh_gateway_{setting}"
