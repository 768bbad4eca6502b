"""How a sidecar or a terminating gateway accepts the calls of cluster peers (docs/design/peering.md).

A peer's CA signs any name, and Envoy accepts a certificate if any one of its names matches. So no filter
chain trusts the roots of two clusters. The server name of a call says which peer it claims to come from. It
selects chains that have only this peer's roots and intentions, and that go away with the peering.

HTTP requests arrive with the certificate of our mesh gateway instead: see `forwarding`.

That server name is `<service>.default.default.<peer>.external.<our domain>`. A peer's roots are a secret
(SDS), so a rotation closes no connection, and roots that Envoy rejects affect only their peer. For HTTP, our
gateway selects this peer's chain by ALPN, so that a change of one peer's intentions spares the streams of
others.

When a route of an exported service stops leading to a proxy, that proxy accepts the peer for 10 more seconds,
within the intentions. It does not if the exports or a peering have changed too, or with servers of Consul.
"""

from collections.abc import Iterable, Sequence
from copy import replace

from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.extensions.filters.network.rbac.v3.rbac_pb2 import RBAC

from proconsul.domain.mesh.ca.anchors import Cutoffs
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.peering.service_names import exported_sni
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.forwarding import gateway_hint
from proconsul.mesh.envoy.inbound import Inbound, add_inbound
from proconsul.mesh.envoy.listeners import connect_after_data, network_filter, tcp_filter
from proconsul.mesh.envoy.names import is_valid_sni
from proconsul.mesh.envoy.resources import encode

EXPORT_WAIT_S = 2.5
"""A gateway makes four attempts, so a proxy may learn of an export three times this much later.

It is below the shortest timeout of one attempt.
"""


def add_local(
    assembly: Assembly, inbound: Inbound, peers: Sequence[tls.PeerTrust], datacenter: str
) -> list[bytes]:
    """Returns the filter chains for certificates of our own CA, which include those of our gateways.

    The rules for peers are in routes of their own. Otherwise an older chain, which lets callers set the
    header that those rules read, would get them.
    """
    chains = add_inbound(assembly, inbound)
    if not chains or inbound.protocol not in HTTP_PROTOCOLS:
        return chains
    if awaited := set(filter(is_valid_sni, inbound.access.peers)) - {peer.name for peer in peers}:
        chains = [*chains, _delaying_chain(inbound, awaited)]
    if not peers:
        return chains
    bound = {peer.name: inbound.access.of_peer(peer) for peer in peers}
    access = replace(inbound.access, peers=bound, gateway_datacenter=datacenter)
    gateways = replace(inbound, access=access, full_access=inbound.access, variant="gateways")
    forwarded = add_inbound(assembly, gateways)
    return [*forwarded[:1], *chains[1:], *forwarded[1:]]


def _delaying_chain(inbound: Inbound, peers: Iterable[str]) -> bytes:
    """Returns a chain that slowly refuses our gateways' connections for peers without an export.

    A gateway may learn of a new route before this proxy does. It repeats a refused connection, but not a
    request that got 403.
    """
    denial = RBAC(stat_prefix="unexported.", rules={}, delay_deny=duration(EXPORT_WAIT_S))
    filters = [network_filter("rbac", denial), tcp_filter("unexported", "unknown", attempts=1)]
    connect_after_data(filters)
    chain = FilterChain(name=f"{inbound.key}~unexported", filters=filters)
    chain.filter_chain_match.server_names.extend(inbound.server_names)
    chain.filter_chain_match.application_protocols.extend(sorted(map(gateway_hint, peers)))
    return encode(chain)


def names_for_peer(peer: tls.PeerTrust, domains: Iterable[str], service: str) -> tuple[str, ...]:
    """Returns the server names under which a peer calls a service, or with `*` any."""
    return tuple(exported_sni(service, peer.name, domain).lower() for domain in sorted(domains))


def add_peer(
    assembly: Assembly, inbound: Inbound, peer: tls.PeerTrust, domains: Iterable[str], service: str
) -> list[bytes]:
    """Returns the filter chains for a peer's own certificates.

    `service` is the exported name that leads here, or `*` for any. `domains` are our trust domains.
    """
    assembly.add(f"the roots of the peer {peer.name}", tls.peer_secret, peer)
    own = replace(
        inbound,
        access=inbound.access.of_peer(peer),
        server_names=names_for_peer(peer, domains, service),
        peer=peer.name,
        cutoffs=Cutoffs(),
        variant=f"{service}@{peer.name}",
    )
    return add_inbound(assembly, own)
