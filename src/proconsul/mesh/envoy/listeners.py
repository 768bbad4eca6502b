"""Listeners, and the filter that passes TCP on. Follows the reference's agent/xds/listeners.go.

Only the filter chains of a listener ever change. Envoy can therefore apply every change in place, and keeps
the socket and all connections whose chains stay the same.
"""

from collections.abc import Iterable, Sequence
from functools import cache

from envoy.config.core.v3.socket_option_pb2 import SocketOption
from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.listener.tls_inspector.v3 import tls_inspector_pb2
from envoy.extensions.filters.network.direct_response.v3 import config_pb2 as direct_response_pb2
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2
from google.protobuf.message import Message
from msgspec import Struct

from proconsul.domain.mesh.config_entries.load_balancer import LoadBalancer
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.clusters import (
    BUFFER_BYTES_MAX,
    dead_peer_options,
    duration,
    socket_address,
)
from proconsul.mesh.envoy.names import entry_cluster, upstream_statistics
from proconsul.mesh.envoy.resources import XdsResource, edit_configs, pack
from proconsul.util.address import is_ip

REPEATED_BYTES_MAX = 16 << 20
"""The limit for the filter chains that the further addresses of a gateway repeat."""
SERVICE_ATTEMPTS_MAX = 4
FAILOVER_ATTEMPTS_MAX = 8
"""Attempts go to a dead target until Envoy's main thread has ejected it, and that thread may be busy."""
SERVER_ATTEMPTS_MAX = 6
"""Enough if two of three gateways are dead, or if the only one needs a second to restart."""
CONNECT_BACKOFF_S = (0.05, 0.1)
"""The first and the longest pause. After a few failures, Envoy may give any TCP connection the longest."""
SERVER_BACKOFF_S = (0.05, 1.0)
CLIENT_HELLO_TIMEOUT_S = 15.0
"""As in Consul. On a slow link, two retransmissions take more than 7 s."""
ACCEPTS_PER_EVENT_MAX = 16


class Bind(Struct, frozen=True, order=True):
    """An address to listen on. `name` tells several listeners of a proxy apart."""

    name: str
    host: str
    port: int
    socket_path: str = ""
    """A Unix socket, which replaces the host and the port."""
    socket_mode: int = 0
    ipv6_host: str = ""
    """A second address with the same port."""
    freebind: bool = False
    """True binds the address even before the machine has it (IP_FREEBIND in ip(7))."""

    @property
    def listener(self) -> str:
        """The name of the listener."""
        if self.socket_path:
            return f"{self.name}:{self.socket_path}"
        return f"{self.name}:{self.host}:{self.port}"


def new_listener(bind: Bind, direction: str) -> Listener:
    """Returns a listener without filter chains, `INBOUND` or `OUTBOUND`. Raises ValueError."""
    if bind.socket_path:
        return Listener(
            name=bind.listener,
            address={"pipe": {"path": bind.socket_path, "mode": bind.socket_mode}},
            traffic_direction=direction,
        )
    if not is_ip(bind.host) or not 0 <= bind.port < 65536:
        raise ValueError("a listener needs an IP address and a port, so correct the registration")
    listener = Listener(
        name=bind.listener,
        address=socket_address(bind.host, bind.port),
        traffic_direction=direction,
    )
    if bind.freebind:
        listener.freebind.value = True
    if bind.ipv6_host:
        listener.additional_addresses.add(address=socket_address(bind.ipv6_host, bind.port))
    return listener


def inspecting_listener(bind: Bind, chains: Iterable[bytes]) -> Listener:
    """Returns a listener that selects one of the encoded filter chains by the names in the TLS handshake."""
    listener = new_listener(bind, "INBOUND")
    listener.MergeFromString(_inspection())
    for chain in chains:
        listener.filter_chains.add().MergeFromString(chain)
    return listener


@cache
def _inspection() -> bytes:
    """Returns the settings that all inspecting listeners have in common."""
    inspector = pack(tls_inspector_pb2.TlsInspector())
    settings = Listener(
        listener_filters=[
            {"name": "envoy.filters.listener.tls_inspector", "typed_config": inspector}
        ],
        listener_filters_timeout=duration(CLIENT_HELLO_TIMEOUT_S),
        per_connection_buffer_limit_bytes={"value": BUFFER_BYTES_MAX},
        max_connections_to_accept_per_socket_event={"value": ACCEPTS_PER_EVENT_MAX},
        socket_options=dead_peer_options(),
    )
    return pack(settings).value


