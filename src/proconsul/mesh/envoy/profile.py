"""The HTTP profile: the settings with which all our proxies pass requests on as they were sent.

The reference is the same call without a proxy, and docs/reference/proxied-traffic.md lists the remaining
differences. Rules on paths and hosts must not rely on a normalisation, since there is none. `edge.clients`
adds the limits for visitors.

Retries and scripts get a buffer of 1 MiB from their route. A larger buffer for each connection would also
grow with every unread download. HTTP/1 has no trailers: one setting covers both directions, and some servers
merge a request's trailers into its headers, past our rules. Only WebSockets upgrade a connection, since no
intention would see the requests within another tunnel.

Envoy's `delayed_close_timeout` says both how long it waits for a stalled reader, and how long it keeps the
socket afterwards. With 0, it waits for the reader without a limit, and then closes immediately. We use five
minutes for HTTP/2 at the edge and at called proxies, 1 s for HTTP/1 at called proxies, and otherwise 0. An
API gateway therefore has separate filter chains for HTTP/2.

An HTTP/1 caller that is still uploading when the response ends may see only a reset. That hit up to 2 of 20
rejected uploads of 20 MB. A wait of 1 s would avoid most of that, but would truncate successful downloads.

See docs/design/calls.md.
"""

from datetime import timedelta

from envoy.config.core.v3.protocol_pb2 import Http1ProtocolOptions
from envoy.config.route.v3.route_components_pb2 import VirtualHost
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.http.header_formatters.preserve_case.v3.preserve_case_pb2 import (
    PreserveCaseFormatterConfig,
)
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions

from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.mesh.envoy.names import UNREACHED_HEADER
from proconsul.mesh.envoy.resources import pack

HTTP2_PROTOCOLS = frozenset({"http2", "grpc"})
HEADER_COUNT_MAX = 1000
"""Envoy's limit of 60 KiB still bounds their size."""
BODY_BYTES_MAX = 1 << 20
"""A proxy keeps this much of a body for another attempt, or for a filter that reads all of it."""
STREAM_WINDOW_BYTES = 4 << 20
"""This is Linux's largest send buffer, so a response is about as fast as over plain TCP."""
CONNECTION_WINDOW_BYTES = 2**31 - 1
"""With Envoy's 24 MiB, two streams whose readers pause would stop all others on their connection."""
APPLICATION_IDLE_MS = 500
"""We close an idle HTTP/1 connection before the application does. Otherwise a request could cross that
close, and nobody would know whether it was executed. gunicorn waits for 2 s, and Node.js for 5 s."""
EXTERNAL_IDLE_MS = 1500
"""The same for an application on another host, where a new connection costs round trips."""
DEFAULT_HOST = "localhost"
"""The next hop needs a host, which a request of HTTP/1.0 may lack."""

HTTP1_LINGER_S = 1
HTTP2_LINGER_S = 300
_UPGRADE = "websocket"
_DEVIATIONS = "|".join(
    f"{_UPGRADE[:at]}[^{letter}[:^ascii:]]" for at, letter in enumerate(_UPGRADE)
)
_OTHER_UPGRADES = ("[ -~]{0,8}|[ -~]{10,}", f"(?i:{_DEVIATIONS})[ -~]*")
"""All names except `_UPGRADE`, as RE2 has no negation. After h2c or TLS, no rule would see the requests.
A single pattern would exceed the size that Envoy accepts by default."""


def new_manager(protocol: str) -> HttpConnectionManager:
    """Returns the settings for accepting the requests of a service, without routes and filters."""
    manager = HttpConnectionManager(
        upgrade_configs=[{"upgrade_type": _UPGRADE}],
        server_header_transformation="PASS_THROUGH",
        proxy_100_continue=True,
        stream_idle_timeout=timedelta(0),  # 0 is no limit. TCP keepalive finds a dead end.
        delayed_close_timeout=timedelta(0),  # It waits for a slow reader, and then closes.
        common_http_protocol_options={"max_headers_count": {"value": HEADER_COUNT_MAX}},
    )
    http1 = manager.http_protocol_options
    http1.accept_http_10 = True
    http1.default_host_for_http_10 = DEFAULT_HOST
    http1.allow_custom_methods = True
    for pattern in _OTHER_UPGRADES:
        http1.ignore_http_11_upgrade.add(safe_regex={"regex": pattern})
    _preserve_case(http1)
    http2 = manager.http2_protocol_options
    http2.initial_connection_window_size.value = CONNECTION_WINDOW_BYTES
    http2.allow_connect = protocol in HTTP2_PROTOCOLS  # for WebSockets (RFC 8441)
    # Otherwise one malformed request would make all others on its connection hang during `linger`.
    http2.override_stream_error_on_invalid_http_message.value = True
    return manager


def linger(manager: HttpConnectionManager, protocol: str) -> None:
    """Makes a proxy wait for the client before it closes a connection, on which all speak `protocol`.

    A closed socket responds to further bytes with a reset, which discards the end of the response. HTTP/2
    clients send such bytes while they read. For HTTP/1, Envoy's one timer also delays the news of a broken
    response, and cuts off a slower reader of a connection's last response. There it suits only callers that
    are proxies, since these never ask us to close, and need an early response in order to try elsewhere.

    A WebSocket is always the last response, so its slow reader is cut off if the application closes first.
    Envoy has this setting only for a whole filter chain, so avoiding that needs a twin of each chain.
    """
    is_http2 = protocol in HTTP2_PROTOCOLS
    manager.delayed_close_timeout.FromSeconds(HTTP2_LINGER_S if is_http2 else HTTP1_LINGER_S)


def new_host(name: str, *domains: str) -> VirtualHost:
    """Returns a virtual host without routes."""
    return VirtualHost(
        name=name,
        domains=domains,
        request_body_buffer_limit={"value": BODY_BYTES_MAX},
        # An application that passed this header on would make its callers repeat an executed request.
        # The called proxy adds its own after the removal.
        response_headers_to_remove=[UNREACHED_HEADER],
    )


def pool_options(protocol: str, idle_ms: int = 0) -> HttpProtocolOptions:
    """Returns the settings for sending requests. `idle_ms` applies to HTTP/1, and 0 is Envoy's hour.

    A TCP cluster gets requests only from retired HTTP filters, and keeps their version.
    """
    options = HttpProtocolOptions()
    if protocol not in HTTP_PROTOCOLS:
        options.use_downstream_protocol_config.http_protocol_options.SetInParent()
        options.use_downstream_protocol_config.http2_protocol_options.SetInParent()
        return options
    options.common_http_protocol_options.max_headers_count.value = HEADER_COUNT_MAX
    if protocol in HTTP2_PROTOCOLS:
        http2 = options.explicit_http_config.http2_protocol_options
        http2.initial_stream_window_size.value = STREAM_WINDOW_BYTES
        http2.initial_connection_window_size.value = CONNECTION_WINDOW_BYTES
    else:
        _preserve_case(options.explicit_http_config.http_protocol_options)
        if idle_ms:
            options.common_http_protocol_options.idle_timeout.FromMilliseconds(idle_ms)
    return options


def _preserve_case(options: Http1ProtocolOptions) -> None:
    formatter = options.header_key_format.stateful_formatter
    formatter.name = "preserve_case"
    formatter.typed_config.CopyFrom(pack(PreserveCaseFormatterConfig(forward_reason_phrase=True)))
