"""Adds the `envoy_*` settings of a proxy's `config` to its bootstrap: statistics, tracing, static resources.

The names of settings, listeners and tags are those of Consul's command/connect/envoy/bootstrap_config.go.
Settings that take effect while Envoy runs are not read here, but by the agent.
"""

import json
import os
import re
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.mesh.envoy.api_v2 import translated, translated_cluster
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy_process.bootstrap import Bootstrap, resolved, socket_address
from proconsul.mesh.envoy_process.link_statistics import statistics_matcher
from proconsul.mesh.envoy_process.prometheus import PrometheusListener
from proconsul.mesh.statistics_socket import SECRET_HEADER, socket_name
from proconsul.util.address import reachable_host
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.unsupported import COLLECTOR_SETTING

ADMIN_CLUSTER = "self_admin"
_BACKEND_CLUSTER = "prometheus_backend"
_UPSTREAM_PARTS = ("service", "namespace", "partition", "datacenter")
_UPSTREAM = r"\.upstream\.({}\.{}\.{}\.{}\.)"
_NAME_PARTS = (
    "custom_hash", "service_subset", "service", "namespace", "datacenter", "routing_type",
    "trust_domain",
)  # fmt: skip
_TARGET = r"(?:{}~)?(?:{}\.)??{}\.{}\.{}"
_DOMAIN = r"\.{}\.{}"
"""Together they match the name of a cluster, with one place for each of `_NAME_PARTS`. Envoy matches every
statistic of a new cluster by backtracking, so the usual form without a subset is tried first."""
_AFTER_CLUSTER = (
    # Today's Envoy finds these only in clusters without dots. Those of Consul 1.8 found them in all.
    ("envoy.grpc_bridge_service", r"grpc\.(([^.]+)\.)"),
    ("envoy.grpc_bridge_method", r"grpc\..+\.(([^.]+)\.)\w+$"),
    # The agent makes each failover target a zone. The first zone in the name is the proxy's own.
    ("consul.failover.target", r"zone\.([^.]+\.(.+)\.)upstream_rq_"),
)
_PEERED = r"\.upstream_peered\.({}\.default\.{}\.)"
_PEER_TAG = {
    "tag_name": "consul.destination.peer",
    "regex": r"^cluster\.([^.]+\.default\.([^.]+)\.external\.[^.]+\.consul\.)",
}


def configured(
    bootstrap: Bootstrap, settings: Settings, ready: str, prometheus: PrometheusListener
) -> dict[str, Any]:
    """Returns the bootstrap in Envoy's JSON form. Raises `CommandError`, which names the setting.

    `ready` is the host and port of a listener that serves only `/ready`.
    """
    if settings.text(COLLECTOR_SETTING):
        raise CommandError(
            f"{COLLECTOR_SETTING} is not supported: use envoy_extra_stats_sinks_json"
        )
    document = dict(bootstrap.render())
    static = document["static_resources"]
    static["clusters"] += map(
        translated_cluster, _objects(settings, "envoy_extra_static_clusters_json")
    )
    to_admin = list(_admin_listeners(settings, ready, prometheus))
    if bootstrap.statistics_secret:
        to_admin.append(_statistics_listener(bootstrap.statistics_secret))
    host, admin_port = bootstrap.admin
    for name, port in ((ADMIN_CLUSTER, admin_port), (_BACKEND_CLUSTER, prometheus.backend_port)):
        is_needed = to_admin and (port or name == ADMIN_CLUSTER)
        if is_needed and all(cluster.get("name") != name for cluster in static["clusters"]):
            pipe = bootstrap.admin_pipe if name == ADMIN_CLUSTER else None
            cluster = {"name": name, "hosts": [pipe or socket_address(reachable_host(host), port)]}
            static["clusters"].append(translated_cluster(cluster))
    if listeners := _objects(settings, "envoy_extra_static_listeners_json") + to_admin:
        static["listeners"] = listeners
    rules = [*_extracted_tags(bootstrap), *_fixed_tags(bootstrap, settings)]
    tags: dict[str, Any] = {"stats_tags": rules, "use_all_default_tags": True}
    if bootstrap.is_recent_mesh_gateway:
        tags["stats_matcher"] = statistics_matcher()
    optional = {
        "stats_config": next(iter(_objects(settings, "envoy_stats_config_json")), tags),
        "stats_sinks": [*_sinks(settings), *_objects(settings, "envoy_extra_stats_sinks_json")],
        "stats_flush_interval": settings.text("envoy_stats_flush_interval"),
        "tracing": next(iter(_objects(settings, "envoy_tracing_json")), None),
    }
    return document | {key: value for key, value in optional.items() if value}


