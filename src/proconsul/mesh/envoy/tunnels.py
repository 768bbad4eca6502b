"""What both ends of a reverse tunnel agree on: names, addresses and TLS (docs/design/tunnels.md).

A gateway of an outbound-only datacenter dials the gateways of the relays, which then send their calls back
through those connections. `tunnel_relay` and `tunnel_spoke` have the resources of the two ends.

Both ends show the certificates of their mesh gateways, and trust only the other's identity under the other's
anchors. A token instead of TLS would need a second mechanism of trust, and would show the called names to the
network. The relay decrypts the outer TLS. The site's outgoing calls use no tunnel, so they work while its
gateway has no valid certificate.

A stalled call fills the kernel's buffers. `TCP_NOTSENT_LOWAT` bounds those for sending, but those for
receiving grow up to `net.ipv4.tcp_rmem`. Sixty unread downloads took 33 MiB in a relay's processes, and
207 MiB in its kernel over a link of unlimited speed.

After a hot restart of a relay's Envoy, the sites' sessions stay with the old process until it exits.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.base_pb2 import TransportSocket
from envoy.config.core.v3.socket_option_pb2 import SocketOption
from envoy.extensions.transport_sockets.tls.v3.secret_pb2 import SdsSecretConfig, Secret
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import UpstreamTlsContext
from envoy.type.matcher.v3.string_pb2 import StringMatcher

from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.clusters import IPPROTO_TCP, duration
from proconsul.mesh.envoy.leases import Leases, lease_name
from proconsul.mesh.envoy.resources import FROM_AGENT, XdsResource, digest_of, pack
from proconsul.util.printable import plain_name

STATISTICS = "mesh_gateway_tunnels"
"""The prefix of the filters that carry tunnels. The gateways' own filters log each call."""
SPLICER = "splicer"
FIXED_CLUSTER_PREFIX = "tunnel-dial~"
"""No option of the proxy applies to clusters with this prefix, since tunnels rely on their settings."""
LEAF_SECRET = "tunnel-leaf"
DIAL_TIMEOUT_S = 8.0
"""For TCP and TLS. Until then, Linux repeats a SYN at least every 4 s."""
SECRET_WAIT_S = 2.0
"""A gateway starts without its certificate after this time, since it may need its routes to get one."""
QUEUED_BYTES_MAX = 64 * 1024
"""Envoy's buffer towards the splicer. A stalled call fills it."""
_TCP_NOTSENT_LOWAT = 25
_FIRST_ADDRESS = IPv4Address("127.128.0.0")
BLOCK_ADDRESSES = 64
_BLOCKS = (1 << 23) // BLOCK_ADDRESSES - 1
"""The last block of 127.128.0.0/9 is left out, because it has the broadcast address."""


@dataclass(frozen=True, slots=True, order=True)
class TunnelledGateway:
    """A gateway of an outbound-only datacenter. Other datacenters cannot use its address."""

    id: str
    """The result of `tunnel_id`."""
    healthy: bool = True
    exposes_servers: bool = True


@dataclass(frozen=True, slots=True)
class TunnelPeer:
    """The datacenter at the other end of tunnels."""

    name: str
    identities: tuple[str, ...]
    """The SPIFFE ID of its gateways in each of our trust domains."""
    anchors_pem: str
    """It is never empty."""
    counter: str = "member"
    """Names what `cutoffs` counts, because the values of different counters are not comparable."""
    cutoffs: int = 0
    """A rise ends its tunnels, and so does a change of `counter`."""

    def leases(self, *parts: str) -> Leases:
        """Returns the lease of a filter chain that carries its tunnels."""
        return Leases({lease_name("tunnel", self.counter, self.name, *parts): self.cutoffs})


@dataclass(frozen=True, slots=True)
class GatewayTunnels:
    """The tunnels of one gateway. A relay has only `spokes`, and a spoke only `relays`."""

    own_id: str
    leaf: tls.Leaf | None
    """Without it, a running Envoy keeps its last certificate, and a new one completes no handshake."""
    spokes: tuple[TunnelPeer, ...] = ()
    relays: tuple[TunnelPeer, ...] = ()


def tunnel_id(datacenter: str, node: str, service_id: str) -> str:
    """Returns the name of a gateway's tunnels.

    The names are reduced as in the federation state of a branch, so that both ends get the same result.
    """
    label = digest_of(f"{plain_name(node)}/{plain_name(service_id)}".lower().encode(), 8)
    return f"{label}.{datacenter.lower()}.proconsul-tunnel"


def entrance_name(tunnel_id: str) -> str:
    """Returns the server name that a gateway dials."""
    return f"spare-{tunnel_id}"


