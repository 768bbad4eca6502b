"""The names of metrics, and the receivers to which they are sent (`telemetry`)."""

import socket
from copy import replace
from functools import partial

from proconsul.settings.telemetry import Telemetry
from proconsul.telemetry.metric_names import MetricNames
from proconsul.telemetry.metrics import Metrics
lazy from proconsul.telemetry.metrics_push import MetricsPush, Style

_RECEIVERS = ("statsd_address", "dogstatsd_addr", "statsite_address")
_COUNTERS = (
    "consul.client.rpc",
    "consul.client.rpc.exceeded",
    "consul.client.rpc.failed",
    "consul.dns.stale_queries",
    "consul.acl.token.cache_hit",
    "consul.acl.token.cache_miss",
)
_SERVER_COUNTERS = (
    "consul.raft.apply",
    "consul.raft.state.candidate",
    "consul.raft.state.leader",
    "consul.rpc.request",
    "consul.rpc.request_error",
    "consul.rpc.query",
)
_SERVER_TIMERS = (
    "consul.raft.commitTime",
    "consul.raft.leader.lastContact",
    "consul.kvs.apply",
    "consul.txn.apply",
    "consul.session.apply",
    "consul.catalog.register",
    "consul.catalog.deregister",
    "consul.acl.ResolveToken",
)


def declare_key_metrics(metrics: Metrics, *, is_server: bool) -> None:
    """Creates the series for the usual dashboards and alerts before they have values."""
    metrics.declare(_COUNTERS)
    if is_server:
        metrics.declare(_SERVER_COUNTERS, _SERVER_TIMERS)


def metric_names(telemetry: Telemetry) -> MetricNames:
    """Returns the names of this agent's metrics. Gauges have the host's name only if they are exported."""
    is_exported = telemetry.prometheus_retention_time_s > 0 or _has_receivers(telemetry)
    return MetricNames(
        prefix=telemetry.metrics_prefix,
        host=socket.gethostname() if is_exported and not telemetry.disable_hostname else "",
        allows=partial(_allows, telemetry),
    )


def pushes(telemetry: Telemetry, metrics: Metrics) -> dict[str, MetricsPush]:
    """The configured senders, by setting."""
    if not _has_receivers(telemetry):
        return {}
    names = metric_names(telemetry)
    style = Style(names)
    # DogStatsD adds the host's name by itself.
    tagged = Style(replace(names, host=""), has_tags=True, tags=telemetry.dogstatsd_tags)
    given = {
        "statsd_address": MetricsPush(metrics, telemetry.statsd_address, style),
        "dogstatsd_addr": MetricsPush(metrics, telemetry.dogstatsd_addr, tagged),
        "statsite_address": MetricsPush(metrics, telemetry.statsite_address, style, stream=True),
    }
    return {setting: push for setting, push in given.items() if getattr(telemetry, setting)}


def _has_receivers(telemetry: Telemetry) -> bool:
    return any(getattr(telemetry, setting) for setting in _RECEIVERS)


def _allows(telemetry: Telemetry, name: str) -> bool:
    """The longest matching prefix in `prefix_filter` decides, or else `filter_default`."""
    if not (telemetry.allowed_prefixes or telemetry.blocked_prefixes):
        return telemetry.filter_default
    rules = ((True, telemetry.allowed_prefixes), (False, telemetry.blocked_prefixes))
    fitting = [
        (len(p), allowed) for allowed, prefixes in rules for p in prefixes if name.startswith(p)
    ]
    return max(fitting)[1] if fitting else telemetry.filter_default
