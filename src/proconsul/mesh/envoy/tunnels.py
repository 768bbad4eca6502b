"""What both ends of a reverse tunnel agree on: names, TLS and HTTP/2 (ADR 64).

A gateway of an outbound-only datacenter dials the gateways of the relays, which then send their streams back
through that connection. `tunnel_relay` and `tunnel_spoke` have the resources of the two ends.
"""

from __future__ import annotations

from dataclasses import dataclass

from envoy.config.core.v3.base_pb2 import TransportSocket
from envoy.config.core.v3.protocol_pb2 import Http2ProtocolOptions
from envoy.extensions.transport_sockets.tls.v3.secret_pb2 import SdsSecretConfig, Secret
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import (
    DownstreamTlsContext,
    UpstreamTlsContext,
)
from envoy.type.matcher.v3.string_pb2 import StringMatcher

from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.leases import Leases, lease_name
from proconsul.mesh.envoy.resources import FROM_AGENT, XdsResource, digest_of, pack
from proconsul.util.printable import plain_name

STATISTICS = "mesh_gateway_tunnels"
"""The prefix of the filters that carry tunnels. The gateways' own filters log each call."""
FIXED_CLUSTERS = ("tunnel~", "tunnel-relay~")
"""No option of the proxy applies to clusters with these prefixes, since tunnels rely on their settings."""
LEAF_SECRET = "tunnel-leaf"
SILENCE_S_MAX = 8
"""Both ends give up after this time without a response. At 600 ms, TCP has then sent a packet four times."""
HANDSHAKE_TIMEOUT_S = 5.0
SECRET_WAIT_S = 2.0
"""A gateway starts without its certificate after this time, since it may need its routes to get one."""
STREAMS_MAX = 2048
"""The limit for one tunnel. The receiver buffers up to two windows for each stream."""
QUEUED_BYTES_MAX = 64 * 1024
"""Pings and other calls wait behind the data that a tunnel has queued, so the queues are short."""
_CONNECTION_WINDOW_BYTES = 1 << 30
"""Stalled readers block the other streams of a tunnel only when they have filled this window.
It does not bound memory, since Envoy renews it for buffered data whenever a reader takes a little."""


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
    """Returns the name of a gateway's tunnels, which is also the server name that it dials.

    The names are reduced as in the federation state of a branch, so that both ends get the same result.
    """
    label = digest_of(f"{plain_name(node)}/{plain_name(service_id)}".lower().encode(), 8)
    return f"{label}.{datacenter.lower()}.proconsul-tunnel"


def add_secrets(assembly: Assembly, tunnels: GatewayTunnels) -> None:
    """Adds the secrets to which `accepting` and `calling` refer."""
    if tunnels.leaf:
        assembly.add(LEAF_SECRET, _leaf_secret, tunnels.leaf)
    for peer in (*tunnels.spokes, *tunnels.relays):
        assembly.add(f"the anchors of {peer.name}", _peer_secret, peer)


def _leaf_secret(leaf: tls.Leaf) -> Part:
    """Yields the certificate that the gateway shows in both handshakes of a tunnel."""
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
    context = DownstreamTlsContext(
        require_client_certificate={"value": True},
        disable_stateless_session_resumption=True,
        disable_stateful_session_resumption=True,
    )
    return _socket(context, peer)


def calling(peer: str, server_name: str = "") -> TransportSocket:
    """Returns the socket of a TLS client that accepts only the gateways of this datacenter."""
    return _socket(UpstreamTlsContext(sni=server_name, max_session_keys={"value": 0}), peer)


def http2_options(ping_interval_s: float, window_bytes: int) -> Http2ProtocolOptions:
    """Returns the settings for one end. A tunnel takes all streams, as there may be no second one."""
    return Http2ProtocolOptions(
        allow_connect=True,
        max_concurrent_streams={"value": 2 * STREAMS_MAX},
        initial_stream_window_size={"value": window_bytes},
        initial_connection_window_size={"value": _CONNECTION_WINDOW_BYTES},
        # All streams may end together, which must not count as a flood.
        max_outbound_frames={"value": 16 * STREAMS_MAX},
        max_outbound_control_frames={"value": 4 * STREAMS_MAX},
        connection_keepalive={
            "interval": duration(ping_interval_s),
            "timeout": duration(SILENCE_S_MAX),
        },
    )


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
