"""Decides with which datacenters a mesh gateway has reverse tunnels, and whom it trusts there.

A gateway without tunnels sends no further query, and requests no certificate.

A relay counts the revocations that end tunnels from its own membership record, so it needs no help from a
branch. A branch notes in the record that a client has got a gateway's certificate. If the revocation arrives
first, the tunnels end with that note. `-keep-connections` spares them.

See docs/design/tunnels.md.
"""

from collections.abc import Collection

from proconsul.domain.catalog.types import NodeService
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.mesh.ca.anchors import GATEWAY_NAME
from proconsul.domain.mesh.ca.spiffe import GatewayId
from proconsul.mesh.envoy.mesh_gateway import RemoteDatacenter
from proconsul.mesh.envoy.tls import ProxyTrust
from proconsul.mesh.envoy.tunnel_plan import NO_SPLICER
from proconsul.mesh.envoy.tunnels import GatewayTunnels, TunnelPeer, tunnel_id
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.exported import gateway_leaf
from proconsul.mesh.proxycfg.inputs import ProxyInputs

_PART = "every tunnel of an outbound-only datacenter"


def collect_tunnels(
    gateway: NodeService,
    agent: ProxyEnvironment,
    trust: ProxyTrust,
    datacenters: Collection[RemoteDatacenter],
    inputs: ProxyInputs,
) -> tuple[GatewayTunnels | None, Banner | None]:
    """Returns the gateway's tunnels, if any, and the banner that says why they cannot work, if any."""
    spokes = [row for row in datacenters if row.tunnelled and row.has_transit]
    relays = [row for row in datacenters if row.accepts_our_tunnels]
    if not (spokes or relays):
        return None, None
    if not inputs.splicer_directory:
        inputs.leave_out(_PART, NO_SPLICER)
        return None, Banner.TUNNELS_UNSUPPORTED
    fault = None
    with inputs.section("the certificate for tunnels") as leaf:
        leaf.value = inputs.get(gateway_leaf)
        if leaf.value is None and not inputs.is_waiting:
            fault = Banner.TUNNELS_UNCERTIFIED
            inputs.leave_out(
                "the certificate for tunnels",
                'the CA has signed none, for which the gateway\'s token may need mesh = "write"',
            )
    tunnels = GatewayTunnels(
        own_id=tunnel_id(agent.datacenter, agent.node, gateway.id),
        leaf=leaf.value,
        spokes=tuple(filter(None, (tunnel_peer(row, trust) for row in spokes))),
        relays=tuple(filter(None, (tunnel_peer(row, trust) for row in relays))),
    )
    return tunnels, fault


def tunnel_peer(datacenter: RemoteDatacenter, trust: ProxyTrust) -> TunnelPeer | None:
    """Returns how to verify a datacenter's gateways, or None for a branch that has published no root."""
    name = datacenter.name
    # The two come from different queries, either of which may be the first to know of a confinement.
    if datacenter.is_branch or name in trust.branches:
        anchors_pem = trust.branches.get(name, "")
        counter = "branch-tunnels" if trust.cutoffs.tunnels else "branch"
        cutoffs = (trust.cutoffs.tunnels or trust.cutoffs.branches).get(name, 0)
    else:
        anchors_pem = trust.roots_pem
        counter = "member"
        cutoffs = trust.cutoffs.datacenters + trust.cutoffs.of_source(GATEWAY_NAME)
    identities = tuple(GatewayId(domain, name).uri for domain in trust.domains)
    return TunnelPeer(name, identities, anchors_pem, counter, cutoffs) if anchors_pem else None
