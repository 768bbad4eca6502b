"""Consul's cases with two sidecars: protocols, intentions, limits and telemetry."""

import http.client
import json
import re
import socket
import sys
from collections.abc import Iterator

import pytest

from proconsul.dev.mesh import WAIT_TIMEOUT_S, Instance, Json, Mesh, upstream
from proconsul.dev.waiting import Missing, equals, until
from proconsul.testing.worlds import Api, Worlds
from tests.e2e.mesh_cases import HTTP, Case, assert_served_by, has_endpoints, one_datacenter

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]
SO_RCVBUFFORCE = 33
GREETER = """
import contextlib, socket, sys
listener, connections = socket.create_server(("127.0.0.1", int(sys.argv[1]))), []
while True:
    with contextlib.suppress(OSError):
        connections.append(listener.accept()[0])
        connections[-1].send(b"welcome")
"""


@pytest.fixture(scope="module")
def mesh(worlds: Worlds) -> Iterator[Mesh]:
    with one_datacenter(worlds) as mesh:
        yield mesh


@pytest.fixture
def case(mesh: Mesh) -> Iterator[Case]:
    with Case(mesh) as case:
        yield case


def _pair(case: Case, **config: object) -> tuple[Instance, Instance]:
    """Starts s1 and s2 for TCP. `config` is that of the upstream."""
    s1 = case.service(case.s1, upstream(case.s2, "", "", **config))
    s2 = case.service(case.s2)
    case.are_up(s1, s2)
    has_endpoints(s1.admin, f"{case.s2}.default.primary", 1)
    return s1, s2


def _http_pair(
    case: Case, callee: Json | None = HTTP, **config: object
) -> tuple[Instance, Instance]:
    """Starts s1 and s2 for HTTP. `config` is that of the caller's proxy."""
    proxy = {"Config": {"protocol": "http", **config}}
    s1 = case.service(case.s1, upstream(case.s2, protocol="http"), proxy=proxy)
    s2 = case.service(case.s2, proxy=callee)
    case.are_up(s1, s2)
    has_endpoints(s1.admin, f"1a47f6e1~{case.s2}.default.primary", 1)
    return s1, s2


def _page_shows(client: Api, path: str, *patterns: str) -> None:
    def missing() -> list[str]:
        page = client.request("GET", path)[2].decode()
        return [pattern for pattern in patterns if not re.search(pattern, page, re.M)]

    until(missing, accept=equals([]))


def _statsd(case: Case) -> tuple[socket.socket, str]:
    """Returns a socket with space for the datagrams of several flushes, and its URL."""
    sink = case.bound_socket(socket.SOCK_DGRAM)
    sink.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 16 << 20)
    return sink, f"udp://127.0.0.1:{sink.getsockname()[1]}"


def _receives(sink: socket.socket, *patterns: str) -> None:
    missing = list(patterns)

    def read() -> None:
        text = sink.recv(65536).decode()
        missing[:] = [pattern for pattern in missing if not re.search(pattern, text, re.M)]
        if missing:
            raise Missing(missing)

    until(read, "statistics arrive", WAIT_TIMEOUT_S, interval_s=0)


def test_case_basic(case: Case) -> None:
    s1, s2 = _pair(case)
    assert_served_by(s1.upstreams[case.s2], s2.id)


def test_case_badauthz(case: Case) -> None:
    case.mesh.intention(case.s1, case.s2, "deny")
    s1, s2 = _pair(case)

    def is_denied() -> bool:
        is_empty = "without response" in str(s1.is_refused(case.s2))
        return is_empty and any(s2.admin.stats("fail_verify_san").values())

    until(is_denied, accept=equals(True))
    assert s2.admin.stats("local_app.upstream_cx_tx_bytes_total") == {
        "cluster.local_app.upstream_cx_tx_bytes_total": 0
    }


