"""Real sidecars at a real agent: intentions, certificates, escape hatches and prepared queries."""

import http.client
import json
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from proconsul.cli.main import main
from proconsul.dev.ports import free_port
from proconsul.dev.world import World
from tests.interop.agent_support import OURS, until
from tests.interop.envoy_support import envoy_binary

pytestmark = [pytest.mark.peer, pytest.mark.ci]
WAIT_TIMEOUT_S = 90.0
Connection = http.client.HTTPConnection


class Application(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


class Sidecars:
    """A dev agent whose services all have the same application behind them."""

    def __init__(self, stack: ExitStack, folder: Path, **config: Any) -> None:
        self._stack = stack
        self._folder = folder
        self._ports = {
            name: free_port() for name in ("http", "grpc", "server", "serf_lan", "serf_wan")
        }
        self._admin_ports: dict[str, int] = {}
        application = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Application))
        threading.Thread(target=application.serve_forever, daemon=True).start()
        stack.callback(application.shutdown)
        self.application_port = application.server_port
        world = stack.enter_context(World.empty(folder))
        settings = {"ports": {**self._ports, "dns": -1}, **config}
        self._agent = world.run_agent("agent", OURS, settings, "-dev")
        until(lambda: status(self._ports["http"], "/v1/agent/connect/ca/leaf/x") == 200)

    def _run(self, name: str, *arguments: str) -> None:
        with (self._folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen([*OURS, *arguments], stdout=log, stderr=log)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def log(self) -> str:
        return self._agent.log.read_text()

    def api(self, method: str, path: str, body: Any = None, *, envoy: str = "") -> Any:
        port = self._admin_ports[envoy] if envoy else self._ports["http"]
        with closing(Connection("127.0.0.1", port, timeout=WAIT_TIMEOUT_S)) as connection:
            connection.request(method, path, body and json.dumps(body))
            response = connection.getresponse()
            assert response.status == 200, response.read()
            return json.loads(response.read() or "null")

    def start(self, name: str, port: int = 0, **proxy: Any) -> None:
        proxy |= {"DestinationServiceName": name, "LocalServicePort": self.application_port}
        sidecar = {"Kind": "connect-proxy", "Name": f"{name}-proxy", "Port": port or free_port()}
        self.api("PUT", "/v1/agent/service/register", sidecar | {"Proxy": proxy})
        self._run_envoy(name)

    def start_external(self, name: str) -> None:
        """Registers a service without a sidecar, and starts a terminating gateway for it."""
        self.api("PUT", "/v1/agent/service/register", {"Name": name, "Port": self.application_port})
        links = {"Kind": "terminating-gateway", "Name": "gateway", "Services": [{"Name": name}]}
        self.api("PUT", "/v1/config", links)
        gateway = {
            "Kind": links["Kind"],
            "Name": "gateway",
            "ID": f"{name}-proxy",
            "Port": free_port(),
        }
        self.api("PUT", "/v1/agent/service/register", gateway)
        self._run_envoy(name)

    def _run_envoy(self, name: str) -> None:
        self._admin_ports[name] = free_port()
        self._run(
            name, "connect", "envoy", f"-proxy-id={name}-proxy", f"-envoy-binary={envoy_binary()}",
            f"-http-addr=127.0.0.1:{self._ports['http']}", f"-grpc-addr=127.0.0.1:{self._ports['grpc']}",
            f"-admin-bind=127.0.0.1:{self._admin_ports[name]}", "--", "--concurrency", "1", "-l", "warn",
        )  # fmt: skip

    def caller(self, name: str, destination: str, port: int = 0, **upstream: Any) -> int:
        """Starts a sidecar with one upstream, and returns the port of that."""
        port = port or free_port()
        self.start(
            name, Upstreams=[{"DestinationName": destination, "LocalBindPort": port, **upstream}]
        )
        return port

    def troubleshoot(self, envoy: str, upstream: str) -> int:
        admin = f"-envoy-admin-endpoint=127.0.0.1:{self._admin_ports[envoy]}"
        assert main(["troubleshoot", "upstreams", admin]) == 0
        return main(["troubleshoot", "proxy", admin, f"-upstream-envoy-id={upstream}"])

    def intention(self, command: str, *arguments: str) -> int:
        return main(
            ["intention", command, f"-http-addr=127.0.0.1:{self._ports['http']}", *arguments]
        )

    def intend(self, source: str, destination: str, action: str) -> str:
        intention = {"SourceName": source, "DestinationName": destination, "Action": action}
        return str(self.api("POST", "/v1/connect/intentions", intention)["ID"])

    def established(self, port: int) -> Connection:
        """Returns a connection that has worked, and that is never opened again."""
        until(lambda: status(port) == 200)
        connection = self._stack.enter_context(
            closing(Connection("127.0.0.1", port, timeout=WAIT_TIMEOUT_S))
        )
        assert status_on(connection) == 200
        connection.auto_open = 0
        return connection


def status_on(connection: Connection, path: str = "/", **headers: str) -> int:
    """Returns the status of a GET, or 0 if there is no response."""
    try:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        response.read()
    except OSError, http.client.HTTPException:
        return 0
    return response.status


def status(port: int, path: str = "/", **headers: str) -> int:
    with closing(Connection("127.0.0.1", port, timeout=20)) as connection:
        return status_on(connection, path, **headers)


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[Sidecars]:
    with ExitStack() as stack:
        running = Sidecars(stack, tmp_path)
        yield running
        assert "refused its configuration" not in running.log()


def test_a_revoked_intention_cuts_the_connections_of_its_source_and_no_others(
    mesh: Sidecars,
) -> None:
    mesh.intend("*", "*", "deny")
    mesh.intend("api", "db", "allow")
    revoked = mesh.intend("web", "db", "allow")
    mesh.start("db")
    ports = [mesh.caller(name, "db") for name in ("web", "api")]
    of_web, of_api = map(mesh.established, ports)
    mesh.api("DELETE", f"/v1/connect/intentions/{revoked}")
    assert of_web.sock.recv(1) == b""  # although it is idle
    assert status(ports[0]) == 0
    assert status_on(of_api) == 200


def test_under_default_allow_only_a_denial_closes_connections(
    mesh: Sidecars, capsys: pytest.CaptureFixture[str]
) -> None:
    mesh.start("db")
    ports = [mesh.caller(name, "db") for name in ("web", "api")]
    of_web, of_api = map(mesh.established, ports)
    for entry in (
        {"Kind": "service-resolver", "Name": "db", "Failover": {"*": {"Service": "spare"}}},
        {"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}}},
        {"Kind": "proxy-defaults", "Name": "global", "AccessLogs": {"Enabled": True}},
    ):
        mesh.api("PUT", "/v1/config", entry)
    mesh.intend("cron", "db", "allow")
    time.sleep(2)  # longer than Envoy drains
    assert (status_on(of_web), status_on(of_api)) == (200, 200)
    assert mesh.intention("create", "-deny", "web", "db") == 0
    assert "connect again" in capsys.readouterr().err
    assert of_web.sock.recv(1) == b""
    assert status(ports[0]) == 0
    of_api = mesh.established(ports[1])
    assert mesh.intention("disconnect", "api", "db") == 0
    assert of_api.sock.recv(1) == b""
    assert mesh.api("GET", "/v1/config/mesh/mesh")["TLS"]["Incoming"]["TLSMinVersion"] == "TLSv1_3"


@pytest.mark.nightly
@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_deleting_a_wildcard_ends_its_connections_although_another_source_stays(
    mesh: Sidecars, protocol: str
) -> None:
    mesh.api("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "db", "Protocol": protocol})
    mesh.intend("*", "*", "deny")
    mesh.intend("api", "db", "allow")
    wildcard = mesh.intend("*", "db", "allow")
    mesh.start("db")
    ports = [mesh.caller(name, "db", Config={"protocol": "tcp"}) for name in ("web", "api")]
    of_web = mesh.established(ports[0])
    of_web.sock.settimeout(10)  # Otherwise an HTTP connection would end because of its age.
    mesh.api("DELETE", f"/v1/connect/intentions/{wildcard}")
    assert of_web.sock.recv(1) == b""
    assert status(ports[0]) != 200
    until(lambda: status(ports[1]) == 200)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("protocol", "start"),
    [("tcp", Sidecars.start), ("http", Sidecars.start), ("tcp", Sidecars.start_external)],
)
def test_leaving_a_group_ends_the_connections_that_its_intention_has_admitted(
    mesh: Sidecars, protocol: str, start: Callable[[Sidecars, str], None]
) -> None:
    group = {"Kind": "datacenter-group", "Name": "eu"}
    sources = [
        {"Name": "web", "Action": "allow", "DestinationGroup": "eu"},
        {"Name": "web", "Action": "allow", "DestinationDatacenter": "dc2"},
        {"Name": "api", "Action": "allow"},
        {"Name": "api", "Action": "deny", "DestinationDatacenter": "dc2"},
        {"Name": "*", "Action": "deny"},
    ]
    for entry in (
        {"Kind": "service-defaults", "Name": "db", "Protocol": protocol},
        group | {"Datacenters": ["dc1"]},
        {"Kind": "service-intentions", "Name": "db", "Sources": sources},
    ):
        mesh.api("PUT", "/v1/config", entry)
    start(mesh, "db")
    ports = [mesh.caller(name, "db", Config={"protocol": "tcp"}) for name in ("web", "api")]
    of_web, of_api = map(mesh.established, ports)
    of_web.sock.settimeout(10)  # Otherwise an HTTP connection would end because of its age.
    mesh.api("PUT", "/v1/config", group | {"Datacenters": ["dc2"]})
    assert of_web.sock.recv(1) == b""
    assert status(ports[0]) != 200
    assert status_on(of_api) == 200


def test_a_later_denial_stops_another_spelling_of_its_source(mesh: Sidecars) -> None:
    mesh.api("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    refusals = {"db": 0, "api": 403}
    ports = {name: {to: free_port() for to in refusals} for name in ("Shop-Api", "Shop-App")}
    for name, own in ports.items():
        mesh.start(
            name, Upstreams=[{"DestinationName": to, "LocalBindPort": own[to]} for to in own]
        )
    for to in refusals:
        mesh.start(to)

    def statuses(name: str) -> dict[str, int]:
        return {to: status(port) for to, port in ports[name].items()}

    until(lambda: statuses("Shop-Api") == {"db": 200, "api": 200}, not_yet=(OSError,))
    mesh.intend("shop-api", "*", "deny")
    until(lambda: statuses("Shop-Api") == refusals, not_yet=(OSError,))
    until(lambda: statuses("Shop-App") == {"db": 200, "api": 200}, not_yet=(OSError,))
    assert statuses("Shop-Api") == refusals
    for name, is_allowed in (("Shop-Api", False), ("Shop-App", True)):
        check = mesh.api("GET", f"/v1/connect/intentions/check?source={name}&destination=db")
        assert check["Allowed"] is is_allowed
        uri = mesh.api("GET", f"/v1/agent/connect/ca/leaf/{name}")["ServiceURI"]
        call = {"Target": "db", "ClientCertURI": uri}
        assert mesh.api("POST", "/v1/agent/connect/authorize", call)["Authorized"] is is_allowed
    mesh.intend("Shop-Api", "db", "allow")  # it has the higher precedence
    until(lambda: statuses("Shop-Api") == {"db": 200, "api": 403}, not_yet=(OSError,))


def test_troubleshoot_follows_routes_and_failovers_to_the_endpoints(mesh: Sidecars) -> None:
    mesh.api(
        "PUT",
        "/v1/config",
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    )
    failover = {"Kind": "service-resolver", "Name": "db", "Failover": {"*": {"Service": "web"}}}
    mesh.api("PUT", "/v1/config", failover)
    mesh.established(mesh.caller("web", "db"))
    assert mesh.troubleshoot("web", "db") == 0
    assert mesh.troubleshoot("web", "unknown") == 1
    mesh.api("DELETE", "/v1/config/service-resolver/db")
    until(lambda: mesh.troubleshoot("web", "db") == 1, not_yet=(OSError,))


def test_the_first_permission_that_matches_decides(mesh: Sidecars) -> None:
    not_admin = {"Name": "role", "Exact": "admin", "Invert": True}
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/a/admin", "Header": [not_admin]}},
        {"Action": "allow", "HTTP": {"PathRegex": "/a/.*", "Methods": ["GET", "HEAD"]}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/a"}},
    ]
    sources = [{"Name": "web", "Permissions": permissions}, {"Name": "*", "Action": "deny"}]
    mesh.api("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    mesh.api("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "api", "Sources": sources})
    mesh.start("api")
    web = mesh.caller("web", "api")
    other = mesh.caller("myweb", "api")
    until(lambda: status(web, "/a/b") == 200 and status(other, "/a/b") == 403)
    assert status(web, "/a/admin", role="admin") == 200
    assert status(web, "/a/admin", role="guest") == 403
    for path in ("/a/admin", "/a/b/../admin", "/ab"):
        assert status(web, path) == 403
    assert status(web, "/none-matches") == 200  # the default policy


@pytest.mark.nightly
def test_permissions_deny_while_the_sidecar_still_speaks_tcp(mesh: Sidecars) -> None:
    """The registration keeps the earlier protocol. Both the default policy and a wildcard allow."""
    permissions = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]
    sources = [{"Name": "web", "Permissions": permissions}, {"Name": "*", "Action": "allow"}]
    mesh.api("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    mesh.start("api", Config={"protocol": "tcp"})
    web, other = (mesh.caller(name, "api", Config={"protocol": "tcp"}) for name in ("web", "other"))
    until(lambda: status(web, "/admin") == status(other, "/admin") == 200)
    mesh.api("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "api", "Sources": sources})
    until(lambda: status(web, "/admin") == 0)
    assert [status(port) for port in (web, other)] == [0, 200]


def test_another_spelling_of_a_path_does_not_pass_its_denial(mesh: Sidecars) -> None:
    permissions = [
        {"Action": "allow", "HTTP": {"PathPrefix": "/open/"}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/v1/admin"}},
        {"Action": "deny", "HTTP": {"PathExact": "/keys:all"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/v1"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/keys"}},
        {"Action": "deny", "HTTP": {"PathRegex": "/[0-9]+/secret"}},
    ]
    sources = [{"Name": "web", "Permissions": permissions}]
    mesh.api("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    mesh.api("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "api", "Sources": sources})
    mesh.start("api")
    web = mesh.caller("web", "api")
    until(lambda: status(web) == 200)
    denied = (
        "//v1/admin", "/v1//admin/x", "/v1%2Fadmin", "/v1%5cadmin", "/v1\\admin", "/v1;x/admin",
        "/v1/%61dmin", "/v1/.%2fadmin", "/open/%2e%2e/v1/admin", "/open/..%2Fv1/admin",
        "/open/..;/v1/admin", "/keys%3aall", "/keys:all;x", "/1//secret", "/1/%73ecret",
    )  # fmt: skip
    allowed = (
        "/v1/a%2Fb",
        "/v1//users",
        "/open/a..b",
        "/keys:all/x",
        "/1/a%20b",
        "/?to=//v1/admin",
    )
    expected = dict.fromkeys(denied, 403) | dict.fromkeys(allowed, 200)
    assert {path: status(web, path) for path in expected} == expected


def test_new_certificates_close_no_connection(mesh: Sidecars) -> None:
    def serial_numbers() -> set[str]:
        found = [mesh.api("GET", "/certs", envoy=name)["certificates"] for name in ("web", "db")]
        return {entry["cert_chain"][0]["serial_number"] for entries in found for entry in entries}

    mesh.start("db")
    port = mesh.caller("web", "db")
    connection = mesh.established(port)
    before = serial_numbers()
    key = ec.generate_private_key(ec.SECP256R1())
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    other_key = {"Provider": "consul", "Config": {"PrivateKey": pem.decode()}}
    mesh.api("PUT", "/v1/connect/ca/configuration", other_key)
    until(
        lambda: status_on(connection) != 200 or len(serial_numbers() - before) >= 2,
        not_yet=(OSError,),
    )
    assert status_on(connection) == status(port) == 200


@pytest.mark.parametrize("has_own_cluster", [False, True])
def test_a_caller_refuses_another_service_at_the_address_of_its_upstream(
    mesh: Sidecars, has_own_cluster: bool
) -> None:
    port = free_port()
    mesh.start("impostor", port)
    stale = {"Name": "db", "Port": port, "Connect": {"Native": True}}
    mesh.api("PUT", "/v1/agent/service/register", stale)
    cluster = {
        "name": f"db.default.dc1.internal.{mesh.api('GET', '/v1/connect/ca/roots')['TrustDomain']}",
        "hosts": [{"socket_address": {"address": "127.0.0.1", "port_value": port}}],
    }
    config = {"envoy_cluster_json": json.dumps(cluster)} if has_own_cluster else {}
    web = mesh.caller("web", "db", Config=config)

    def has_refused() -> bool:
        assert status(web) == 0
        found = mesh.api("GET", "/stats?format=json&filter=fail_verify_san", envoy="web")
        return any(counter.get("value") for counter in found["stats"])

    until(has_refused, not_yet=(OSError,))


def test_an_upstream_follows_a_prepared_query_that_is_created_later(mesh: Sidecars) -> None:
    mesh.start("db")
    port = mesh.caller("web", "nearest", DestinationType="prepared_query")
    until(lambda: "proxy web-proxy connected" in mesh.log())
    mesh.api("POST", "/v1/query", {"Name": "nearest", "Service": {"Service": "db"}})
    until(lambda: status(port) == 200)


def test_an_exposed_path_needs_no_certificate_and_a_wrong_setting_spoils_nothing_else(
    mesh: Sidecars,
) -> None:
    port = free_port()
    path = {"Path": "/health", "ListenerPort": port, "LocalPathPort": mesh.application_port}
    mesh.start("db", Expose={"Paths": [path]}, Config={"envoy_public_listener_json": "{"})
    until(lambda: status(port, "/health") == 200)
    assert status(port, "/other") == 404
    assert "public_listener is left out: correct envoy_public_listener_json" in mesh.log()


def test_escape_hatches_of_consul_1_8_work_and_keep_the_intentions(mesh: Sidecars) -> None:
    def address(port: int) -> Any:
        return {"socket_address": {"address": "127.0.0.1", "port_value": port}}

    def listener(port: int) -> str:
        proxy = {"name": "envoy.tcp_proxy", "config": {"cluster": "own", "stat_prefix": "own"}}
        kind = {"@type": "type.googleapis.com/envoy.api.v2.Listener", "name": "own"}
        return json.dumps(kind | {"address": address(port), "filterChains": [{"filters": [proxy]}]})

    def cluster(port: int) -> str:
        return json.dumps({"name": "own", "connectTimeout": "15s", "hosts": [address(port)]})

    public = free_port()
    local = free_port()
    application = cluster(mesh.application_port)
    mesh.start(
        "db",
        Config={
            "envoy_public_listener_json": listener(public),
            "envoy_local_cluster_json": application,
        },
    )
    mesh.caller(
        "web",
        "db",
        Config={"envoy_listener_json": listener(local), "envoy_cluster_json": cluster(public)},
    )
    until(lambda: status(local) == 200)
    assert status(public) == 0
    mesh.intend("web", "db", "deny")
    until(lambda: status(local) == 0)


def test_the_default_intention_policy_denies_without_acls(tmp_path: Path) -> None:
    with ExitStack() as stack:
        mesh = Sidecars(stack, tmp_path, default_intention_policy="deny")
        intention = mesh.intend("web", "db", "allow")
        mesh.start("db")
        port = mesh.caller("web", "db")
        until(lambda: status(port) == 200)
        mesh.api("DELETE", f"/v1/connect/intentions/{intention}")
        until(lambda: all(status(port) != 200 for _ in range(10)))


class Ipv6Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6


def test_on_an_agent_with_ipv6_the_default_addresses_are_of_both_families(tmp_path: Path) -> None:
    """Consul #22772, #22773, #22774"""
    with ExitStack() as stack:
        mesh = Sidecars(stack, tmp_path, bind_addr="::1")
        application = stack.enter_context(Ipv6Server(("::1", 0), Application))
        threading.Thread(target=application.serve_forever, daemon=True).start()
        stack.callback(application.shutdown)
        mesh.application_port = application.server_port
        port = mesh.caller("web", "web")
        until(lambda: status(port, "/") == 200)
        with closing(Connection("::1", port, timeout=WAIT_TIMEOUT_S)) as connection:
            connection.request("GET", "/")
            assert connection.getresponse().status == 200
