"""A service's token cannot give raw configuration to an Envoy, in which Lua would run shell commands."""

from typing import Any

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.kv import txn
from proconsul.domain.mesh.config_entries.kinds import ProxyConfigEntry, ServiceConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.resolve import merged, request_for
from proconsul.domain.mesh.config_entries.upstream_config import (
    UpstreamConfiguration,
    UpstreamSettings,
)
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy_process.bootstrap import Bootstrap, XdsAddress
from proconsul.mesh.envoy_process.settings import _sinks
from proconsul.mesh.envoy_process.template import from_template
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Method
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import authorizer_for, registration
from tests.support.http_in_memory import HttpInMemory

OWNER = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "write" }'
OPERATOR = OWNER + ' mesh = "write"'
KEYS = (
    "envoy_public_listener_json", "EnvoyLocalClusterJSON", "ENVOY_LISTENER_TRACING_JSON",
    "envoy_bootstrap_json_tpl", "envoyextrastaticlistenersjson", "envoy_tracing_j\u017fon",
)  # fmt: skip


@pytest.fixture
def server() -> Any:
    return HttpInMemory(has_all_reads=True).context


def call(server: Any, rules: str, method: Method[Any, Any], request: Any) -> Any:
    return run_blocking(server.table[method].handler(request, Call(authorizer_for(rules), None)))


def write(server: Any, rules: str, entry: Any) -> None:
    call(
        server,
        rules,
        methods.CONFIG_ENTRY_APPLY,
        ConfigEntryRequest(op="upsert", datacenter="dc1", entry=entry),
    )


def register(server: Any, rules: str, service: c.NodeService) -> None:
    call(server, rules, methods.CATALOG_REGISTER, registration(node="n", service=service))


def sidecar(**fields: Any) -> c.NodeService:
    proxy = c.ConnectProxyConfig("web", "web", **fields)
    return c.NodeService(kind=c.CONNECT_PROXY, id="p", service="p", port=1, proxy=proxy)


def upstreams(**config: str) -> list[c.Upstream]:
    return [c.Upstream(destination_name="db", local_bind_port=2, config=config)]


def defaults(upstream: UpstreamSettings, protocol: str = "") -> ServiceConfigEntry:
    central = (
        UpstreamConfiguration([upstream])
        if upstream.name
        else UpstreamConfiguration(None, upstream)
    )
    return ServiceConfigEntry(name="web", protocol=protocol, upstream_config=central)


@pytest.mark.parametrize(
    "upstream",
    [UpstreamSettings(envoy_listener_json="{}"), UpstreamSettings("db", envoy_cluster_json="{}")],
)
def test_an_entry_needs_mesh_write_to_add_or_change_it(
    server: Any, upstream: UpstreamSettings
) -> None:
    with pytest.raises(PermissionDeniedError, match="mesh:write to set envoy_"):
        write(server, OWNER, defaults(upstream))
    write(server, OPERATOR, defaults(upstream))
    write(server, OWNER, defaults(upstream, protocol="http"))
    with pytest.raises(PermissionDeniedError):
        write(server, OWNER, defaults(UpstreamSettings(envoy_listener_json="{ }")))


@pytest.mark.parametrize(
    "service",
    [
        *(sidecar(config={key: "{}"}) for key in KEYS),
        sidecar(upstreams=upstreams(EnvoyListenerJSON="{}")),
        sidecar(access_logs=AccessLogs(type="file", path="/etc/profile")),
        sidecar(access_logs=AccessLogs(text_format="%ENVIRONMENT(SECRET)%")),
        sidecar(envoy_extensions=[c.EnvoyExtension("builtin/lua")]),
    ],
)
def test_the_catalog_and_transactions_need_mesh_write(server: Any, service: c.NodeService) -> None:
    register(server, OWNER, sidecar())
    with pytest.raises(PermissionDeniedError, match="mesh:write"):
        register(server, OWNER, service)
    request = txn.TxnRequest(ops=[txn.TxnOp(service=txn.TxnServiceOp("set", "n", service))])
    assert "Permission denied" in call(server, OWNER, methods.TXN_APPLY, request).errors[0].what
    register(server, OPERATOR, service)
    register(server, OWNER, service)


def test_an_agent_syncs_merged_defaults_and_nomads_settings_with_the_services_token(
    server: Any,
) -> None:
    logs = AccessLogs(enabled=True, text_format="x")
    write(
        server, OPERATOR, ProxyConfigEntry(name="global", config={KEYS[2]: "{}"}, access_logs=logs)
    )
    write(server, OPERATOR, defaults(UpstreamSettings(envoy_cluster_json="{}")))
    config = {
        "bind_port": 1,
        "envoy_stats_tags": ["nomad.job=a"],
        "envoy_prometheus_bind_addr": ":1",
    }
    own = sidecar(config=config, upstreams=upstreams())
    central = call(server, OWNER, methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, request_for(own))
    assert "envoy_cluster_json" in str(merged(own, central))
    register(server, OWNER, merged(own, central))


@pytest.mark.parametrize(
    "field", ["ProxyID", "ProxyCluster", "ProxySourceService", "StatsFlushInterval"]
)
def test_a_registration_cannot_add_json_to_an_operators_template(field: str) -> None:
    text = '1s", "injected": "yes'
    bootstrap = Bootstrap(text, text, XdsAddress(), ("127.0.0.1", 1), service=text)
    usual = {**bootstrap.render(), "stats_flush_interval": text}
    assert from_template('{"a": "{{ .' + field + ' }}"}', bootstrap, usual) == {"a": text}


def test_the_url_of_a_sink_cannot_quote_the_proxys_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("HOST_IP", "192.0.2.1")
    monkeypatch.setenv("SECRET", "s3cret")
    [sink] = _sinks(Settings({"envoy_statsd_url": "unix:///${HOST_IP}/${SECRET}"}))
    assert "/192.0.2.1/${SECRET}" in str(sink)
