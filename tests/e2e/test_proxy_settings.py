"""The settings of `service-defaults`, `proxy-defaults` and `mesh` take effect in real Envoys.

`web` calls `api` by HTTP, and `db` by TCP with a Unix socket at both ends. All run on a client agent.
"""

import json
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from proconsul.dev import application
from proconsul.dev.mesh import Instance, Mesh, call, upstream
from proconsul.dev.waiting import until
from proconsul.testing.worlds import AclSpec, Api, DatacenterSpec, Worlds, WorldSpec

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

XFCC = "x-forwarded-client-cert"
EJECTION = {
    "Interval": "7s", "MaxFailures": 9, "EnforcingConsecutive5xx": 0, "MaxEjectionPercent": 40,
    "BaseEjectionTime": "400s",
}  # fmt: skip
TCP_PROXY = {"name": "envoy.tcp_proxy", "config": {"stat_prefix": "own", "cluster": "own_cluster"}}
LISTENER = {
    "name": "own_listener",
    "address": {"pipe": {"path": "@own"}},
    "filter_chains": [{"filters": [TCP_PROXY]}],
}
UPSTREAMS = {
    "Defaults": {"ConnectTimeoutMs": 8000, "Limits": {"MaxConnections": 71}},
    "Overrides": [
        {
            "Name": "own",
            "EnvoyClusterJSON": '{"name": "own_cluster", "connect_timeout": "64s"}',
            "EnvoyListenerJSON": json.dumps(LISTENER),
        },
        {
            "Name": "api",
            "Limits": {"MaxPendingRequests": 72, "MaxConcurrentRequests": 73},
            "PassiveHealthCheck": EJECTION,
            "BalanceOutboundConnections": "exact_balance",
        },
    ],
}
API = {
    "Protocol": "http",
    "LocalConnectTimeoutMs": 9000,
    "LocalRequestTimeoutMs": 61000,
    "BalanceInboundConnections": "exact_balance",
}
CONFIG = {
    "max_request_headers_kb": 96,
    "xds_fetch_timeout_ms": 63000,
    "envoy_gateway_remote_tcp_enable_keepalive": True,
    "envoy_gateway_remote_tcp_keepalive_time": 75,
    "local_idle_timeout_ms": 62000,
    "envoy_listener_tracing_json": '{"max_path_tag_length": 74}',
}


class Services(NamedTuple):
    mesh: Mesh
    web: Instance
    api: Instance
    db: Instance
    folder: Path

    def connect_db(self, timeout_s: float = 10) -> socket.socket:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout_s)
            connection.connect(str(self.folder / "to-db"))
            return connection.dup()

    def reaches_db(self) -> bool:
        try:
            return bool(call(Api(self.connect_db))["name"] == "socket")
        except OSError:
            return False

    def call_api(self, path: str = "/", **headers: str) -> Any:
        return call(self.web.upstreams["api"], path, headers=headers)

    def allow(self, destination: str, *sources: str) -> None:
        allowed = [{"Name": name, "Action": "allow"} for name in sources]
        self.mesh.configure("service-intentions", destination, Sources=allowed)

    def log(self, **settings: object) -> None:
        logs = {"Enabled": True, **settings}
        self.mesh.configure("proxy-defaults", "global", Config=CONFIG, AccessLogs=logs)


@pytest.fixture(scope="module")
def services(worlds: Worlds) -> Iterator[Services]:
    located = {"locality": {"region": "eu", "zone": "a"}}
    datacenter = DatacenterSpec("dc1", gateways=0, clients=1, routed=True, agent_config=located)
    spec = WorldSpec((datacenter,), acl=AclSpec())
    with tempfile.TemporaryDirectory() as folder, worlds(spec) as world:
        mesh = Mesh(world, check_interval="500ms")
        (host,) = world.clients("dc1")
        mesh.configure("proxy-defaults", "global", Config=CONFIG)
        mesh.configure("service-defaults", "api", **API)
        mesh.configure("service-defaults", "web", UpstreamConfig=UPSTREAMS)
        world.run(
            host, "socket", [sys.executable, "-IS", application.__file__, "socket", f"{folder}/db"]
        )
        to_db = {
            "LocalBindPort": 0,
            "LocalBindSocketPath": f"{folder}/to-db",
            "LocalBindSocketMode": "0640",
        }
        web = mesh.service(
            host, "web", upstream("api"), upstream("own"), {**upstream("db"), **to_db}
        )
        db = mesh.service(host, "db", Port=0, SocketPath=f"{folder}/db")
        found = Services(mesh, web, mesh.service(host, "api"), db, Path(folder))
        found.allow("api", "web")
        found.allow("db", "web")
        web.reaches("api", "api")
        yield found