@pytest.mark.parametrize("others", ["allow", "deny"])
def test_a_denied_caller_does_not_hear_a_service_that_speaks_first(case: Case, others: str) -> None:
    denied = f"{case.s1}.x"
    allowed = case.s1
    port = case.mesh.port()
    for source, action in (("*", others), (denied, "deny"), (allowed, "allow")):
        case.mesh.intention(source, case.s2, action)
    argv = [sys.executable, "-c", GREETER, str(port)]
    case.callback(case.world.run(case.host(), "greeter", argv).kill)
    callers = {name: case.service(name, upstream(case.s2)) for name in (denied, allowed)}
    case.are_up(case.service(case.s2, Port=port), *callers.values())

    def hears(name: str) -> bytes:
        has_endpoints(callers[name].admin, case.s2, 1)
        with case.connect(callers[name].upstream_ports[case.s2]) as connection:
            return connection.recv(100)

    until(lambda: hears(allowed), accept=equals(b"welcome"))
    assert until(lambda: hears(denied)) == b""


def test_case_http(case: Case) -> None:
    s1, s2 = _http_pair(case)
    assert_served_by(s1.upstreams[case.s2], s2.id)
    # Consul 1.8 has the filter `ext_authz` where we have `rbac`.
    for listener, wanted in (("public_listener:", ["rbac", "router"]), (f"{case.s2}:", ["router"])):
        (manager,) = s1.admin.listener(listener)["filter_chains"][0]["filters"]
        assert manager["name"] == "envoy.filters.network.http_connection_manager"
        filters = manager["typed_config"]["http_filters"]
        assert [entry["name"].removeprefix("envoy.filters.http.") for entry in filters] == wanted


def test_case_http_badauthz(case: Case) -> None:
    """Consul 1.8 closes the connection, so that the caller sees 503. Later versions answer as we do."""
    case.mesh.intention(case.s1, case.s2, "deny")
    s1, _ = _http_pair(case)
    until(lambda: str(s1.is_refused(case.s2)), accept=equals("HTTP 403: RBAC: access denied"))


def test_case_grpc(case: Case) -> None:
    sink, url = _statsd(case)
    config = {"protocol": "grpc", "envoy_dogstatsd_url": url, "envoy_stats_flush_interval": "1s"}
    s1 = case.service(case.s1, upstream(case.s2, protocol="grpc"), proxy={"Config": config})
    case.are_up(s1, case.grpc_service(case.s2))
    has_endpoints(s1.admin, f"ef15b5b5~{case.s2}.default.primary", 1)
    case.grpc_ping(s1.upstream_ports[case.s2])
    _receives(sink, rf"envoy.cluster.grpc.PingServer.total.*[#,]local_cluster:{case.s1}(,|$)")


def test_case_upstream_config(case: Case) -> None:
    s1, _ = _pair(
        case,
        limits={"max_connections": 3, "max_pending_requests": 4, "max_concurrent_requests": 5},
        passive_health_check={"interval": "22s", "max_failures": 4},
    )
    cluster = s1.admin.cluster(f"{case.s2}.default.primary")
    limits = cluster["circuit_breakers"]["thresholds"][0]
    ejection = cluster["outlier_detection"]
    assert limits["max_connections"] == 3
    assert limits["max_pending_requests"] == 4
    assert limits["max_requests"] == 5
    assert (ejection["consecutive_5xx"], ejection["interval"]) == (4, "22s")


def test_case_consul_exec(case: Case) -> None:
    """The command finds a sidecar that has only defaults, and becomes its Envoy."""
    case.external(case.s1, case.s1, Connect={"SidecarService": {}})
    admin = case.envoy(case.s1, f"-sidecar-for={case.s1}")
    case.presents(21000, case.s1)
    assert admin.api.get("/server_info")["node"]["id"] == f"{case.s1}-sidecar-proxy"


def test_case_centralconf(case: Case) -> None:
    case.configure(
        "proxy-defaults", "global", Config={"envoy_prometheus_bind_addr": "0.0.0.0:1234"}
    )
    case.configure("service-defaults", case.s1, Protocol="http")
    case.configure("service-defaults", case.s2, Protocol="http")
    s1 = case.service(case.s1, upstream(case.s2))
    s2 = case.service(case.s2, proxy={"Config": {"envoy_prometheus_bind_addr": "0.0.0.0:2345"}})
    case.are_up(s1, s2)
    has_endpoints(s1.admin, f"{case.s2}.default.primary", 1)
    assert_served_by(s1.upstreams[case.s2], s2.id)
    _page_shows(
        case.client(1234),
        "/metrics",
        "^envoy_http_downstream_rq_active",
        f'[{{,]local_cluster="{case.s1}"[,}}] ',
        '[{,]envoy_http_conn_manager_prefix="public_listener"[,}]',
        f'[{{,]consul_upstream_service="{case.s2}"[,}}]',
    )
    _page_shows(case.client(2345), "/metrics", f'local_cluster="{case.s2}"')