def gateway_listeners(
    binds: Iterable[Bind], kind: str, chains: Sequence[bytes], options: Sequence[SocketOption] = ()
) -> Part:
    """Yields one listener for each address. They close connections for names that no chain has.

    Any `options` replace the usual socket options.
    """
    by_address = {(bind.host, bind.port): bind for bind in sorted(binds, reverse=True)}
    if (len(by_address) - 1) * sum(map(len, chains)) > REPEATED_BYTES_MAX:
        raise ValueError(
            f"each of {len(by_address)} addresses repeats all filter chains, which makes more than "
            f"{REPEATED_BYTES_MAX >> 20} MiB, so bind fewer addresses"
        )
    for bind in sorted(by_address.values()):
        listener = inspecting_listener(bind, chains)
        if options:
            listener.ClearField("socket_options")
            listener.socket_options.extend(options)
        listener.stat_prefix = f"{kind}.{bind.name}"
        refusal = listener.default_filter_chain  # it also makes a listener without chains valid
        refusal.name = "refused"
        refusal.filters.append(network_filter("direct_response", direct_response_pb2.Config()))
        yield XdsResource.of(listener.name, listener)


def network_filter(name: str, settings: Message) -> Filter:
    """Returns Envoy's network filter with this short name."""
    return Filter(name=f"envoy.filters.network.{name}", typed_config=pack(settings))


def tcp_filter(
    statistics: str,
    cluster: str,
    attempts: int,
    *,
    for_servers: bool = False,
    balancer: LoadBalancer | None = None,
) -> Filter:
    """Returns the filter that passes connections on to a cluster. Those of services may idle for ever."""
    first, longest = map(duration, SERVER_BACKOFF_S if for_servers else CONNECT_BACKOFF_S)
    proxy = tcp_proxy_pb2.TcpProxy(
        stat_prefix=statistics,
        cluster=cluster,
        max_connect_attempts={"value": attempts},
        backoff_options={"base_interval": first, "max_interval": longest},
    )
    if not for_servers:
        proxy.idle_timeout.SetInParent()  # 0 is no limit. TCP keepalive finds a dead end.
    if balancer and any(policy.source_ip for policy in balancer.hash_policies or ()):
        proxy.hash_policy.add(source_ip={})
    return network_filter("tcp_proxy", proxy)


def close_idle_visitors(filters: Iterable[Filter]) -> None:
    """Gives the TCP proxy among the filters Envoy's idle timeout of an hour, as strangers can reach it."""
    for proxy in edit_configs(filters, tcp_proxy_pb2.TcpProxy):
        proxy.ClearField("idle_timeout")


def connect_after_data(filters: Iterable[Filter]) -> None:
    """Makes the TCP proxy among the filters connect only when the caller's first bytes have reached it."""
    for proxy in edit_configs(filters, tcp_proxy_pb2.TcpProxy):
        proxy.upstream_connect_mode = tcp_proxy_pb2.ON_DOWNSTREAM_DATA
        proxy.max_early_data_bytes.value = BUFFER_BYTES_MAX


def connect_after_handshake(filters: Iterable[Filter]) -> None:
    """Makes the TCP proxy among the filters connect only after TLS is established, unless it has a mode.

    Otherwise a ClientHello alone would hold a connection of the application (docs/design/tunnels.md).
    """
    for proxy in edit_configs(filters, tcp_proxy_pb2.TcpProxy):
        if proxy.upstream_connect_mode == tcp_proxy_pb2.IMMEDIATE:
            proxy.upstream_connect_mode = tcp_proxy_pb2.ON_DOWNSTREAM_TLS_HANDSHAKE
            proxy.max_early_data_bytes.value = BUFFER_BYTES_MAX


def upstream_tcp_filter(name: str, chain: CompiledDiscoveryChain) -> Filter:
    """Returns the filter that passes connections on to an upstream. Raises ValueError if it needs HTTP."""
    cluster = entry_cluster(chain, chain.start_node)
    balancer = (chain.nodes or {})[chain.start_node].load_balancer or None
    return tcp_filter(
        upstream_statistics(name, chain), cluster, attempts_of(chain), balancer=balancer
    )


def attempts_of(chain: CompiledDiscoveryChain) -> int:
    """Returns how often a proxy tries to connect to an upstream for one call."""
    fails_over = any(
        node.resolver and node.resolver.failover for node in (chain.nodes or {}).values()
    )
    return FAILOVER_ATTEMPTS_MAX if fails_over else SERVICE_ATTEMPTS_MAX
