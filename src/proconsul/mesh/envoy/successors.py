"""Moves the settings that Envoy has deprecated into their successors, as the last step of a configuration.

The builders write the earlier fields for two reasons. The Envoys of Consul's dataplanes know nothing else,
and users' `property-override` extensions name them, as in `/respect_dns_ttl`.
"""

from collections.abc import Container, Iterable
from copy import replace

from envoy.config.accesslog.v3.accesslog_pb2 import AccessLog
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.clusters.common.dns.v3.dns_pb2 import DnsLookupFamily
from envoy.extensions.clusters.dns.v3.dns_cluster_pb2 import DnsCluster
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy
from google.protobuf.message import Message
lazy from envoy.extensions.access_loggers.open_telemetry.v3.logs_service_pb2 import (
    OpenTelemetryAccessLogConfig,
)
lazy from envoy.extensions.filters.http.wasm.v3 import wasm_pb2 as http_wasm_pb2
lazy from envoy.extensions.filters.network.wasm.v3 import wasm_pb2 as tcp_wasm_pb2
lazy from envoy.extensions.wasm.v3.wasm_pb2 import FAIL_OPEN, PluginConfig

from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.resources import (
    CLUSTER,
    ENDPOINT,
    LISTENER,
    ResourceSet,
    XdsResource,
    edit_configs,
    encode,
    pack,
)

ENVOY_VERSION_MIN = (1, 40)
"""The successors came with several releases. They are tested with this one."""
_DNS_FIELDS = (
    "dns_refresh_rate",
    "dns_failure_refresh_rate",
    "respect_dns_ttl",
    "dns_jitter",
    "typed_dns_resolver_config",
)
_LOG_FIELDS = (
    "log_name",
    "grpc_service",
    "buffer_flush_interval",
    "buffer_size_bytes",
    "filter_state_objects_to_log",
)


def with_successors(
    resources: ResourceSet, assembly: Assembly, *, is_extended: bool = False
) -> ResourceSet:
    """Returns the resources without deprecated fields. Use an assembly of its own.

    Listeners have such fields only if the proxy `is_extended`.
    """
    with_endpoints = resources.of_type(ENDPOINT)
    for name, cluster in resources.of_type(CLUSTER).items():
        if name not in with_endpoints:
            assembly.add(name, _cluster, cluster)
    for name, listener in resources.of_type(LISTENER).items() if is_extended else ():
        assembly.add(name, _listener, listener)
    changed = assembly.finish()
    merged = {url: {**resources.of_type(url), **rows} for url, rows in changed.by_type.items()}
    return replace(resources, by_type={**resources.by_type, **merged})


def _cluster(resource: XdsResource) -> Part:
    cluster = Cluster.FromString(resource.body)
    is_deprecated = any(field.name in _DNS_FIELDS for field, _ in cluster.ListFields())
    if is_deprecated and cluster.type in (Cluster.STRICT_DNS, Cluster.LOGICAL_DNS):
        family = Cluster.DnsLookupFamily.Name(cluster.dns_lookup_family)  # type: ignore[attr-defined]  # the stubs lack it
        settings = DnsCluster(
            dns_lookup_family=DnsLookupFamily.Value(family),
            all_addresses_in_single_endpoint=cluster.type == Cluster.LOGICAL_DNS,
        )
        _move(_DNS_FIELDS, cluster, settings)
        cluster.cluster_type.name = "envoy.cluster.dns"
        cluster.cluster_type.typed_config.CopyFrom(pack(settings))
        resource = resource.with_body(encode(cluster))
    if resource.fallback:
        (fallback,) = _cluster(resource.fallback)
        resource = replace(resource, fallback=fallback)
    yield resource


def _listener(resource: XdsResource) -> Part:
    listener = Listener.FromString(resource.body)
    for chain in (*listener.filter_chains, listener.default_filter_chain):
        for manager in edit_configs(chain.filters, HttpConnectionManager):
            _update_logs(manager.access_log)
            for http_filter in edit_configs(manager.http_filters, http_wasm_pb2.Wasm):
                _update_plugin(http_filter.config)
        for proxy in edit_configs(chain.filters, TcpProxy):
            _update_logs(proxy.access_log)
        for tcp_filter in edit_configs(chain.filters, tcp_wasm_pb2.Wasm):
            _update_plugin(tcp_filter.config)
    if resource.fallback:
        (fallback,) = _listener(resource.fallback)
        resource = replace(resource, fallback=fallback)
    yield resource.with_body(encode(listener))


def _update_plugin(plugin: PluginConfig) -> None:
    if plugin.fail_open:
        plugin.fail_open = False
        plugin.failure_policy = FAIL_OPEN
    _move(["capability_restriction_config"], plugin, plugin.vm_config)


def _update_logs(logs: Iterable[AccessLog]) -> None:
    for settings in edit_configs(logs, OpenTelemetryAccessLogConfig):
        common = settings.common_config
        _move(_LOG_FIELDS, common, settings)
        if common.HasField("grpc_stream_retry_policy"):
            settings.grpc_service.retry_policy.CopyFrom(common.grpc_stream_retry_policy)
        settings.ClearField("common_config")


def _move(names: Container[str], source: Message, target: Message) -> None:
    """Moves those of the named fields that are set, to the fields of the same names."""
    for field, value in source.ListFields():
        if field.name not in names:
            continue
        if field.message_type:  # The successor may be another type with the same fields.
            getattr(target, field.name).MergeFromString(encode(value))
        else:
            target.MergeFrom(type(target)(**{field.name: value}))
        source.ClearField(field.name)
