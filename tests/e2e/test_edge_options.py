"""The fields that gateways, routes and `mesh` gained up to Consul 2.1, in real Envoys with ACLs.

See docs/design/calls.md.
"""

import json
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, chdir, closing
from pathlib import Path

import grpc
import pytest

from proconsul.dev.mesh import Json
from proconsul.dev.ports import free_port
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import GATEWAY, HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge
from tests.e2e.grpc_ping import SERVICE
from tests.e2e.mesh_cases import GRPC_PING
from tests.e2e.routing_peers import sds_server
from tests.interop.extension_support import Callees
from tests.support.edge_routes import bearer, provider, rule, token_of, unless
from tests.support.extension_entries import authz

pytestmark = [pytest.mark.peer, pytest.mark.nightly]

ON = {"ExtAuthz": {"Enabled": True}}
OFF = {"ExtAuthz": {"Enabled": False}}


@pytest.fixture(scope="module")
def sds_port() -> int:
    return free_port("127.0.0.1")


@pytest.fixture(scope="module")
def edge(
    worlds: Worlds, tmp_path_factory: pytest.TempPathFactory, sds_port: int
) -> Iterator[EdgeSite]:
    address = {"socket_address": {"address": "127.0.0.1", "port_value": sds_port}}
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": address}}]}]
    cluster = {
        "name": "sds",
        "http2_protocol_options": {},
        "load_assignment": {"cluster_name": "sds", "endpoints": endpoints},
    }
    config = {"envoy_extra_static_clusters_json": json.dumps(cluster)}
    entries = {"bootstrap": [{"Kind": "proxy-defaults", "Name": "global", "Config": config}]}
    with running_edge(worlds, tmp_path_factory.mktemp("edge"), config_entries=entries) as site:
        site.backend("web")
        yield site
        assert set(site.admin.stats("update_rejected").values()) == {0}


def serve(
    edge: EdgeSite, *rules: Json, listeners: list[Json] | None = None, **fields: Json
) -> None:
    listeners = listeners or [listener("http", HTTP_PORT)]
    edge.configure("api-gateway", GATEWAY, Listeners=listeners, **fields)
    edge.route("site", Rules=list(rules))


def counted(edge: EdgeSite, statistic: str) -> int:
    return sum(edge.admin.stats(statistic).values())


def test_rules_opt_in_and_out_of_the_authorizer(edge: EdgeSite) -> None:
    url = "http://a.test"
    serve(edge, rule("/", "web"), unless("x-demo", "1", rule("/admin", "web", **ON)), **OFF)
    edge.wait_for(200, f"{url}/")
    edge.wait_for(403, f"{url}/admin")
    with ExitStack() as stack:
        callees = Callees(stack)
        callees.denies_all = True
        target = {"URI": f"127.0.0.1:{callees.grpc_port}", "Timeout": "20s"}
        extension = authz("Grpc", target, ProxyType="api-gateway")
        edge.configure("service-defaults", GATEWAY, EnvoyExtensions=[extension])
        stack.callback(edge.wait_for, 200, f"{url}/")
        stack.callback(edge.delete, "service-defaults", GATEWAY)
        edge.wait_for(402, f"{url}/admin")
        assert edge.request(f"{url}/").status == 200
        assert edge.request(f"{url}/ADMIN").status == 404
        statuses = [edge.request(f"{url}/admin", {"x-demo": value}).status for value in "12"]
        assert statuses == [200, 402]
        callees.denies_all = False
        assert edge.request(f"{url}/admin").status == 200

        callees.denies_all = True
        serve(edge, rule("/", "web"), unless("x-role", "admin", rule("/public", "web", **OFF)))
        edge.wait_for(402, f"{url}/")
        edge.wait_for(200, f"{url}/public")
        assert edge.request(f"{url}/public", {"x-role": "admin"}).status == 402
        assert edge.request(f"{url}/public", {"x_role": "admin"}).status in (402, 404)
        assert edge.request(f"{url}/public/../admin").status == 403


def test_a_missing_authorizer_denies_all_spellings_until_it_arrives(edge: EdgeSite) -> None:
    url = "http://a.test"
    serve(
        edge,
        rule("/", "web"),
        rule("/staff", "web", **ON),
        rule("/id/[0-9]+", "web", "regex", **ON),
    )
    edge.wait_for(403, f"{url}/staff")
    for path in ("/STAFF", "/%73taff/x", "/staff;x", "/x/../staff", "/id//1"):
        assert edge.request(url + path).status == 403, path
    assert edge.request(f"{url}/staffs").status == 200
    with ExitStack() as stack:
        target = {"URI": f"127.0.0.1:{Callees(stack).grpc_port}", "Timeout": "20s"}
        extension = authz("Grpc", target, ProxyType="api-gateway")
        edge.configure("service-defaults", GATEWAY, EnvoyExtensions=[extension])
        stack.callback(edge.wait_for, 403, f"{url}/STAFF")
        stack.callback(edge.delete, "service-defaults", GATEWAY)
        edge.wait_for(200, f"{url}/STAFF")


