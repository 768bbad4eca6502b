"""Settings that apply to all listeners or clusters of a proxy, such as the entry `mesh` and access logs.

They are applied to the finished resources, so that they hold for every kind of proxy and for hand-written
JSON. A proxy without such settings skips this step.
"""

from copy import replace

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.config_source_pb2 import ConfigSource
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.route.v3.route_pb2 import RouteConfiguration
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import (
    DownstreamTlsContext,
    UpstreamTlsContext,
)
from msgspec import Struct

from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.mesh.config_entries.api_gateway import HEADERS_KB_MAX
from proconsul.domain.mesh.config_entries.mesh import MeshConfigEntry, MeshHttpConfig, MeshTlsConfig
from proconsul.domain.mesh.config_entries.tls_options import HYBRID_CURVE, TlsOptions
from proconsul.mesh.envoy import clusters, relays, tls, tunnels
from proconsul.mesh.envoy.access_logs import access_log
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.escape_hatches import TRACING_JSON, parse_resource
from proconsul.mesh.envoy.forged_headers import name_caller
from proconsul.mesh.envoy.http import RBAC_FILTER
from proconsul.mesh.envoy.resources import (
    CLUSTER,
    LISTENER,
    RESOURCE_BYTES_MAX,
    ROUTE,
    ResourceSet,
    ResourceTooLargeError,
    XdsResource,
    edit_configs,
)
from proconsul.mesh.envoy.settings import Settings

Tracing = HttpConnectionManager.Tracing
_HYBRID_ENVOY_MIN = (1, 34)
_KEEPALIVE = {
    "envoy_gateway_remote_tcp_keepalive_time": (clusters.TCP_KEEPIDLE, 32767),
    "envoy_gateway_remote_tcp_keepalive_interval": (clusters.TCP_KEEPINTVL, 32767),
    "envoy_gateway_remote_tcp_keepalive_probes": (clusters.TCP_KEEPCNT, 127),
}
"""The socket option of each setting, and the highest value that Linux accepts."""


class ProxyOptions(Struct, frozen=True):
    """The defaults change no resource."""

    incoming_tls: TlsOptions = TlsOptions()
    outgoing_tls: TlsOptions = TlsOptions()
    unknown_curves: tuple[str, ...] = ()
    """The curves of the mesh that this Envoy lacks."""
    http: MeshHttpConfig | None = None
    validates_clusters: bool = False
    headers_kb_max: int = 0
    logs: AccessLogs | None = None
    tracing_json: str = ""
    fetch_timeout_ms: int | None = None
    keepalive: dict[int, int] | None = None
    """Values of socket options, by their numbers."""

    @classmethod
    def of(
        cls, service: NodeService, mesh: MeshConfigEntry, envoy_version: tuple[int, ...] = ()
    ) -> ProxyOptions:
        proxy = service.proxy
        settings = Settings(service.proxy.config)
        keepalive = None
        if service.is_gateway and settings.flag("envoy_gateway_remote_tcp_enable_keepalive"):
            keepalive = {
                option: min(value, highest)
                for key, (option, highest) in _KEEPALIVE.items()
                if (value := settings.number(key))
            }
        incoming, outgoing = (mesh.tls or MeshTlsConfig()).directions()
        is_old = () < envoy_version < _HYBRID_ENVOY_MIN
        return cls(
            incoming_tls=incoming,
            outgoing_tls=outgoing,
            unknown_curves=(HYBRID_CURVE,) if is_old and incoming.ecdh_curves else (),
            http=mesh.http,
            validates_clusters=mesh.validate_clusters,
            headers_kb_max=min(settings.number("max_request_headers_kb") or 0, HEADERS_KB_MAX),
            logs=proxy.access_logs if proxy.access_logs and proxy.access_logs.enabled else None,
            tracing_json=settings.text(TRACING_JSON),
            fetch_timeout_ms=settings.number("xds_fetch_timeout_ms"),
            keepalive=keepalive,
        )


def apply_options(resources: ResourceSet, options: ProxyOptions, assembly: Assembly) -> ResourceSet:
    """Returns the resources with the options. Use an assembly of its own, and not the event loop."""
    assembly.problems += resources.problems
    text = options.tracing_json
    tracing = assembly.share("tracing", None, _tracing, text) if text else None
    for type_url, by_name in resources.by_type.items():
        for name, resource in by_name.items():
            if type_url == LISTENER:
                _add_listener(assembly, resource, options, tracing)
            elif type_url == CLUSTER and not name.startswith(tunnels.FIXED_CLUSTER_PREFIX):
                assembly.add(name, _cluster, resource, options)
            elif type_url == ROUTE and options.validates_clusters:
                assembly.add(name, _validating_routes, resource)
            else:
                assembly.resources.append(resource)
    return assembly.finish()