def test_case_prometheus(case: Case) -> None:
    s1, s2 = _http_pair(case, envoy_prometheus_bind_addr="0.0.0.0:1234")
    assert_served_by(s1.upstreams[case.s2], s2.id)
    _page_shows(
        case.client(1234),
        "/metrics",
        "^envoy_http_downstream_rq_active",
        f'[{{,]local_cluster="{case.s1}"[,}}] ',
        '[{,]envoy_http_conn_manager_prefix="public_listener"[,}]',
    )


def test_case_stats_proxy(case: Case) -> None:
    s1, s2 = _http_pair(case, envoy_stats_bind_addr="0.0.0.0:1239")
    assert_served_by(s1.upstreams[case.s2], s2.id)
    _page_shows(
        case.client(1239),
        "/stats",
        "^http.envoy_metrics.downstream_rq_active",
        "cluster.local_agent.upstream_rq_active",
        "http.public_listener",
    )
    _page_shows(
        case.client(1239),
        "/stats/prometheus",
        f'[{{,]local_cluster="{case.s1}"[,}}]',
        "envoy_http_downstream_rq_active",
    )


def test_case_statsd_udp(case: Case) -> None:
    sink, url = _statsd(case)
    s1, s2 = _http_pair(case, None, envoy_statsd_url=url, envoy_stats_flush_interval="1s")
    assert_served_by(s1.upstreams[case.s2], s2.id)
    _receives(sink, r"^envoy\.")


def test_case_dogstatsd_udp(case: Case) -> None:
    sink, url = _statsd(case)
    s1, s2 = _http_pair(
        case,
        None,
        envoy_dogstatsd_url=url,
        envoy_stats_tags=["foo=bar"],
        envoy_stats_flush_interval="1s",
    )
    assert_served_by(s1.upstreams[case.s2], s2.id)
    tags = (f"local_cluster:{case.s1}", f"envoy.cluster_name:1a47f6e1~{case.s2}", "foo:bar")
    _receives(sink, r"^envoy\.", *(f"[#,]{tag}(,|$)" for tag in tags))
    bootstrap = s1.admin.api.get("/config_dump")["configs"][0]["bootstrap"]
    assert bootstrap["stats_flush_interval"] == "1s"


def _zipkin_settings(port: int) -> Json:
    """Returns settings in the form that Consul 1.8 documents, which today's Envoy does not read itself."""
    address = {"socket_address": {"address": "127.0.0.1", "port_value": port}}
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": address}}]}]
    cluster = {
        "name": "zipkin",
        "type": "STRICT_DNS",
        "connect_timeout": "5s",
        "load_assignment": {"cluster_name": "zipkin", "endpoints": endpoints},
    }
    tracer = {
        "collector_cluster": "zipkin",
        "collector_endpoint": "/api/v1/spans",
        "shared_span_context": False,
    }
    return {
        "protocol": "http",
        "envoy_tracing_json": json.dumps({"http": {"name": "envoy.zipkin", "config": tracer}}),
        "envoy_extra_static_clusters_json": json.dumps(cluster),
    }


def test_case_zipkin(case: Case) -> None:
    collector = case.bound_socket(socket.SOCK_STREAM)
    collector.listen()
    settings = _zipkin_settings(collector.getsockname()[1])
    s1, s2 = _http_pair(case, {"Config": settings}, **settings)
    response = assert_served_by(
        s1.upstreams[case.s2], s2.id, **{"x-client-trace-id": "test-sentinel"}
    )

    def is_reported() -> bool:
        with collector.accept()[0] as connection, connection.makefile("rb") as request:
            request.readline()
            assert http.client.parse_headers(request)["transfer-encoding"] == "chunked"
            spans = request.read(int(request.readline(), 16))
        return response["headers"]["x-b3-traceid"] in [
            span["traceId"] for span in json.loads(spans)
        ]

    until(is_reported, accept=equals(True))
