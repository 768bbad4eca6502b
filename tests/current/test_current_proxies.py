"""Real Envoys on a client agent of each program call each other, with the servers of either program."""

import base64
import json
import socket
import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from typing import Any

import pytest

from proconsul.dev import application
from proconsul.dev.api import Api
from proconsul.dev.ports import free_port
from proconsul.dev.process import Process
from tests.current.roles_support import PROGRAMS, READ_CATALOG, Datacenter, datacenter
from tests.interop.acl_support import call_json
from tests.interop.agent_support import until
from tests.support import peers
from tests.support.issuer_support import Issuer

pytestmark = [
    pytest.mark.peer,
    pytest.mark.parametrize(("near", "far"), [PROGRAMS, PROGRAMS[::-1]]),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

APPLICATION, WEB, DB, LEGACY, ROUTED, INGRESS, MESH_GATEWAY = range(7000, 7007)
"""Ports on the address of each client. The upstreams of its service `web` lead to the other client."""
TRANSPARENT_ADMIN = 19001
PASSING = {"TTL": "1h", "Status": "passing"}


class Proxies:
    """Each client has `web-PROGRAM` (HTTP), `db-PROGRAM`, `legacy-PROGRAM`, and three gateways."""

    def __init__(self, site: Datacenter, stack: ExitStack) -> None:
        self.site = site
        self._stack = stack
        self.write("proxy-defaults", "global", MeshGateway={"Mode": "local"})
        for near in PROGRAMS:
            self._write_entries(near)
        for near, far in (PROGRAMS, PROGRAMS[::-1]):
            self._start(near, far)

    def write(self, kind: str, name: str, **fields: Any) -> None:
        self.site.put("config", {"Kind": kind, "Name": name, **fields})

    def intend(self, source: str, destination: str, jwt: Any = None, **fields: Any) -> None:
        sources = [{"Name": source, **(fields or {"Action": "allow"})}]
        self.write("service-intentions", destination, Sources=sources, JWT=jwt)

    def api(self, near: str, port: int) -> Api:
        address = self.site.clients[near].address, port
        return Api(lambda timeout_s: socket.create_connection(address, timeout_s))

    def status(self, near: str, port: int, path: str = "/", **headers: str) -> int:
        """Returns the status of a call, or 0 if the connection fails."""
        try:
            return self.api(near, port).request("GET", path, headers=headers)[0]
        except OSError:
            return 0

    def _write_entries(self, near: str) -> None:
        for name in ("web", "routed", "gone"):
            self.write("service-defaults", f"{name}-{near}", Protocol="http")
        outside = {"Addresses": [f"192.0.2.{len(near)}"], "Port": 443}
        self.write("service-defaults", f"outside-{near}", Destination=outside)
        linked = [{"Name": f"legacy-{near}"}, {"Name": f"outside-{near}"}]
        self.write("terminating-gateway", f"terminating-{near}", Services=linked)

    def _start(self, near: str, far: str) -> None:
        host = self.site.clients[near].address
        self._numbers = count()
        self._run(near, "app", sys.executable, application.__file__, near, host, str(APPLICATION))
        upstreams = [
            {"DestinationName": f"{name}-{far}", "LocalBindAddress": host, "LocalBindPort": port}
            for name, port in (("web", WEB), ("db", DB), ("legacy", LEGACY), ("routed", ROUTED))
        ]
        self._sidecar(near, "web", Upstreams=upstreams)
        self._sidecar(
            near, "db", Mode="transparent", TransparentProxy={"OutboundListenerPort": free_port()}
        )
        self._register(near, f"legacy-{near}", Port=APPLICATION)
        for kind, port in (("mesh", MESH_GATEWAY), ("ingress", 7100), ("terminating", 7101)):
            name = f"{kind}-{near}"
            rules = READ_CATALOG
            if kind == "mesh":
                rules += 'mesh = "write"'
            if kind == "terminating":
                rules += "".join(
                    f'service "{row}-{near}" {{ policy = "write" }}\n'
                    for row in ("legacy", "outside")
                )
            token = self._register(near, name, rules, Kind=f"{kind}-gateway", Port=port)
            self._envoy(near, token, name, f"-gateway={kind}")

    def _sidecar(self, near: str, name: str, **proxy: Any) -> None:
        proxy["LocalServiceAddress"] = self.site.clients[near].address
        connect = {"SidecarService": {"Proxy": proxy, "Check": PASSING}}
        token = self._register(near, f"{name}-{near}", Port=APPLICATION, Connect=connect)
        self._envoy(near, token, f"{name}-{near}-sidecar-proxy")

    def _register(self, near: str, name: str, rules: str = "", **fields: Any) -> str:
        client = self.site.clients[near]
        token = self.site.token(name, rules, ServiceIdentities=[{"ServiceName": name}])
        service = {"Name": name, "Address": client.address, **fields}
        call_json(client, "PUT", "/v1/agent/service/register", service, token)
        return token

    def _envoy(self, near: str, token: str, proxy_id: str, *flags: str) -> None:
        client = self.site.clients[near]
        self._run(
            near, proxy_id, *client.command, "connect", "envoy", *flags, f"-proxy-id={proxy_id}",
            f"-token={token}", f"-http-addr={client.address}:8500", f"-grpc-addr={client.address}:8502",
            f"-admin-bind={client.address}:{19000 + next(self._numbers)}", f"-envoy-binary={peers.envoy()}",
            "-ignore-envoy-compatibility", "--", "--concurrency", "1", "-l", "warning",
        )  # fmt: skip

    def _run(self, near: str, name: str, *argv: str) -> None:
        process = Process(name, argv, self.site.clients[near].path / f"{name}.log")
        self._stack.callback(process.kill)
        process.start()


@pytest.fixture(scope="module", params=PROGRAMS, ids=lambda program: f"on_{program}")
def mesh(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Proxies]:
    with (
        datacenter(tmp_path_factory.mktemp(request.param), request.param) as site,
        ExitStack() as stack,
    ):
        yield Proxies(site, stack)


@pytest.mark.parametrize(("service", "port"), [("db", DB), ("legacy", LEGACY)])
def test_intentions_hold_at_sidecars_and_terminating_gateways(
    mesh: Proxies, near: str, far: str, service: str, port: int
) -> None:
    mesh.intend(f"web-{near}", f"{service}-{far}")
    until(lambda: mesh.api(near, port).get("/")["name"] == far)
    mesh.intend("another", f"{service}-{far}")
    until(lambda: mesh.status(near, port) == 0)


def test_intentions_hold_for_paths(mesh: Proxies, near: str, far: str) -> None:
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/open"}}]
    mesh.intend(f"web-{near}", f"web-{far}", Permissions=permissions)
    until(lambda: [mesh.status(near, WEB, path) for path in ("/open", "/closed")] == [200, 403])


def test_intentions_require_a_jwt_by_the_current_key(mesh: Proxies, near: str, far: str) -> None:
    issuer = Issuer()
    for is_first in (True, False):
        issuer.rotate()
        keys = {
            "Local": {
                "JWKS": base64.b64encode(json.dumps(issuer.documents["/keys"]).encode()).decode()
            }
        }
        mesh.write("jwt-provider", far, Issuer=issuer.url, JSONWebKeySet=keys)
        if is_first:
            mesh.intend(f"web-{near}", f"web-{far}", {"Providers": [{"Name": far}]})
        until(
            lambda: (
                mesh.status(near, WEB) in (401, 403)
                and mesh.status(near, WEB, Authorization=f"Bearer {issuer.sign()}") == 200
            )
        )


def test_a_call_is_routed_and_split_and_fails_over(mesh: Proxies, near: str, far: str) -> None:
    web = f"web-{far}"
    gone = f"gone-{far}"
    mesh.intend(f"web-{near}", web)
    mesh.write("service-resolver", gone, Failover={"*": {"Targets": [{"Service": web}]}})
    marked = {"Weight": 50, "RequestHeaders": {"Set": {"x-split": "gone"}}}
    mesh.write("service-splitter", gone, Splits=[marked, {"Weight": 50, "Service": web}])
    route = {
        "Match": {"HTTP": {"PathPrefix": "/old"}},
        "Destination": {"Service": gone, "PrefixRewrite": "/new"},
    }
    mesh.write("service-router", f"routed-{far}", Routes=[route])

    def outcomes() -> set[tuple[str, str | None]]:
        echoes = (mesh.api(near, ROUTED).get("/old") for _ in range(20))
        return {(echo["path"], echo["headers"].get("x-split")) for echo in echoes}

    until(lambda: outcomes() == {("/new", "gone"), ("/new", None)})


def test_an_ingress_gateway_serves_tls(mesh: Proxies, near: str, far: str) -> None:
    mesh.intend(f"ingress-{near}", f"web-{far}")
    services = [{"Name": f"web-{far}", "Hosts": ["shop.example"]}]
    listener = {"Port": INGRESS, "Protocol": "http", "Services": services}
    mesh.write("ingress-gateway", f"ingress-{near}", Listeners=[listener], TLS={"Enabled": True})
    api = _over_tls(mesh, near, INGRESS, "shop.example", _trusting(mesh)[0])
    until(lambda: api.request("GET", "/", headers={"Host": "shop.example"})[0] == 200)


def test_a_mesh_gateway_routes_by_server_name(mesh: Proxies, near: str, far: str) -> None:
    mesh.intend("visitor", f"db-{far}")
    until(lambda: _as_visitor(mesh, near, f"db-{far}").get("/")["name"] == far)


def test_a_transparent_proxy_learns_its_upstreams(mesh: Proxies, near: str, far: str) -> None:
    for service in ("web", "outside"):
        mesh.intend(f"db-{near}", f"{service}-{far}")
    admin = mesh.api(near, TRANSPARENT_ADMIN)
    host = mesh.site.clients[far].address

    def addresses() -> list[bool]:
        listeners = admin.get("/config_dump", resource="dynamic_listeners")["configs"]
        active = json.dumps([row.get("active_state") for row in listeners])
        return [word in active for word in (f"upstream.web-{far}", f'"192.0.2.{len(far)}"')]

    until(lambda: addresses() == [True, True])
    until(lambda: f"{host}:7101" in admin.request("GET", "/clusters")[2].decode())
    mesh.intend("another", f"web-{far}")
    until(lambda: addresses() == [False, True])


def _trusting(mesh: Proxies) -> tuple[ssl.SSLContext, str]:
    roots = mesh.site.server.get("/v1/connect/ca/roots")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=roots["Roots"][0]["RootCert"])
    return context, roots["TrustDomain"]


def _over_tls(mesh: Proxies, near: str, port: int, name: str, context: ssl.SSLContext) -> Api:
    address = mesh.site.clients[near].address, port
    return Api(
        lambda limit: context.wrap_socket(
            socket.create_connection(address, limit), server_hostname=name
        )
    )


def _as_visitor(mesh: Proxies, near: str, service: str) -> Api:
    client = mesh.site.clients[near]
    (context, domain) = _trusting(mesh)
    leaf = call_json(client, "GET", "/v1/agent/connect/ca/leaf/visitor")
    (path := client.path / "visitor.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    context.load_cert_chain(path)
    context.check_hostname = False
    return _over_tls(mesh, near, MESH_GATEWAY, f"{service}.default.dc1.internal.{domain}", context)
