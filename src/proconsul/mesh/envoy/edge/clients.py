"""How API and ingress gateways treat HTTP clients outside of the mesh (docs/design/calls.md).

They add to the HTTP profile only limits on the cost of a visitor (docs/design/calls.md). Envoy believes the
forwarding headers of all connections of a filter chain or of none, so trusted proxies get their own.

Those chains are selected by source address. With a number of trusted hops instead, a client that bypasses the
load balancer could choose its address. A service gets a single address in `X-Forwarded-For`, so it cannot
take the wrong end of a list.
"""

import re
from collections.abc import Iterator, Sequence
from ipaddress import ip_network

from envoy.config.core.v3.address_pb2 import CidrRange
from envoy.config.core.v3.base_pb2 import HeaderValue
from envoy.config.core.v3.socket_option_pb2 import SocketOption
from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.config.rbac.v3.rbac_pb2 import Permission
from envoy.extensions.filters.http.header_mutation.v3 import header_mutation_pb2 as mutation_pb2
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
    HttpFilter,
)
from envoy.extensions.http.early_header_mutation.header_mutation.v3 import (
    header_mutation_pb2 as early_mutation_pb2,
)
from envoy.extensions.http.original_ip_detection.xff.v3.xff_pb2 import XffConfig

from proconsul.domain.mesh.config_entries.gateway_policy import (
    STREAM_IDLE_S,
    GatewayPolicyConfigEntry,
)
from proconsul.domain.mesh.spellings import ANY_TEXT, PATH_HEADERS, header_twins
from proconsul.mesh.envoy.clusters import BUFFER_BYTES_MAX, IPPROTO_TCP, TCP_USER_TIMEOUT, duration
from proconsul.mesh.envoy.conditions import has_malformed_host, header_fits, refusing_filter
from proconsul.mesh.envoy.forwarding import CLIENT_CERT
from proconsul.mesh.envoy.http import limit_connection_age
from proconsul.mesh.envoy.resources import edit_configs, pack

CONNECTION_S_MAX = 300.0
"""After this time, a client has to send new requests on a new connection, which has the current policy."""
HEADERS_TIMEOUT_S = 30.0
FLUSH_S = 3600.0
"""The time for the buffered end of an HTTP/2 response. Progress does not restart this timer."""
STREAMS_MAX = 100
CONNECTION_WINDOW_BYTES = 1 << 20
_AMBIGUITY_FILTER = "proconsul.ambiguous_requests"
_PREFIXED_TWINS = "x([_.](envoy|forwarded)[-_.]|-(envoy|forwarded)(-.*)?[_.]).*"
_PREFIXES_SINCE = (1, 37)
"""Older Envoys get only the following lists, because they may reject a removal by prefix."""
_FORWARDING_HEADERS = (
    "forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-prefix",
    "x-forwarded-proto", "x-forwarded-protocol", "x-forwarded-scheme", "x-forwarded-server",
    "x-forwarded-ssl", "x-forwarded-uri", "x-original-url", "x-real-ip", "x-rewrite-url",
)  # fmt: skip
_CLIENT_HEADERS = (
    CLIENT_CERT,
    "x-envoy-external-address",
    "x-envoy-internal",
    "x-envoy-original-path",
)
"""Envoy describes a client's request to the application in these."""
_ENVOY_HEADERS = (
    "x-envoy-attempt-count", "x-envoy-decorator-operation", "x-envoy-downstream-service-cluster",
    "x-envoy-downstream-service-node", "x-envoy-external-address", "x-envoy-original-dst-host",
    "x-envoy-original-host", "x-envoy-original-path",
)  # fmt: skip
"""Envoy itself removes the others, which control retries, timeouts and tracing."""


def set_edge_defaults(manager: HttpConnectionManager) -> None:
    """Bounds the cost of a visitor. Nothing limits the duration of a stream with traffic."""
    manager.strip_trailing_host_dot = True
    manager.request_headers_timeout.CopyFrom(duration(HEADERS_TIMEOUT_S))
    http2 = manager.http2_protocol_options
    http2.max_concurrent_streams.value = STREAMS_MAX
    # The 64 KiB of Envoy's guide would limit an upload to 5 Mbit/s at a round trip of 100 ms.
    http2.initial_stream_window_size.value = BUFFER_BYTES_MAX
    http2.initial_connection_window_size.value = CONNECTION_WINDOW_BYTES
    limit_connection_age(manager, CONNECTION_S_MAX)
    manager.http_filters.insert(0, _ambiguity_filter())


def _ambiguity_filter() -> HttpFilter:
    """Refuses requests that a backend would take for those of another rule.

    Every rule depends on the host. An upgrade loses its method in HTTP/2.
    """
    upgrade = [
        header_fits("upgrade", "(?i).*websocket.*"),
        Permission(not_rule=header_fits(":method", "GET")),
    ]
    is_unreadable = Permission(not_rule=header_fits(":path", ANY_TEXT))
    # Envoy has removed one final dot. With another, the host would get the routes of a wildcard.
    had_two_dots = header_fits(":authority", r".*\.(:[0-9]*)?")
    return refusing_filter(
        _AMBIGUITY_FILTER,
        [
            has_malformed_host(),
            had_two_dots,
            is_unreadable,
            Permission(and_rules={"rules": upgrade}),
        ],
    )


def stall_limit(policy: GatewayPolicyConfigEntry) -> SocketOption:
    """Returns the option by which the kernel drops a visitor who has stopped reading.

    Envoy itself would wait for ever to deliver the last bytes of an HTTP/1 connection.
    """
    idle_s = max(policy.stream_idle_timeout_ns / 1e9, STREAM_IDLE_S)
    timeout_ms = min(round(idle_s * 1000), 2**31 - 1)
    return SocketOption(level=IPPROTO_TCP, name=TCP_USER_TIMEOUT, int_value=timeout_ms)