def _tracing(text: str) -> Tracing:
    return parse_resource(Settings({TRACING_JSON: text}), TRACING_JSON, Tracing)


def _add_listener(
    assembly: Assembly, resource: XdsResource, options: ProxyOptions, tracing: Tracing | None
) -> None:
    """A listener never goes without its TLS settings, but may go without logs and traces."""
    if (listener := assembly.share(resource.name, None, _listener, resource, options)) is None:
        return
    if options.logs or tracing is not None:
        name = f"the logging and tracing of {resource.name}"
        if assembly.add(name, _observed, listener, options.logs, tracing):
            return
    assembly.resources.append(listener)


def _listener(resource: XdsResource, options: ProxyOptions) -> XdsResource:
    listener = Listener.FromString(resource.body)
    for chain in (*listener.filter_chains, listener.default_filter_chain):
        is_from_mesh = False
        for context in edit_configs([chain.transport_socket], DownstreamTlsContext):
            is_from_mesh = tls.is_mutual(context)
            if is_from_mesh:
                tls.restrict(context, options.incoming_tls, options.unknown_curves)
        for manager in edit_configs(chain.filters, HttpConnectionManager):
            _set_fetch_timeout(manager.rds.config_source, options)
            if options.headers_kb_max:
                manager.max_request_headers_kb.value = options.headers_kb_max
            if is_from_mesh and options.http:
                _set_incoming_http(manager, options.http)
    fallback = resource.fallback and _listener(resource.fallback, options)
    return replace(XdsResource.of(resource.name, listener), fallback=fallback)


def _set_incoming_http(manager: HttpConnectionManager, http: MeshHttpConfig) -> None:
    if http.sanitize_x_forwarded_client_cert:
        manager.forward_client_cert_details = manager.SANITIZE
        if manager.HasField("rds") and any(row.name == RBAC_FILTER for row in manager.http_filters):
            name_caller(manager)
    wanted = http.normalization
    if wanted is None:
        return
    manager.normalize_path.value = not wanted.insecure_disable_path_normalization
    manager.merge_slashes |= wanted.merge_slashes
    if action := wanted.path_with_escaped_slashes_action:
        manager.path_with_escaped_slashes_action = manager.PathWithEscapedSlashesAction.Value(
            action
        )
    if action := wanted.headers_with_underscores_action:
        common = manager.common_http_protocol_options
        common.headers_with_underscores_action = common.HeadersWithUnderscoresAction.Value(action)


def _observed(resource: XdsResource, logs: AccessLogs | None, tracing: Tracing | None) -> Part:
    """Only Envoy knows whether it can open a log's file. If not, new intentions must still reach it."""
    listener = Listener.FromString(resource.body)
    chains = (*listener.filter_chains, listener.default_filter_chain)
    loggers = [access_log(logs)] if logs else []
    added_bytes = sum(part.ByteSize() for part in (*loggers, tracing) if part is not None)
    if added_bytes * len(chains) > RESOURCE_BYTES_MAX:
        raise ResourceTooLargeError
    if logs and not logs.disable_listener_logs:
        listener.access_log.append(access_log(logs, of_listener=True))
    for chain in chains:
        for proxy in edit_configs(chain.filters, TcpProxy):
            if proxy.stat_prefix not in relays.UNLOGGED:
                proxy.access_log.extend(loggers)
        for manager in edit_configs(chain.filters, HttpConnectionManager):
            if manager.stat_prefix in relays.UNLOGGED:
                continue
            manager.access_log.extend(loggers)
            if tracing is not None:
                manager.tracing.CopyFrom(tracing)
    yield replace(XdsResource.of(resource.name, listener), fallback=resource)


def _cluster(resource: XdsResource, options: ProxyOptions) -> Part:
    cluster = Cluster.FromString(resource.body)
    matches = (match.transport_socket for match in cluster.transport_socket_matches)
    for context in edit_configs([cluster.transport_socket, *matches], UpstreamTlsContext):
        if tls.is_mutual(context):
            tls.restrict_caller(
                context, options.outgoing_tls, options.incoming_tls, options.unknown_curves
            )
    for option in cluster.upstream_bind_config.socket_options:
        if option.level == clusters.IPPROTO_TCP and options.keepalive:
            option.int_value = options.keepalive.get(option.name, option.int_value)
    _set_fetch_timeout(cluster.eds_cluster_config.eds_config, options)
    yield XdsResource.of(resource.name, cluster)


def _set_fetch_timeout(source: ConfigSource, options: ProxyOptions) -> None:
    if options.fetch_timeout_ms is not None and source.HasField("ads"):
        source.initial_fetch_timeout.CopyFrom(clusters.duration(options.fetch_timeout_ms / 1000))


def _validating_routes(resource: XdsResource) -> Part:
    routes = RouteConfiguration.FromString(resource.body)
    routes.validate_clusters.value = True
    yield XdsResource.of(resource.name, routes)
