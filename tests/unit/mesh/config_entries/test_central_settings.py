"""The settings of `service-defaults`, `proxy-defaults` and `mesh` that Consul gained after 1.8."""

from copy import replace
from typing import Any

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.validate import check_service
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.log.commands import check_command
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.domain.requirements import guarded_requirements, requirements
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.why_support import Datacenter

NAMES = {
    "service-defaults": "web",
    "proxy-defaults": "global",
    "mesh": "mesh",
    "terminating-gateway": "exit",
}
MERGING = ServiceSpecificRequest(service_name="proxy", merge_central_config=True)


def entry(kind: str, **fields: Any) -> Any:
    return from_map({"Kind": kind, "Name": NAMES[kind], **fields}).normalize()


def defaults(**fields: Any) -> dict[str, Any]:
    return {"UpstreamConfig": {"Defaults": fields}}


def test_empty_objects_are_in_the_json_but_not_in_the_log() -> None:
    proxy = entry("proxy-defaults", TransparentProxy={"DialedDirectly": False}, AccessLogs={})
    service = entry("service-defaults", TransparentProxy={}, MaxInboundConnections=0)
    assert json_view(proxy)["AccessLogs"] == json_view(service)["TransparentProxy"] == {}
    for name in (b"Transparent", b"AccessLogs", b"MaxInbound", b"UpstreamConfig"):
        assert name not in encode([proxy, service])


def test_a_limit_of_zero_is_a_setting() -> None:
    fields = defaults(Limits={"MaxConnections": 0}, MeshGateway={})
    assert json_view(entry("service-defaults", **fields)).items() >= fields.items()
    assert ("UpstreamConfig", Capability.SCHEMA_1_16) in requirements(
        entry("service-defaults", **fields)
    )


@pytest.mark.parametrize(
    ("kind", "fields", "error"),
    [
        ("service-defaults", {"BalanceInboundConnections": "even"}, "exact_balance"),
        ("service-defaults", {"LocalRequestTimeoutMs": -1}, "negative"),
        ("service-defaults", {"UpstreamConfig": {"Overrides": [{}]}}, "Name is required"),
        ("service-defaults", defaults(Peer="other"), "Peer must be empty"),
        ("service-defaults", defaults(Limits={"max_connections": -1}), "negative"),
        ("service-defaults", defaults(PassiveHealthCheck={"MaxEjectionPercent": 101}), "percent"),
        ("proxy-defaults", {"AccessLogs": {"Type": "file"}}, "path must be"),
        ("proxy-defaults", {"AccessLogs": {"JSONFormat": "[]"}}, "invalid access log json"),
        ("mesh", {"TLS": {"Incoming": {"TLSMinVersion": "1.3"}}}, "TLSv1_3"),
        ("mesh", {"TLS": {"Outgoing": {"CipherSuites": ["RC4"]}}}, "cipher suite"),
        (
            "mesh",
            {
                "TLS": {
                    "Incoming": {"TLSMinVersion": "TLSv1_3"},
                    "Outgoing": {"TLSMaxVersion": "TLSv1_2"},
                }
            },
            "in common",
        ),
    ],
)
def test_a_wrong_setting_is_refused(kind: str, fields: dict[str, Any], error: str) -> None:
    with pytest.raises(ProconsulError, match=error):
        entry(kind, **fields).validate()


@pytest.mark.parametrize(
    ("port", "path", "mode"), [(1, "/a", ""), (0, "/a", "rw"), (1, "", "0600"), (0, "/a" * 54, "")]
)
def test_a_wrong_socket_is_refused(port: int, path: str, mode: str) -> None:
    upstream = c.Upstream(
        destination_name="db",
        local_bind_port=port,
        local_bind_socket_path=path,
        local_bind_socket_mode=mode,
    )
    proxy = c.ConnectProxyConfig("web", upstreams=[upstream])
    (problem,) = check_service(c.NodeService(c.CONNECT_PROXY, port=1, proxy=proxy))
    assert "socket" in problem