def client_chains(
    template: FilterChain, policy: GatewayPolicyConfigEntry, envoy_version: tuple[int, ...]
) -> Iterator[FilterChain]:
    """Yields a copy of an HTTP filter chain for all clients, and one for trusted proxies if there are any."""
    networks = sorted({ip_network(text) for text in policy.trusted_proxies or ()}, key=str)
    proxies = [
        CidrRange(address_prefix=str(row.network_address), prefix_len={"value": row.prefixlen})
        for row in networks
    ]
    yield _chain_for(template, policy, (), envoy_version)
    if proxies:
        yield _chain_for(template, policy, proxies, envoy_version)


def _chain_for(
    template: FilterChain,
    policy: GatewayPolicyConfigEntry,
    proxies: Sequence[CidrRange],
    envoy_version: tuple[int, ...],
) -> FilterChain:
    chain = FilterChain()
    chain.CopyFrom(template)
    for manager in edit_configs(chain.filters, HttpConnectionManager):
        _set_limits(manager, policy)
        if all(row.name != _AMBIGUITY_FILTER for row in manager.http_filters):  # an ingress gateway
            manager.http_filters.insert(
                0, refusing_filter(_AMBIGUITY_FILTER, [has_malformed_host()])
            )
        # An older Envoy would obey the `x-envoy-*` headers of all private addresses.
        internal = manager.internal_address_config.cidr_ranges
        internal.add(address_prefix="0.0.0.0", prefix_len={"value": 32})
        if proxies:
            chain.name += "~proxies"
            chain.filter_chain_match.source_prefix_ranges.extend(proxies)
            _remove_headers(manager, _ENVOY_HEADERS, ["x-envoy-"], envoy_version)
            limit_connection_age(manager, CONNECTION_S_MAX)  # Otherwise trust could not be revoked.
            _find_client_behind(manager, proxies)
        else:
            prefixes = ["x-envoy-", "x-forwarded-"]
            _remove_headers(manager, _FORWARDING_HEADERS + _ENVOY_HEADERS, prefixes, envoy_version)
            manager.use_remote_address.value = True
            manager.preserve_external_request_id = True  # as in Consul
    return chain


def _set_limits(manager: HttpConnectionManager, policy: GatewayPolicyConfigEntry) -> None:
    common = manager.common_http_protocol_options
    manager.stream_idle_timeout.CopyFrom(duration(STREAM_IDLE_S))
    manager.stream_flush_timeout.CopyFrom(duration(FLUSH_S))
    for timeout, wanted_ns in (
        (manager.request_headers_timeout, policy.request_headers_timeout_ns),
        (manager.stream_idle_timeout, policy.stream_idle_timeout_ns),
        (manager.stream_flush_timeout, policy.stream_idle_timeout_ns),
        (common.idle_timeout, policy.idle_timeout_ns),
    ):
        if wanted_ns:
            timeout.CopyFrom(duration(wanted_ns / 1e9))
    if policy.max_concurrent_streams:
        manager.http2_protocol_options.max_concurrent_streams.value = policy.max_concurrent_streams
    if action := policy.headers_with_underscores_action:
        common.headers_with_underscores_action = common.HeadersWithUnderscoresAction.Value(action)
    if action := policy.path_with_escaped_slashes_action:
        actions = manager.PathWithEscapedSlashesAction
        manager.path_with_escaped_slashes_action = actions.Value(action)
        if action.startswith("UNESCAPE"):  # It must not create a `..` or `//` that was not sent.
            manager.normalize_path.value = True
            manager.merge_slashes = True


def _remove_headers(
    manager: HttpConnectionManager,
    names: Sequence[str],
    prefixes: Sequence[str],
    envoy_version: tuple[int, ...],
) -> None:
    """Removes headers before Envoy evaluates or sets any.

    Names with underscores go for all clients, because a trusted proxy passes those on unchecked.
    """
    removal = early_mutation_pb2.HeaderMutation(mutations=[{"remove": name} for name in names])
    twins = header_twins(*_FORWARDING_HEADERS, *_CLIENT_HEADERS)
    if envoy_version >= _PREFIXES_SINCE:
        for prefix in prefixes:
            removal.mutations.add().remove_on_match.key_matcher.prefix = prefix
        removal.mutations.add().remove_on_match.key_matcher.safe_regex.regex = _PREFIXED_TWINS
        twins = [twin for twin in twins if not re.fullmatch(_PREFIXED_TWINS, twin)]
    for name in (*twins, *PATH_HEADERS):
        removal.mutations.add(remove=name)
    manager.early_header_mutation_extensions.add(name="forged", typed_config=pack(removal))


def _find_client_behind(manager: HttpConnectionManager, proxies: Sequence[CidrRange]) -> None:
    """The client is the last address in `X-Forwarded-For` that is no proxy. It chose the earlier ones."""
    detection = XffConfig(xff_trusted_cidrs={"cidrs": proxies})
    manager.original_ip_detection_extensions.add(name="xff", typed_config=pack(detection))
    mutation = mutation_pb2.HeaderMutation()
    for name in ("x-forwarded-for", "x-envoy-external-address"):
        header = HeaderValue(key=name, value="%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%")
        mutation.mutations.request_mutations.add(
            append={"header": header, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"}
        )
    manager.http_filters.insert(0, HttpFilter(name="client_address", typed_config=pack(mutation)))
