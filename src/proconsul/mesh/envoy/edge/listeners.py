"""Envoy's listeners for one port of an API gateway, which several of the entry's listeners may share.

All filter chains of a port follow the same routes (RDS). So a connection sees new routes after its chain
was retired (docs/design/envoy.md), and a browser may use one connection for all hosts of a certificate.
"""

from collections.abc import Iterator, Sequence
from copy import deepcopy

from envoy.config.core.v3.base_pb2 import OUTBOUND
from envoy.config.listener.v3.listener_components_pb2 import Filter, FilterChain
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.listener.http_inspector.v3.http_inspector_pb2 import HttpInspector
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from msgspec import Struct

from proconsul.domain.mesh.config_entries.api_gateway import HEADERS_KB_MAX
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.mesh.envoy import profile, tls
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.clusters import alpn_of, duration
from proconsul.mesh.envoy.edge.certificates import ServedListener, group_server_names
from proconsul.mesh.envoy.edge.challenges import challenge_filter
from proconsul.mesh.envoy.edge.clients import client_chains, set_edge_defaults, stall_limit
from proconsul.mesh.envoy.edge.policies import policy_filters
from proconsul.mesh.envoy.http import http_filter
from proconsul.mesh.envoy.leases import Leases, allow_earlier_inspection, holding, set_leases
from proconsul.mesh.envoy.listeners import (
    CLIENT_HELLO_TIMEOUT_S,
    Bind,
    close_idle_visitors,
    connect_after_handshake,
    inspecting_listener,
    upstream_tcp_filter,
)
from proconsul.mesh.envoy.resources import XdsResource, edit_configs, encode, pack

CLIENT_BUFFER_BYTES = 32 * 1024
"""It bounds the cost of a visitor who does not read. Retries and filters get more from their route."""


class GatewayPort(Struct, frozen=True):
    """A port that is open. Its listeners have one protocol, and all or none of them use TLS."""

    gateway: str
    addresses: tuple[str, ...]
    number: int
    listeners: tuple[ServedListener, ...]

    @property
    def has_tls(self) -> bool:
        """True if any listener asks for TLS."""
        return any(served.listener.tls.is_enabled for served in self.listeners)


def http_listeners(
    port: GatewayPort, policy: GatewayPolicyConfigEntry, envoy_version: tuple[int, ...]
) -> Part:
    """Yields the listeners of an HTTP port. Their connections last as long as the port is open."""
    manager = _connection_manager(port)
    chains: list[FilterChain] = []
    for chain in _transport_chains(port, alpn_of("http2")):
        chain.filters.append(manager)
        set_leases(chain, holding("http") | holding("tls") if port.has_tls else holding("http"))
        chains += client_chains(chain, policy, envoy_version)
    chains += [_for_http2(chain) for chain in chains]
    for listener in _listeners(port, "http", chains):
        listener.socket_options.append(stall_limit(policy))
        if not port.has_tls:
            listener.listener_filters.add(
                name="envoy.filters.listener.http_inspector", typed_config=pack(HttpInspector())
            )
            listener.continue_on_listener_filters_timeout = True
            allow_earlier_inspection(listener)
        yield XdsResource.of(listener.name, listener)


def _for_http2(template: FilterChain) -> FilterChain:
    """Returns a copy for the visitors who speak HTTP/2, whose connections are closed differently."""
    chain = deepcopy(template)
    alpn = "h2" if chain.HasField("transport_socket") else "h2c"
    chain.name += f"~{alpn}"
    chain.filter_chain_match.application_protocols.append(alpn)
    for manager in edit_configs(chain.filters, HttpConnectionManager):
        profile.linger(manager, "http2")
    return chain


def tcp_listeners(port: GatewayPort, backend: CompiledDiscoveryChain, peerings: Leases) -> Part:
    """Yields the listeners of a TCP port. Their connections last as long as it leads to this service."""
    proxy = upstream_tcp_filter(backend.service_name, backend)
    close_idle_visitors([proxy])
    if port.has_tls:
        connect_after_handshake([proxy])
    chains = list(_transport_chains(port, ()))
    for chain in chains:
        chain.filters.append(proxy)
        set_leases(chain, peerings | holding("service", backend.service_name))
    for listener in _listeners(port, "tcp", chains):
        yield XdsResource.of(listener.name, listener)


def _connection_manager(port: GatewayPort) -> Filter:
    built = http_filter(f"ingress_upstream_{port.number}", "http", str(port.number))
    headers_kb = max(served.listener.max_request_headers_kb or 0 for served in port.listeners)
    for manager in edit_configs([built], HttpConnectionManager):
        set_edge_defaults(manager)
        for position, policy_filter in enumerate(policy_filters()):
            manager.http_filters.insert(position, policy_filter)
        if not port.has_tls:
            manager.http_filters.insert(0, challenge_filter())
        if headers_kb:
            manager.max_request_headers_kb.value = min(headers_kb, HEADERS_KB_MAX)
    return built


def _transport_chains(port: GatewayPort, alpn: Sequence[str]) -> Iterator[FilterChain]:
    """Yields the port's filter chains without their filters."""
    if not port.has_tls:
        yield FilterChain(name="plaintext")
        return
    for listener, secrets, names in group_server_names(port.listeners):
        yield FilterChain(
            name=f"{listener.name}:{min(names, default='*')}",
            filter_chain_match={"server_names": names},
            transport_socket=tls.accepting_clients(port.gateway, secrets, listener.tls, alpn),
            transport_socket_connect_timeout=duration(CLIENT_HELLO_TIMEOUT_S),
        )


def _listeners(
    port: GatewayPort, protocol: str, chains: Sequence[FilterChain]
) -> Iterator[Listener]:
    for address in port.addresses:
        listener = inspecting_listener(Bind(protocol, address, port.number), map(encode, chains))
        listener.traffic_direction = OUTBOUND
        listener.per_connection_buffer_limit_bytes.value = CLIENT_BUFFER_BYTES
        if not port.has_tls:
            # The service may speak first. This difference also ends all connections when TLS begins.
            listener.ClearField("listener_filters")
        yield listener