@pytest.mark.parametrize(("own_mode", "mode"), [("", "local"), ("none", "none")])
def test_the_most_specific_setting_wins(own_mode: str, mode: str) -> None:
    server = Datacenter("dc1")
    upstreams = [
        c.Upstream(destination_name="a", local_bind_port=1, config={"connect_timeout_ms": 1}),
        c.Upstream(destination_name="b", local_bind_port=2),
    ]
    proxy = c.ConnectProxyConfig(
        "web", "web", upstreams=upstreams, mesh_gateway=c.MeshGatewayConfig(own_mode)
    )
    server.register("proxy", kind=c.CONNECT_PROXY, proxy=proxy)
    before = server.handle(methods.HEALTH_SERVICE_NODES, MERGING)
    central = {
        "Defaults": {"ConnectTimeoutMs": 2, "MeshGateway": {"Mode": "local"}},
        "Overrides": [{"Name": "b", "Protocol": "GRPC", "MeshGateway": {"Mode": "remote"}}],
    }
    server.configure("proxy-defaults", "global", Config={"protocol": "http"})
    server.configure("service-defaults", "web", UpstreamConfig=central)
    after = server.handle(methods.HEALTH_SERVICE_NODES, MERGING)
    assert after.index > before.index
    assert [(up.config, up.mesh_gateway.mode) for up in after.nodes[0].service.proxy.upstreams] == [
        ({"protocol": "http", "connect_timeout_ms": 1}, mode),
        ({"protocol": "grpc", "connect_timeout_ms": 2}, "remote"),
    ]


@pytest.mark.parametrize("is_disabled", [True, False])
def test_only_a_disabled_host_rewrite_is_stored_and_is_refused_beside_consul(
    is_disabled: bool,
) -> None:
    link = {"name": "db", "disable_auto_host_rewrite": is_disabled}
    gateway = entry("terminating-gateway", Services=[link])
    assert (b"DisableAutoHostRewrite" in encode(gateway)) == is_disabled
    assert bool(guarded_requirements(gateway)) == is_disabled


def test_a_proxy_gets_the_defaults_without_the_id_of_an_instance() -> None:
    """Consul #14962. The merged gateway mode wins over that of the destination, as in Consul 1.16."""
    server = Datacenter("dc1")
    proxy = c.ConnectProxyConfig(
        "web", upstreams=[c.Upstream(destination_name="db", local_bind_port=1)]
    )
    server.register("proxy", kind=c.CONNECT_PROXY, proxy=proxy)
    server.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
    server.configure("service-defaults", "db", MeshGateway={"Mode": "remote"})
    (row,) = server.handle(methods.HEALTH_SERVICE_NODES, MERGING).nodes
    assert row.service.proxy.upstreams[0].mesh_gateway.mode == "local"


def test_service_defaults_cannot_be_named_by_a_wildcard() -> None:
    """Consul #10069."""
    with pytest.raises(ProconsulError, match="not a wildcard"):
        Datacenter("dc1").configure("service-defaults", "*")


def test_a_subset_with_a_malformed_filter_is_refused() -> None:
    """Consul #11293."""
    with pytest.raises(ProconsulError, match='Filter for subset "v1" is not a valid expression'):
        Datacenter("dc1").configure("service-resolver", "db", Subsets={"v1": {"Filter": "v = 1"}})


def test_a_proxy_neither_represents_nor_calls_a_wildcard() -> None:
    """Consul #9894."""
    proxy = c.ConnectProxyConfig("*", upstreams=[c.Upstream(destination_name="*")])
    problems = check_service(c.NodeService(c.CONNECT_PROXY, port=1, proxy=proxy))
    assert ["be a wildcard" in problem for problem in problems] == [True, True]


def test_a_native_service_needs_a_port_or_a_socket() -> None:
    """Consul #12881."""
    native = c.ServiceConnect(native=True)
    assert "Port or SocketPath" in check_service(c.NodeService(connect=native))[0]
    assert not check_service(c.NodeService(connect=native, port=1))
    assert not check_service(c.NodeService(connect=native, socket_path="/a"))


async def test_an_instance_from_before_a_stricter_rule_can_still_turn_critical() -> None:
    server = Datacenter("dc1")
    native = c.ServiceConnect(native=True)
    service = c.NodeService(id="old", service="old", connect=native, weights=c.Weights(1, 1))
    request = c.RegisterRequest(node="n1", address="10.0.0.1", service=service)
    await server.apply(MessageType.REGISTER, request)
    check = c.HealthCheck(check_id="up", service_id="old", status=c.CRITICAL)
    server.handle(methods.CATALOG_REGISTER, replace(request, check=check))
    found = server.handle(methods.HEALTH_SERVICE_NODES, ServiceSpecificRequest(service_name="old"))
    assert found.nodes[0].is_critical
    with pytest.raises(ProconsulError, match="Port or SocketPath"):
        server.handle(methods.CATALOG_REGISTER, replace(request, node="n2"))


def test_a_limit_for_headers_that_would_stop_consul_never_reaches_the_log() -> None:
    def check(limit: int) -> None:
        entry = from_map({"Kind": "service-defaults", "Name": "web", "MaxRequestHeadersKB": limit})
        check_command(MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "", entry).to_wire())

    check(2**32 - 1)
    for limit in (2**32, -1):
        with pytest.raises(ProconsulError, match="MaxRequestHeadersKB must be between 0 and"):
            check(limit)
