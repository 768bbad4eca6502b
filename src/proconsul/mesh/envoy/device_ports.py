"""How a sidecar serves the ports of a device (docs/design/envoy.md).

A caller names a port in the handshake (ALPN), which gateways pass on unread. The filter chains of the first
port take both the calls that name it and those that name none, so a device with one port needs no further TLS
context. Each further port has chains of its own, which end with the port or with their caller. One more
chain refuses all other ports. UDP ports are served like further ones.

A proxy that knows no ports ignores these names. The built-in proxy therefore stops unless the called side
chooses one of them, which a calling Envoy cannot check. The SSH entrance always has a port, so it also offers
the ordinary hints. Only a declared device, or one with several ports, refuses those.
"""

from collections.abc import Iterable, Iterator
from copy import replace

from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.extensions.filters.network.direct_response.v3.config_pb2 import Config as DirectResponse
from msgspec import Struct

from proconsul.domain.mesh.device_ports import PortList
from proconsul.mesh.envoy import clusters, tls
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.envoy.inbound import ChainGroups, Inbound, ServedPort, fit_chains
from proconsul.mesh.envoy.listeners import network_filter
from proconsul.mesh.envoy.names import PORT_OPTIONAL, PORT_REQUIRED
from proconsul.mesh.envoy.peer_callers import names_for_peer
from proconsul.mesh.envoy.port_subsets import with_port_subsets
from proconsul.mesh.envoy.resources import RESOURCE_BYTES_MAX, encode
from proconsul.mesh.envoy.udp import UDP_CLUSTER

FURTHER_CLUSTER = "local_app~further"
FURTHER_BYTES_MAX = 1 << 20
"""The limit for the chains of all further ports of a device. These are about 900 chains."""
_NO_APPLICATION_PROTOCOL = bytes((21, 3, 3, 0, 2, 2, 120))
"""A TLS record with the fatal alert of RFC 7301, section 3.2."""


class DevicePorts(Struct, frozen=True):
    """The ports of the device behind one sidecar."""

    served: PortList
    knows_curve: bool
    """False if this Envoy lacks `tls.PORT_CURVE`."""
    closed: frozenset[int] = frozenset()
    """The further ports that would lead to an admin interface of this machine."""

    @property
    def first(self) -> ServedPort:
        """Without TCP, it is the port 0, which no call can name and which leads nowhere."""
        return ServedPort(
            self.served.first if self.served.tcp else 0, is_first=True, knows_curve=self.knows_curve
        )

    @property
    def further(self) -> tuple[int, ...]:
        return tuple(port for port in self.served.further if port not in self.closed)

    def further_inbounds(self, first: Inbound, *, has_authorizer: bool) -> Iterator[Inbound]:
        """Yields the inbound of each further port, from that of the first."""
        access = first.access.to_further_ports(has_authorizer=has_authorizer)
        for number in self.further:
            port = ServedPort(number, is_first=False, knows_curve=self.knows_curve)
            yield replace(first, protocol="tcp", access=access, cluster=FURTHER_CLUSTER, port=port)
        for number in self.served.udp:
            port = ServedPort(number, is_first=False, knows_curve=self.knows_curve, is_udp=True)
            yield replace(first, protocol="tcp", access=access, cluster=UDP_CLUSTER, port=port)


def further_cluster(name: str, host: str, ports: Iterable[int], connect_timeout_s: float) -> Part:
    """Yields the cluster of the further ports, or of UDP's. One for each port would take Envoy seconds."""
    cluster = clusters.new_cluster(name, connect_timeout_s)
    if name == UDP_CLUSTER:
        cluster.ClearField("upstream_bind_config")  # Its options are for TCP.
    cluster.ClearField("outlier_detection")
    endpoints = Priority(tuple(ClusterEndpoint(host, port) for port in ports))
    yield with_port_subsets(clusters.with_inline_endpoints(cluster, (endpoints,)))


def fit_further_ports(
    assembly: Assembly, groups: ChainGroups, of_branches: ChainGroups, others: list[bytes]
) -> list[bytes]:
    """Returns the chains of the further ports that fit beside the `others`. Those of branches come last."""
    free_bytes = min(RESOURCE_BYTES_MAX - sum(map(len, others)), FURTHER_BYTES_MAX)
    chains = fit_chains(assembly, groups, free_bytes, "of a further port", "each further port")
    free_bytes -= sum(map(len, chains))
    names = "of a further port in a branch", "the access of branches to further ports"
    return chains + fit_chains(assembly, of_branches, free_bytes, *names)


def refusing_chains(
    device: ExternalTarget, peers: Iterable[tls.PeerTrust], trust: tls.ProxyTrust
) -> Iterator[bytes]:
    """Yields the chains for the calls that name another port. Each peer has server names of its own."""
    hints = (PORT_REQUIRED, PORT_OPTIONAL) if device.checks_port else (PORT_REQUIRED,)
    alert = DirectResponse(response={"inline_bytes": _NO_APPLICATION_PROTOCOL})
    of_peers = {f"@{peer.name}": names_for_peer(peer, trust.domains, "*") for peer in peers}
    for suffix, server_names in {"": (), **of_peers}.items():
        chain = FilterChain(
            name=f"other-ports{suffix}",
            filter_chain_match={"server_names": server_names, "application_protocols": hints},
            filters=[network_filter("direct_response", alert)],
        )
        yield encode(chain)
