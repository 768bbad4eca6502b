"""Renders `envoy_bootstrap_json_tpl`, the Go template with which an operator replaces the whole bootstrap.

Its fields are those of `BootstrapTplArgs` in Consul's command/connect/envoy/bootstrap_tpl.go. Templates
that were derived from Consul 1.8's own ask for xDS v2, so they are translated.
"""

import json
import operator
from collections.abc import Mapping
from typing import Any

from proconsul.config.sockaddr_template import Function, render
from proconsul.mesh.envoy.api_v2 import translated, translated_cluster
from proconsul.mesh.envoy_process.bootstrap import AGENT_CLUSTER, Bootstrap
from proconsul.util.command_errors import error_prefix

TEMPLATE_SETTING = "envoy_bootstrap_json_tpl"
_FUNCTIONS: Mapping[str, Function] = {
    "eq": (2, operator.eq),
    "ne": (2, operator.ne),
    "not": (1, operator.not_),
    "and": (2, lambda first, second: first and second),
    "or": (2, lambda first, second: first or second),
}


def from_template(template: str, bootstrap: Bootstrap, usual: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the template's bootstrap. `usual` is the one without a template. Raises `CommandError`."""
    with error_prefix(
        f"correct {TEMPLATE_SETTING} in the proxy's config", ValueError, TypeError, AttributeError
    ):
        text = render(template, _fields(bootstrap, usual), _FUNCTIONS, _field)
        document: dict[str, Any] = json.loads(text, object_hook=translated)
        for cluster in document.get("static_resources", {}).get("clusters", ()):
            translated_cluster(cluster)
        sinks = document.get("stats_sinks") or ()
        if sinks:  # later templates put their own brackets around `.StatsSinksJSON`
            nested = (sink if isinstance(sink, list) else [sink] for sink in sinks)
            document["stats_sinks"] = [sink for group in nested for sink in group]
        ads = document.get("dynamic_resources", {}).get("ads_config")
        if ads and ads.get("transport_api_version") != "V3":
            document["dynamic_resources"] = usual["dynamic_resources"]
        if ads:  # the agent's resources need these limits; later layers override them
            layers = document.setdefault("layered_runtime", {}).setdefault("layers", [])
            layers[:0] = [
                layer for layer in usual["layered_runtime"]["layers"] if layer not in layers
            ]
    return document


def _fields(bootstrap: Bootstrap, usual: Mapping[str, Any]) -> dict[str, Any]:
    def section(name: str) -> str:
        return json.dumps(usual[name]) if name in usual else ""

    agent = bootstrap.agent
    static = usual["static_resources"]
    return {
        "AgentAddress": agent.host,
        "AgentPort": str(agent.port or ""),
        "AgentTLS": agent.tls,
        "AgentSocket": agent.socket_path,
        "AgentCAPEM": _escaped(bootstrap.ca_pem),
        "ProxyCluster": _escaped(bootstrap.cluster),
        "ProxyID": _escaped(bootstrap.proxy_id),
        "AdminAccessLogPath": bootstrap.admin_access_log,
        "AdminAccessLogConfig": [json.dumps(log) for log in usual["admin"]["access_log"]],
        "AdminBindAddress": bootstrap.admin[0],
        "AdminBindPort": str(bootstrap.admin[1]),
        "LocalAgentClusterName": AGENT_CLUSTER,
        "Token": bootstrap.token,
        "StaticClustersJSON": ",".join(map(json.dumps, static["clusters"][1:])),
        "StaticListenersJSON": ",".join(map(json.dumps, static.get("listeners", ()))),
        "StatsSinksJSON": section("stats_sinks"),
        "StatsConfigJSON": section("stats_config"),
        "StatsFlushInterval": _escaped(usual.get("stats_flush_interval", "")),
        "TracingConfigJSON": section("tracing"),
        "Namespace": "",
        "Partition": "",
        "NodeName": bootstrap.node_name,
        "StaticSecretsJSON": "",
        "ProxySourceService": _escaped(bootstrap.service),
        "Datacenter": bootstrap.datacenter,
        "EnvoyVersion": bootstrap.envoy_version,
    }


def _escaped(text: str) -> str:
    """Keeps a value from a registration inside its JSON string, where it cannot add configuration."""
    return json.dumps(text)[1:-1]


def _field(fields: Mapping[str, Any], name: str) -> Any:
    if name not in fields:
        raise ValueError(f"there is no field .{name}, only {', '.join(fields)}")
    return fields[name]
