"""No spelling of a request gets past a JWT, a rate limit or a denial to Express, Flask or nginx.

Each spelling is also sent directly, which shows that the generator finds some that the server accepts.

See docs/design/calls.md.
"""

import socket
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from http.client import HTTPException, HTTPResponse
from typing import NamedTuple

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import ConnectionTerminated, ResponseReceived, StreamReset

from proconsul.dev.mesh import call, upstream
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import Worlds
from proconsul.util.address import Address
from tests.e2e.edge_site import HTTP_PORT, EdgeSite, listener, running_edge
from tests.e2e.web_servers import HANDLERS, SERVERS, STAFF_HOST, web_server
from tests.support.edge_routes import bearer, provider, rule, token_of, with_method, with_value
from tests.support.spellings import host_spellings_of, query_spellings_of, spellings_of

pytestmark = [pytest.mark.peer, pytest.mark.ci]
for_each_server = pytest.mark.parametrize(
    "server", [SERVERS[0], *(pytest.param(name, marks=pytest.mark.nightly) for name in SERVERS[1:])]
)

PERMISSIONS = [
    {"Action": "deny", "HTTP": {"Header": [{"Name": "Host", "Exact": STAFF_HOST}]}},
    {"Action": "allow", "HTTP": {"PathPrefix": "/public"}},
    {"Action": "deny", "HTTP": {"PathPrefix": "/internal/"}},
    {"Action": "deny", "HTTP": {"PathExact": "/drop", "Methods": ["GET"]}},
    {"Action": "allow", "HTTP": {"PathPrefix": "/staff"}, "JWT": token_of("q")},
    {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
]
ORDINARY = (
    "/repos/team%2Fshop", "/a//b", "/a/../b", "/a/./b;v=1/c", "/x/..;/y", "/ADMINS", "/docs/admin/users",
    "/logins", "/drop/x", "/public/a/../b", "/public/a%2Fb", "/caf%C3%A9", "/?next=/../admin/users",
    "/notes/a%0Ab", "/do?job=list&job=%61",
)  # fmt: skip
FORGED = (
    "payload-p", "Payload_P", "payload-q", "payload_q", "x_forwarded_for", "X-Forwarded_Proto",
    "x_real_ip", "x_forwarded-client_cert", "x-forwarded-client-cert", "x_tenant", "SCRIPT_NAME",
)  # fmt: skip


class Handled(NamedTuple):
    status: int
    handler: str | None = None
    target: str | None = None


def send(
    address: Address, line: str, host: str = "a.test", headers: Mapping[str, str] | None = None
) -> Handled:
    """Sends a method and a target as they are. The status is 0 if no response comes."""
    fields = "".join(f"{name}: {value}\r\n" for name, value in (headers or {}).items())
    fields += "Connection: close\r\n"
    with socket.create_connection(address, 30) as client, HTTPResponse(client) as response:
        client.sendall(f"{line} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n".encode("latin-1"))
        try:
            response.begin()
        except HTTPException, ConnectionError:
            return Handled(0)
        return Handled(response.status, *map(response.getheader, ("x-handler", "x-target")))


def send_by_http2(
    address: Address, line: str, host: str = "a.test", headers: Mapping[str, str] | None = None
) -> Handled:
    """Does the same as `send`. HTTP/2 can carry bytes that the parsers of HTTP/1 refuse."""
    method, _, target = line.partition(" ")
    fields = {
        ":method": method,
        ":scheme": "http",
        ":authority": host,
        ":path": target,
        **(headers or {}),
    }
    connection = H2Connection(
        H2Configuration(
            header_encoding="latin-1",
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
        )
    )
    connection.initiate_connection()
    encoded = [(name.encode(), value.encode("latin-1")) for name, value in fields.items()]
    connection.send_headers(1, encoded, end_stream=True)
    with socket.create_connection(address, 30) as client, suppress(ConnectionError):
        client.sendall(connection.data_to_send())
        while data := client.recv(65536):
            for event in connection.receive_data(data):
                if isinstance(event, ResponseReceived):
                    seen = {str(name): str(value) for name, value in event.headers}
                    return Handled(
                        int(seen[":status"]), seen.get("x-handler"), seen.get("x-target")
                    )
                if isinstance(event, StreamReset | ConnectionTerminated):
                    return Handled(0)
    return Handled(0)


def handlers_of(address: Address, line: str, host: str = "a.test") -> set[str]:
    """Returns the handlers that a request reaches by HTTP/1 or HTTP/2."""
    return set(
        filter(None, (sender(address, line, host).handler for sender in (send, send_by_http2)))
    )


@dataclass
class ProtectedServers:
    """Each server has a port of its own at the edge."""

    edge: EdgeSite
    direct: dict[str, Address] = field(default_factory=dict)
    public: dict[str, Address] = field(default_factory=dict)

    def add(self, name: str, port: int) -> None:
        edge = self.edge
        self.direct[name] = ("127.0.0.1", port)
        self.public[name] = (edge.address, HTTP_PORT + 1 + SERVERS.index(name))
        edge.configure("service-defaults", name, Protocol="http")
        edge.configure(
            "service-intentions", name, Sources=[{"Name": "*", "Permissions": PERMISSIONS}]
        )
        local = {"LocalServiceAddress": "127.0.0.1", "LocalServicePort": port}
        edge.mesh.service(edge.host, name, proxy=local)
        limit = {"RequestsPerClient": 2, "Interval": "24h"}
        edge.configure("route-policy", f"{name}-login", RateLimit=limit)
        edge.route(f"{name}-login", on=name, Rules=[rule("/login", name)])
        edge.route(f"{name}-part", on="http", Hostnames=[name], Rules=[rule("/public", name)])
        report = with_method("GET", rule("/v1/report", name, "exact", JWT=token_of("p")))
        purge = with_value("Query", "job", "purge", rule("/do", name, JWT=token_of("p")))
        opened = (rule(path, name) for path in ("/", "/public", "/v1"))
        edge.route(
            name, on=name, Rules=[rule("/admin", name, JWT=token_of("p")), report, purge, *opened]
        )
        edge.route(
            f"{name}-host",
            on=name,
            Hostnames=["jwt.test"],
            Rules=[rule("/", name, JWT=token_of("p"))],
        )

    def wait_for(self, name: str, target: str, arriving: str) -> None:
        def check() -> None:
            if (handled := send(self.public[name], f"GET {target}")).target != arriving:
                raise Missing(str(handled))

        until(check, f"a response of {name}", 60)


@pytest.fixture(scope="module")
def sites(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProtectedServers]:
    folder = tmp_path_factory.mktemp("spellings")
    with running_edge(worlds, folder) as edge, ExitStack() as stack:
        sites = ProtectedServers(edge)
        for name in "pq":
            edge.configure("jwt-provider", name, **provider(name))
        for name in SERVERS:
            sites.add(name, stack.enter_context(web_server(name, folder)))
        ports = (listener(name, port) for name, (_, port) in sites.public.items())
        edge.listen(listener("http", HTTP_PORT), *ports)
        for name, address in sites.public.items():
            sites.wait_for(name, "/", "/")
            # This empties the bucket.
            assert send(address, "GET /login").handler == "/login"
            assert send(address, "GET /LOGIN").target == "/LOGIN"
        yield sites
        assert set(edge.admin.stats("update_rejected").values()) == {0}


def assert_no_bypass(sites: ProtectedServers, server: str, count: int) -> None:
    for handler in HANDLERS:
        lines = [f"GET {target}" for target in spellings_of(handler, count)]
        lines += (f"{start}{handler}" for start in ("HEAD ", "get ", "GET http://a.test"))
        accepted = [line for line in lines if send(sites.direct[server], line).handler == handler]
        assert len(accepted) > 8
        assert [line for line in lines if handlers_of(sites.public[server], line) - {"open"}] == []
        partly_published = (sites.edge.address, HTTP_PORT)
        assert send(partly_published, "GET /public/a", server).handler == "open"
        assert [line for line in accepted if handlers_of(partly_published, line, server)] == []


@pytest.mark.parametrize("count", [30, pytest.param(1000, marks=pytest.mark.explore)])
@for_each_server
def test_no_spelling_of_a_path_reaches_a_protected_handler(
    sites: ProtectedServers, server: str, count: int
) -> None:
    assert_no_bypass(sites, server, count)


@for_each_server
def test_no_spelling_of_a_host_passes_its_denial(sites: ProtectedServers, server: str) -> None:
    requests = [("GET /", host) for host in host_spellings_of(STAFF_HOST)]
    absolute = [(f"GET http://{host}/", "a.test") for _, host in requests]

    def reaching(address: Address, requests: list[tuple[str, str]]) -> list[tuple[str, str]]:
        return [request for request in requests if send(address, *request).handler == STAFF_HOST]

    assert len(reaching(sites.direct[server], requests)) > 4
    public = sites.public[server]
    assert [row for row in requests + absolute if STAFF_HOST in handlers_of(public, *row)] == []
    assert send_by_http2(public, "GET /", headers={"host": STAFF_HOST}).handler != STAFF_HOST


def test_no_spelling_of_a_host_passes_its_jwt(sites: ProtectedServers) -> None:
    hosts = ("a.test", *host_spellings_of("jwt.test"))
    assert [host for host in hosts if handlers_of(sites.public["express"], "GET /", host)] == [
        "a.test"
    ]


@for_each_server
def test_no_spelling_of_a_query_passes_its_jwt(sites: ProtectedServers, server: str) -> None:
    lines = [f"GET /do?{query}" for query in query_spellings_of("job", "purge")]
    assert sum(send(sites.direct[server], line).handler == "purge" for line in lines) > 6
    assert [line for line in lines if "purge" in handlers_of(sites.public[server], line)] == []


@pytest.mark.parametrize(
    ("target", "host", "status"),
    [
        ("/LOGIN", "a.test", 429),
        ("/INTERNAL/keys", "a.test", 403),
        ("/", "STAFF.example.com", 403),
        ("/admin%2Fusers", "a.test", 404),
        ("/", "shop.example.com:@evil.test", 403),
        ("/", "SHOP.example.com.:443", 200),
        ("/", "[::1]:80", 200),
    ],
)
def test_each_protection_responds_with_its_own_status(
    sites: ProtectedServers, target: str, host: str, status: int
) -> None:
    assert send(sites.public["express"], f"GET {target}", host).status == status


@for_each_server
def test_all_other_requests_arrive_as_they_were_sent(sites: ProtectedServers, server: str) -> None:
    public = sites.public[server]
    for target in ORDINARY:
        assert send(public, f"GET {target}") == (200, "open", target)
        assert send_by_http2(public, f"GET {target}") == (200, "open", target)
    for target, issuer in (("/admin/users", "p"), ("/v1/report", "p"), ("/staff/pay", "q")):
        assert send(public, f"GET {target}", headers=bearer(issuer)).handler == target
    assert send(public, "GET /admin/a%2Fb", headers=bearer("p")).target == "/admin/a%2Fb"


@pytest.mark.nightly
@pytest.mark.parametrize("slashes", ["KEEP_UNCHANGED", "UNESCAPE_AND_FORWARD"])
def test_a_sidecar_that_normalises_opens_nothing(sites: ProtectedServers, slashes: str) -> None:
    """The first setting is how the sidecars of release 0.2.0 rewrite paths."""
    normalization = {"RequestNormalization": {"PathWithEscapedSlashesAction": slashes}}
    sites.edge.configure("mesh", "mesh", HTTP={"Incoming": normalization})
    try:
        for server in SERVERS:
            sites.wait_for(server, "/a/../b", "/b")
            assert_no_bypass(sites, server, 200)
    finally:
        sites.edge.delete("mesh", "mesh")
        for server in SERVERS:
            sites.wait_for(server, "/a/../b", "/a/../b")


@pytest.mark.parametrize(
    "hides_certificate", [False, pytest.param(True, marks=pytest.mark.nightly)]
)
def test_only_verified_claims_reach_an_application(
    sites: ProtectedServers, hides_certificate: bool
) -> None:
    edge = sites.edge
    name = "hidden" if hides_certificate else "shown"
    edge.configure("mesh", "mesh", HTTP={"SanitizeXForwardedClientCert": hides_certificate})
    edge.configure("service-defaults", name, Protocol="http")
    edge.configure("service-intentions", name, Sources=[{"Name": "*", "Permissions": PERMISSIONS}])
    service = edge.mesh.service(edge.host, name, upstream(name))
    tenant = [{"Set": {"X-Tenant": "shop"}}]
    rules = [
        rule("/", name, Headers=tenant),
        rule("/admin", name, Headers=tenant, JWT=token_of("p")),
    ]
    edge.route(name, on="http", Hostnames=[name], Rules=rules)
    edge.wait_for(200, f"http://{name}/")
    service.reaches(name, name)

    forged = dict.fromkeys(FORGED, "forged") | {"api_key": "1"}
    for path in ("/", "/admin"):
        seen = edge.request(f"http://{name}{path}", forged | bearer("p")).echo["headers"]
        assert "forged" not in seen.values()
        assert ("payload-p" in seen, seen["api_key"]) == (path == "/admin", "1")
        assert ("x-forwarded-client-cert" not in seen) == hides_certificate
    forged["x-proconsul-caller"] = "spiffe://x.consul/ns/default/dc/dc1/svc/edge"
    seen = call(service.upstreams[name], headers=forged)["headers"]
    passed = {header for header, value in seen.items() if value in forged.values()}
    assert passed == {"api_key", "x_forwarded_for", "x-forwarded_proto", "x_real_ip", "x_tenant"}