def loopback_hosts(salt: str, names: Mapping[str, Iterable[str]]) -> dict[str, str]:
    """Returns a loopback address for up to `BLOCK_ADDRESSES` names of each datacenter.

    The addresses follow from hashes, so they stay when other sites come and go. Each datacenter has its own
    block, so that a branch cannot displace another site by the names of its gateways. `salt` separates the
    gateways on one machine.
    """
    hosts: dict[str, str] = {}
    for datacenter, block in _slots(names, _BLOCKS, salt).items():
        first = _FIRST_ADDRESS + block * BLOCK_ADDRESSES
        slots = _slots(names[datacenter], BLOCK_ADDRESSES, salt)
        hosts |= {name: str(first + slot) for name, slot in slots.items()}
    return hosts


def _slots(names: Iterable[str], count: int, salt: str) -> dict[str, int]:
    """Gives up to `count` names distinct numbers below `count`, by hashing with linear probing."""
    taken: dict[int, str] = {}
    for name in sorted(set(names))[:count]:
        slot = int(digest_of(f"{salt}/{name}".encode(), 8), 16) % count
        while slot in taken:
            slot = (slot + 1) % count
        taken[slot] = name
    return {name: slot for slot, name in taken.items()}


def short_send_queue() -> SocketOption:
    """Returns a limit for unsent data, of which Linux would keep 4 MiB for each stalled call.

    Unlike a small buffer, it does not limit the data in flight.
    """
    return SocketOption(level=IPPROTO_TCP, name=_TCP_NOTSENT_LOWAT, int_value=2 * QUEUED_BYTES_MAX)


def splicer_cluster(name: str, path: str) -> Cluster:
    """Returns a cluster for one Unix socket of the splicer."""
    cluster = Cluster(name=name, per_connection_buffer_limit_bytes={"value": QUEUED_BYTES_MAX})
    cluster.load_assignment.cluster_name = name
    cluster.load_assignment.endpoints.add().lb_endpoints.add().endpoint.address.pipe.path = path
    return cluster


def add_secrets(assembly: Assembly, tunnels: GatewayTunnels) -> None:
    """Adds the secrets to which `accepting` and `calling` refer."""
    if tunnels.leaf:
        assembly.add(LEAF_SECRET, _leaf_secret, tunnels.leaf)
    for peer in (*tunnels.spokes, *tunnels.relays):
        assembly.add(f"the anchors of {peer.name}", _peer_secret, peer)


def _leaf_secret(leaf: tls.Leaf) -> Part:
    """Yields the certificate that the gateway shows in the handshakes of tunnels."""
    secret = Secret(name=LEAF_SECRET)
    secret.tls_certificate.certificate_chain.inline_string = leaf.chain_pem
    secret.tls_certificate.private_key.inline_string = leaf.key_pem
    yield XdsResource.of(secret.name, secret)


def _peer_secret(peer: TunnelPeer) -> Part:
    """Yields the secret that verifies a peer's gateways.

    It has their identities, too, so that no cluster or listener changes with the trust domain.
    """
    validation = tls.validation(StringMatcher(exact=uri) for uri in peer.identities)
    validation.trusted_ca.inline_string = peer.anchors_pem
    name = _peer_secret_name(peer.name)
    yield XdsResource.of(name, Secret(name=name, validation_context=validation))


def accepting(peer: str) -> TransportSocket:
    """Returns the socket of a TLS server that admits only the gateways of this datacenter."""
    return _socket(tls.verifying_callers(), peer)


def calling(peer: str, server_name: str = "") -> TransportSocket:
    """Returns the socket of a TLS client that accepts only the gateways of this datacenter."""
    return _socket(UpstreamTlsContext(sni=server_name, max_session_keys={"value": 0}), peer)


def _socket(context: tls.TlsContext, peer: str) -> TransportSocket:
    common = context.common_tls_context
    common.tls_params.tls_minimum_protocol_version = common.tls_params.TLSv1_3
    common.tls_params.tls_maximum_protocol_version = common.tls_params.TLSv1_3
    common.tls_certificate_sds_secret_configs.append(_sds(LEAF_SECRET))
    common.validation_context_sds_secret_config.CopyFrom(_sds(_peer_secret_name(peer)))
    return TransportSocket(name="envoy.transport_sockets.tls", typed_config=pack(context))


def _sds(name: str) -> SdsSecretConfig:
    secret = SdsSecretConfig(name=name, sds_config=FROM_AGENT)
    secret.sds_config.initial_fetch_timeout.CopyFrom(duration(SECRET_WAIT_S))
    return secret


def _peer_secret_name(datacenter: str) -> str:
    return f"tunnel:{datacenter}"