def _objects(settings: Settings, name: str) -> list[dict[str, Any]]:
    """Returns the JSON objects of a setting, which are separated by commas."""
    with error_prefix(
        f"correct the JSON of {name} in the proxy's config", ValueError, TypeError, AttributeError
    ):
        found: list[Any] = json.loads(f"[{settings.text(name)}]", object_hook=translated)
    if not all(isinstance(value, dict) for value in found):
        raise CommandError(f"{name} takes JSON objects, without brackets around them")
    return found


def _sinks(settings: Settings) -> Iterator[dict[str, Any]]:
    for name, kind in (("envoy_statsd_url", "statsd"), ("envoy_dogstatsd_url", "dog_statsd")):
        if text := settings.text(name):
            config = {"address": _sink_address(_expanded(text), name)}
            yield translated({"name": f"envoy.stat_sinks.{kind}", "config": config})


def _expanded(url: str) -> str:
    """Expands `HOST_IP`, or a variable that is the whole URL. Other variables could leak through DNS."""
    variable = r"\A\$\{?\w+\}?\Z|\$HOST_IP\b|\$\{HOST_IP\}"
    return re.sub(variable, lambda found: os.path.expandvars(found[0]), url)


def _sink_address(url: str, name: str) -> Any:
    if url.startswith("unix://"):
        return {"pipe": {"path": urlsplit(url).path}}
    if url.startswith("udp://"):
        return socket_address(*resolved(url.removeprefix("udp://").rstrip("/"), name))
    raise CommandError(f'{name} must be udp://host:port, unix:///path or $VARIABLE, not "{url}"')


def _extracted_tags(bootstrap: Bootstrap) -> Iterator[dict[str, str]]:
    """Envoy removes the first group of an expression from the name, and takes the second as value.

    All of these are for upstreams, which the shared Envoy lacks. Trying them on the statistics of a device's
    cluster would be most of the time that Envoy needs to add that device.
    """
    if bootstrap.proxy_id == SHARED_ID:
        return
    # A literal ends the search early for a mesh gateway's many clusters of other datacenters. Only the
    # clusters of other proxies can have the namespace that a config entry names.
    namespace = "default" if bootstrap.is_recent_mesh_gateway else "[^.]+"
    plain = [namespace if part == "namespace" else "[^.]+" for part in _NAME_PARTS]
    patterns = {
        part: (_TARGET + _DOMAIN).format(*plain[:place], f"({plain[place]})", *plain[place + 1 :])
        for place, part in enumerate(_NAME_PARTS)
    }
    patterns["target"] = f"({_TARGET}){_DOMAIN}".format(*plain)
    patterns["full_target"] = f"({_TARGET}{_DOMAIN})".format(*plain)
    for part, pattern in patterns.items():
        regex = rf"^cluster\.(?:passthrough~)?({pattern}\.consul\.)"
        yield {"tag_name": f"consul.destination.{part}", "regex": regex}
        if bootstrap.has_deprecated_tags:
            yield {"tag_name": f"consul.{part}", "regex": rf"^cluster\.({pattern}\.consul\.)"}
    for part in _UPSTREAM_PARTS:
        pattern = _UPSTREAM.format(
            *("([^.]+)" if each == part else "[^.]+" for each in _UPSTREAM_PARTS)
        )
        yield from _upstream_tags(part, pattern)
    yield _PEER_TAG
    yield from _upstream_tags("service", _PEERED.format("([^.]+)", "[^.]+"))
    yield from _upstream_tags("peer", _PEERED.format("[^.]+", "([^.]+)"))
    cluster = rf"^cluster\.(?:[^.]+\.){{1,2}}{namespace}\.(?:[^.]+\.){{3}}consul\."
    for name, pattern in _AFTER_CLUSTER:
        yield {"tag_name": name, "regex": cluster + pattern}