@pytest.mark.parametrize(
    ("proxy", "name", "setting"),
    [
        ("web", ".*db.default.*", '"connect_timeout": "8s"'),
        ("web", ".*db.default.*", '"max_connections": 71'),
        ("web", ".*api.default.*", '"connect_timeout": "8s"'),
        ("web", ".*api.default.*", '"max_pending_requests": 72, "max_requests": 73'),
        ("web", ".*api.default.*", '"consecutive_5xx": 9, "interval": "7s"'),
        ("web", ".*api.default.*", '"base_ejection_time": "400s"'),
        ("web", ".*api.default.*", '"max_ejection_percent": 40, "enforcing_consecutive_5xx": 0'),
        ("web", ".*api.default.*", '"initial_fetch_timeout": "63s"'),
        ("web", "api:.*", '"initial_fetch_timeout": "63s"'),
        ("web", "own_cluster", '"connect_timeout": "64s"'),
        ("web", "own_listener", '"stat_prefix": "own"'),
        ("web", "api:.*", '"exact_balance"'),
        ("web", "api:.*", '"max_path_tag_length": 74'),
        ("api", "public_listener.*", '"exact_balance"'),
        ("api", "local_app", '"connect_timeout": "9s"'),
        ("api", "local_app", '"timeout": "61s"'),
        ("api", "local_app", '"idle_timeout": "62s"'),
    ],
)
def test_envoy_has_the_setting(services: Services, proxy: str, name: str, setting: str) -> None:
    admin = getattr(services, proxy).admin
    until(
        lambda: setting in json.dumps(admin.api.get("/config_dump", name_regex=name)), accept=bool
    )
    until(
        lambda: "error_state" not in str(admin.api.get("/config_dump", name_regex=name)),
        accept=bool,
    )


def test_a_call_passes_through_unix_sockets(services: Services) -> None:
    until(services.reaches_db, accept=bool)
    assert (services.folder / "to-db").stat().st_mode & 0o777 == 0o640


def test_the_catalog_has_the_locality_of_agents(services: Services) -> None:
    path = f"/v1/catalog/node/{services.web.host.name}"
    assert services.mesh.primary.get(path)["Node"]["Locality"] == {"Region": "eu", "Zone": "a"}


def test_headers_may_exceed_envoys_60_kib(services: Services) -> None:
    until(lambda: services.call_api(one="x" * 40_000, two="x" * 40_000), accept=bool)


def test_connections_beyond_the_limit_are_closed(services: Services) -> None:
    services.mesh.configure("service-defaults", "db", MaxInboundConnections=1)
    until(lambda: "connection_limit" in str(services.db.admin.listener("public")), accept=bool)
    with ExitStack() as stack:

        def hold() -> int:
            held = stack.enter_context(closing(HTTPConnection("db")))
            held.sock = services.connect_db()
            held.request("GET", "/")
            return held.getresponse().status

        until(lambda: hold() and not services.reaches_db(), accept=bool)
        assert any(services.db.admin.stats("limited_connections").values())
    until(services.reaches_db, accept=bool)
    services.mesh.configure("service-defaults", "db")


def test_the_mesh_entry_decides_what_the_application_sees(services: Services) -> None:
    services.mesh.configure("mesh", "mesh")
    until(lambda: "/svc/web" in services.call_api()["headers"].get(XFCC, ""), accept=bool)
    assert "SANITIZE_SET" in str(services.api.admin.api.get("/config_dump"))
    wanted = {
        "InsecureDisablePathNormalization": True,
        "MergeSlashes": True,
        "PathWithEscapedSlashesAction": "UNESCAPE_AND_FORWARD",
        "HeadersWithUnderscoresAction": "DROP_HEADER",
    }
    http = {"SanitizeXForwardedClientCert": True, "Incoming": {"RequestNormalization": wanted}}
    services.mesh.configure("mesh", "mesh", HTTP=http, ValidateClusters=True)
    until(lambda: services.call_api("/a//b%2Fc/./d")["path"] == "/a/b/c/./d", accept=bool)
    until(lambda: not {XFCC, "a_b"} & services.call_api(a_b="1")["headers"].keys(), accept=bool)
    until(
        lambda: "validate_clusters" in str(services.web.admin.api.get("/config_dump")), accept=bool
    )