def test_a_rule_denies_until_the_protocol_of_its_backend_arrives(edge: EdgeSite) -> None:
    url = "http://a.test/late"
    edge.backend("late", "tcp")
    edge.configure("jwt-provider", "p", **provider("p"))
    serve(edge, rule("/", "web"), rule("/late", "late", JWT=token_of("p")))
    edge.wait_for(500, url, headers=bearer("p"))
    edge.configure("service-defaults", "late", Protocol="http")
    edge.wait_for(200, url, headers=bearer("p"))
    assert edge.request(url).status == 401


def test_limits_refuse_requests_and_both_kinds_of_failures_eject(edge: EdgeSite) -> None:
    def limit(**limits: object) -> None:
        services = [{"Name": "web", "Limits": limits}]
        serve(edge, {"Services": services}, Defaults={"MaxConcurrentRequests": 1})

    def statuses() -> set[int]:
        with ThreadPoolExecutor(2) as pool:
            slow = [{"x-respond-after-ms": "1500"}] * 2
            return {reply.status for reply in pool.map(edge.request, ["http://a.test/"] * 2, slow)}

    def ejects(status: int, reason: str) -> bool:
        edge.request("http://a.test/", {"x-respond-status": str(status)})
        return counted(edge, f"ejections_enforced_{reason}") > 0

    limit()
    edge.wait_for(200, "http://a.test/")
    until(lambda: statuses() == {200, 503}, timeout_s=90, accept=bool)
    limit(MaxConcurrentRequests=2)
    until(lambda: statuses() == {200}, timeout_s=90, accept=bool)
    check = {"MaxFailures": 10_000, "MaxEjectionPercent": 100}
    check |= {"Interval": "1s", "BaseEjectionTime": "1s"}
    gateway_failures = {"ConsecutiveGatewayFailure": 2, "EnforcingConsecutiveGatewayFailure": 100}
    limit(PassiveHealthCheck=check | gateway_failures)
    until(lambda: ejects(502, "consecutive_gateway_failure"), timeout_s=90, accept=bool)
    limit(PassiveHealthCheck=check | {"Consecutive5xx": 2})
    until(lambda: ejects(500, "consecutive_5xx"), timeout_s=90, accept=bool)
    limit()
    edge.wait_for(200, "http://a.test/")


def test_a_grpc_listener_inherits_the_version_and_the_certificate(
    edge: EdgeSite, sds_port: int, tmp_path: Path
) -> None:
    files = edge.authority.issue("sds", ["grpc.test"])
    (tmp_path / "cert.pem").symlink_to(files.certificate)
    (tmp_path / "key.pem").symlink_to(files.key)
    port = free_port("127.0.0.1")
    edge.mesh.world.run(edge.host, "pinged", [*GRPC_PING, "serve", str(port)])
    edge.backend(
        "ping", "grpc", proxy={"LocalServiceAddress": "127.0.0.1", "LocalServicePort": port}
    )
    roots = grpc.ssl_channel_credentials(Path(edge.authority.ca_file).read_bytes())
    options = [("grpc.ssl_target_name_override", "grpc.test"), ("grpc.enable_http_proxy", 0)]

    def ping() -> object:
        with grpc.secure_channel(f"{edge.address}:{HTTPS_PORT}", roots, options) as channel:
            try:
                return channel.unary_unary(f"/{SERVICE}/Ping")(b"hello", timeout=10)
            except grpc.RpcError as error:
                raise Missing(str(error)) from error

    with chdir(tmp_path), ExitStack() as stack:
        stack.callback(sds_server(sds_port).stop, 0)
        tls = {"TLSMinVersion": "TLSv1_3", "SDS": {"ClusterName": "sds", "CertResource": "site"}}
        listeners = [listener("grpc", HTTPS_PORT, Protocol="grpc")]
        serve(edge, rule("/", "ping"), listeners=listeners, TLS=tls)
        assert until(ping, "a gRPC call", 60) == b"hello"
    older = ssl.create_default_context(cafile=edge.authority.ca_file)
    older.maximum_version = ssl.TLSVersion.TLSv1_2
    with (
        closing(socket.create_connection((edge.address, HTTPS_PORT), 30)) as stream,
        pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"),
    ):
        older.wrap_socket(stream, server_hostname="grpc.test")


@pytest.mark.parametrize(
    ("direction", "curve", "version"),
    [
        ("Incoming", "P-384", "TLSv1_3"),
        ("Outgoing", "X25519MLKEM768", "TLSv1_3"),
        ("Incoming", "P-521", "TLSv1_2"),
    ],
)
def test_proxies_agree_on_the_curve_of_the_mesh(
    edge: EdgeSite, direction: str, curve: str, version: str
) -> None:
    def uses_curve() -> bool:
        is_served = edge.request("http://a.test/").status == 200
        return is_served and counted(edge, f"ssl.curves.{curve}") > before

    serve(edge, rule("/", "web"))
    edge.wait_for(200, "http://a.test/")
    before = counted(edge, f"ssl.curves.{curve}")
    options = {"ECDHCurves": [curve], "TLSMaxVersion": version}
    edge.configure("mesh", "mesh", TLS={direction: options})
    until(uses_curve, timeout_s=90, accept=bool)
    edge.delete("mesh", "mesh")