def _upstream_tags(part: str, pattern: str) -> Iterator[dict[str, str]]:
    """Envoy tries an expression on all statistics, unless it begins with a literal prefix."""
    for prefix in ("tcp", "http"):
        yield {"tag_name": f"consul.upstream.{part}", "regex": f"^{prefix}{pattern}"}


def _fixed_tags(bootstrap: Bootstrap, settings: Settings) -> list[dict[str, str]]:
    known = {
        "consul.source.service": bootstrap.service,
        "consul.source.namespace": "default",
        "consul.source.partition": "default",
        "consul.source.datacenter": bootstrap.datacenter,
    }
    fixed = {name: value for name, value in known.items() if value}
    for tag in settings.texts("envoy_stats_tags"):
        name, equals, value = tag.partition("=")
        fixed[name.lower()] = value if equals else "1"
    fixed.setdefault("local_cluster", bootstrap.cluster)
    return [{"tag_name": name, "fixed_value": value} for name, value in fixed.items()]


def _admin_listeners(
    settings: Settings, ready: str, prometheus: PrometheusListener
) -> Iterator[dict[str, Any]]:
    if text := settings.text("envoy_prometheus_bind_addr"):
        address = socket_address(*resolved(text, "envoy_prometheus_bind_addr"))
        match = {"path": prometheus.path}
        cluster = _BACKEND_CLUSTER if prometheus.backend_port else ADMIN_CLUSTER
        listener = _admin_listener(
            "envoy_prometheus_metrics", address, match, "/stats/prometheus", cluster
        )
        if prometheus.transport_socket:
            listener["filter_chains"][0]["transport_socket"] = prometheus.transport_socket
        yield listener
    if text := settings.text("envoy_stats_bind_addr"):
        address = socket_address(*resolved(text, "envoy_stats_bind_addr"))
        yield _admin_listener("envoy_metrics", address, {"prefix": "/stats"}, "/stats")
    if ready:
        address = socket_address(*resolved(ready, "the ready listener"))
        yield _admin_listener("envoy_ready", address, {"path": "/ready"}, "/ready")


def _statistics_listener(secret: str) -> dict[str, Any]:
    """Returns the listener for the agent, which must not get the rest of the admin interface."""
    required = {":method": "GET", SECRET_HEADER: secret}
    headers = [{"name": name, "string_match": {"exact": text}} for name, text in required.items()]
    address = {"pipe": {"path": f"@{socket_name(secret)}"}}
    match = {"path": "/stats", "headers": headers}
    listener = _admin_listener("agent_statistics", address, match, "/stats")
    return listener | {"stat_prefix": "agent_statistics"}  # by default, it is the changing address


def _admin_listener(
    name: str,
    address: Mapping[str, Any],
    match: Mapping[str, Any],
    admin_path: str,
    cluster: str = ADMIN_CLUSTER,
) -> dict[str, Any]:
    """Returns a listener that publishes one path of Envoy's admin server, and nothing else of it."""
    routes = [
        {"match": match, "route": {"cluster": cluster, "prefix_rewrite": admin_path}},
        {"match": {"prefix": "/"}, "direct_response": {"status": 404}},
    ]
    host = {"name": ADMIN_CLUSTER, "domains": ["*"], "routes": routes}
    config = {
        "stat_prefix": name,
        "codec_type": "HTTP1",
        "normalize_path": True,  # the admin server would resolve `/stats/../config_dump`
        "route_config": {"name": "self_admin_route", "virtual_hosts": [host]},
        "http_filters": [translated({"name": "envoy.filters.http.router"})],
    }
    manager = {"name": "envoy.filters.network.http_connection_manager", "config": config}
    return {
        "name": f"{name}_listener",
        "address": address,
        "filter_chains": [{"filters": [translated(manager)]}],
    }
