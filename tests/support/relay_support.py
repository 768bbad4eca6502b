"""The snapshots of mesh gateways in a federation with relays, without any agent."""

from collections.abc import Mapping

from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.federation.topology import Topology
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.mesh_gateway import (
    LocalServer,
    LocalService,
    MeshGatewaySnapshot,
    RemoteDatacenter,
)
from proconsul.mesh.envoy.source_filters import Sources

LOOPBACK = "127.0.0.1"


def gateway_snapshot(
    here: str, topology: Topology, ports: Mapping[str, int], backend_port: int = 1
) -> MeshGatewaySnapshot:
    """`ports` has each datacenter's gateway. The backend is both the server `s` and the service `web`."""
    others = []
    for name in ports.keys() - {here}:
        gateways = (ClusterEndpoint(LOOPBACK, ports[name]),)
        hops = topology.next_hops(here, name) if topology.relays else ()
        others.append(RemoteDatacenter(name, gateways, gateways, hops, here in topology.relays))
    backend = ClusterEndpoint(LOOPBACK, backend_port)
    return MeshGatewaySnapshot(
        datacenter=here,
        domain="consul",
        trust_domain="t.consul",
        binds=(Bind("default", LOOPBACK, ports[here]),),
        datacenters=tuple(others),
        servers=(LocalServer("s", backend),),
        services=(LocalService("web", (backend,)),),
        wan_federation=True,
        banner=Banner.READY,
        sources=Sources(frozenset({LOOPBACK}), frozenset({LOOPBACK})),
    )