@pytest.mark.parametrize(
    ("direction", "suite", "used"),
    [
        ("Incoming", "AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("Outgoing", "CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
    ],
)
def test_the_mesh_entry_restricts_tls(
    services: Services, direction: str, suite: str, used: str
) -> None:
    options = {
        "TLSMinVersion": "TLSv1_2",
        "TLSMaxVersion": "TLSv1_2",
        "CipherSuites": [f"TLS_ECDHE_ECDSA_WITH_{suite}"],
    }
    services.mesh.configure("mesh", "mesh", TLS={direction: options})
    until(
        lambda: services.reaches_db() and services.db.admin.stats(f"ECDHE-ECDSA-{used}"),
        accept=bool,
    )
    services.mesh.primary.delete("/v1/config/mesh/mesh")


@pytest.mark.parametrize(
    ("settings", "line"),
    [
        ({}, '"path":"/logged"'),
        ({"Type": "stderr", "JSONFormat": '{"own": "%REQ(:PATH)%"}'}, '{"own":"/logged"}'),
        ({"Type": "file", "TextFormat": "at %DOWNSTREAM_LOCAL_ADDRESS%"}, "/to-db\n"),
    ],
)
def test_calls_are_logged(services: Services, settings: dict[str, str], line: str) -> None:
    log = services.web.envoy.log
    if settings.get("Type") == "file":
        log = services.folder / "access.log"
        settings = {**settings, "Path": str(log)}
    services.log(**settings)

    def is_logged() -> bool:
        services.call_api("/logged")
        services.reaches_db()
        services.web.admin.api.post("/reopen_logs", None)  # else Envoy flushes every 10 s
        return line in log.read_text()

    until(is_logged, accept=bool)


def test_a_log_that_envoy_refuses_does_not_hold_up_intentions(services: Services) -> None:
    services.log(Type="file", Path="/missing/access.log")
    until(lambda: any(services.db.admin.stats("lds.update_rejected").values()), accept=bool)
    until(
        lambda: "access_log" not in str(services.db.admin.listener("public")["filter_chains"][0]),
        accept=bool,
    )
    until(services.reaches_db, accept=bool)
    services.allow("db", "other")
    until(lambda: "other" in str(services.db.admin.listener("public")), accept=bool)
    until(lambda: not services.reaches_db(), accept=bool)
    services.allow("db", "web")
    services.log()
    until(services.reaches_db, accept=bool)
    for proxy in (services.web, services.api, services.db):
        until(
            lambda admin=proxy.admin: "error_state" not in str(admin.api.get("/config_dump")),
            accept=bool,
        )


@pytest.mark.parametrize("kind", ["mesh-gateway", "ingress-gateway", "terminating-gateway"])
def test_gateways_have_the_settings_too(services: Services, kind: str) -> None:
    mesh = services.mesh
    host = services.web.host
    port = services.mesh.port()
    services.log(DisableListenerLogs=kind == "ingress-gateway")
    newest = {"TLSMinVersion": "TLSv1_3"}
    mesh.configure("mesh", "mesh", TLS={"Incoming": newest, "Outgoing": newest})
    linked = {"Services": [{"Name": "outside"}]}
    if kind != "mesh-gateway":
        entry = {"Listeners": [{"Port": port, **linked}]} if kind == "ingress-gateway" else linked
        mesh.configure(kind, kind, **entry)
    token = mesh.token(kind, "outside")
    mesh.register(host, {"Kind": kind, "Name": kind, "Port": port}, token)
    envoy, admin = mesh.envoy(host, kind, f"-proxy-id={kind}", token=token)
    until(lambda: "access_log" in str(admin.listener("")["filter_chains"]), accept=bool)
    until(lambda: ("access_log" in admin.listener("")) == (kind != "ingress-gateway"), accept=bool)
    dump = json.dumps(admin.api.get("/config_dump"))
    assert '"int_value": "75"' in dump
    assert ('"tls_minimum_protocol_version": "TLSv1_3"' in dump) == (kind != "mesh-gateway")
    envoy.kill()


def test_a_proxy_without_an_agent_is_merged_on_request(services: Services) -> None:
    proxy = {"DestinationServiceName": "far", "DestinationServiceID": "far"}
    service = {"Kind": "connect-proxy", "Service": "far-proxy", "Port": 1, "Proxy": proxy}
    server = services.mesh.primary
    server.put("/v1/catalog/register", {"Node": "far", "Address": "10.9.9.9", "Service": service})
    for path in ("catalog/service/far-proxy", "health/connect/far", "catalog/node-services/far"):
        assert "62000" not in str(server.get(f"/v1/{path}"))
        assert "62000" in str(server.get(f"/v1/{path}", **{"merge-central-config": ""}))
