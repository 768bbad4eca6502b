"""Translates JSON that operators wrote for Envoy's API v2, which today's Envoy does not have.

It covers the forms that Consul 1.8's manual and tests show, and validates nothing. JSON for v3 keeps its
meaning. It does not load Envoy's types, so that commands can use it.
"""

from typing import Any

TYPE_PREFIX = "type.googleapis.com/envoy."
_TYPES = {
    "tcp_proxy": "extensions.filters.network.tcp_proxy.v3.TcpProxy",
    "http_connection_manager": (
        "extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
    ),
    "router": "extensions.filters.http.router.v3.Router",
    "statsd": "config.metrics.v3.StatsdSink",
    "dog_statsd": "config.metrics.v3.DogStatsdSink",
    "metrics_service": "config.metrics.v3.MetricsServiceConfig",
    "zipkin": "config.trace.v3.ZipkinConfig",
    "datadog": "config.trace.v3.DatadogConfig",
}
"""In v2, the name of an extension was enough to tell the type of its settings."""


def translated(fields: dict[str, Any]) -> dict[str, Any]:
    """Translates one object in place, as the `object_hook` of `json.loads`. Raises TypeError."""
    name = str(fields.get("name"))
    kind = name.rpartition(".")[2]
    if name.startswith("envoy.") and kind in _TYPES:
        given = [
            fields.pop(key) for key in ("config", "typed_config", "typedConfig") if key in fields
        ]
        settings = _zipkin(given[0]) if given and kind == "zipkin" else next(iter(given), {})
        fields["typed_config"] = {**settings, "@type": TYPE_PREFIX + _TYPES[kind]}
    return fields


def translated_cluster(fields: dict[str, Any]) -> dict[str, Any]:
    """Translates the `hosts` and the `tls_context` of a cluster in place. Raises TypeError."""
    if hosts := fields.pop("hosts", None):
        members = [{"endpoint": {"address": host}} for host in hosts]
        fields["load_assignment"] = {
            "cluster_name": fields.get("name"),
            "endpoints": [{"lb_endpoints": members}],
        }
    if (context := fields.pop("tls_context", None)) is not None:
        kind = f"{TYPE_PREFIX}extensions.transport_sockets.tls.v3.UpstreamTlsContext"
        fields["transport_socket"] = {
            "name": "envoy.transport_sockets.tls",
            "typed_config": {**context, "@type": kind},
        }
    return fields


def _zipkin(settings: dict[str, Any]) -> dict[str, Any]:
    """Envoy has dropped Zipkin's first format, and collectors take the second at another path."""
    version = settings.get("collector_endpoint_version") or settings.get("collectorEndpointVersion")
    if version not in (None, "HTTP_JSON_V1"):
        return settings
    path = settings.get("collector_endpoint", "").replace("/api/v1/spans", "/api/v2/spans")
    return {**settings, "collector_endpoint": path, "collector_endpoint_version": "HTTP_JSON"}
