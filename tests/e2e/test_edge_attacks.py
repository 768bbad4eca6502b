"""Clients and the owners of backends try to get past the rules of an API gateway (docs/design/calls.md)."""

import select
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge
from tests.support.edge_routes import bearer, provider, rule, token_of, with_method

pytestmark = [pytest.mark.peer, pytest.mark.nightly]
UPGRADE = "Connection: upgrade\r\nUpgrade: "


@pytest.fixture(scope="module")
def edge(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EdgeSite]:
    with running_edge(worlds, tmp_path_factory.mktemp("edge")) as edge:
        edge.backend("a")
        for name in "pq":
            edge.configure("jwt-provider", name, **provider(name))
        protected = [rule(path, JWT=token_of("p")) for path in ("/admin", "/v1/a:b")]
        protected.append(with_method("GET", rule("/report", match="exact", JWT=token_of("p"))))
        edge.route("site", Hostnames=["a.test"], Rules=[rule("/"), *protected])
        certificates = (edge.certificate(name, f"{name}.test") for name in "abc")
        edge.listen(listener("http", HTTP_PORT), listener("https", HTTPS_PORT, *certificates))
        edge.wait_for(200, "https://a.test/")
        yield edge


def status_of(edge: EdgeSite, request: str, headers: str = "") -> int:
    with socket.create_connection((edge.address, HTTP_PORT), 30) as client:
        client.sendall(f"{request} HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n".encode("latin-1"))
        return int(client.recv(65536).split()[1])


def test_no_spelling_of_a_protected_path_takes_the_open_rule(edge: EdgeSite) -> None:
    targets = (
        "/ADMIN", "/Admin/x?y", "/admin;x", "/admin;/y", "/ADMIN/\xff", "/admin;\xff", "/v1;x/a:b",
        "/v1/a%3Ab", "/x/..;/admin", "/x/%2e%2E;y/admin", "/\xff/..;/admin", "/.;/admin",
        "/;x/admin", "http://a.test/admin", "http://A.test.:1/admin", "https://a.test/",
        "/.well-known/acme-challenge/../../admin", "/admin%00", "/report/", "/report//?x",
    )  # fmt: skip
    assert [target for target in targets if status_of(edge, f"GET {target}") < 400] == []
    assert status_of(edge, "HEAD /report") == 404
    for target in ("/ADMINS", "/report/x", "/cart;id=1", "/;id=1", "/?next=/..;/"):
        assert status_of(edge, f"GET {target}") == 200, target


def test_no_tunnel_leads_past_the_routes(edge: EdgeSite) -> None:
    assert status_of(edge, "CONNECT a.test:80") in (403, 404)
    assert status_of(edge, "POST /", f"{UPGRADE}WebSocket\r\n") == 403
    for name in ("h2c", "other"):
        seen = edge.request("http://a.test/", {"Connection": "upgrade", "Upgrade": name})
        assert "upgrade" not in seen.echo["headers"]


def test_a_client_that_trickles_its_headers_is_cut(edge: EdgeSite) -> None:
    edge.configure(
        "gateway-policy",
        "edge",
        RequestHeadersTimeout="2s",
        HeadersWithUnderscoresAction="REJECT_REQUEST",
    )
    edge.wait_for(400, "http://a.test/", headers={"a_b": "1"})
    with socket.create_connection((edge.address, HTTP_PORT), 1) as client:
        client.sendall(b"GET / HTTP/1.1\r\nHost: ")
        for _ in range(20):
            if select.select([client], [], [], 0.7)[0]:
                break
            client.sendall(b"a")
        assert client.recv(65536).startswith(b"HTTP/1.1 408")


def test_forged_headers_are_removed_by_their_prefix(edge: EdgeSite) -> None:
    names = ("X-Forwarded-User", "x-envoy-new", "x-original-url", "payload-p")
    reply = edge.request("http://a.test/", dict.fromkeys(names, "forged"))
    assert "forged" not in str(reply.echo)


def test_another_server_name_gives_no_new_rate_limit(edge: EdgeSite) -> None:
    edge.configure("route-policy", "limited", RateLimit={"RequestsPerClient": 2, "Interval": "24h"})
    edge.route("limited", "a", Hostnames=["b.test"])
    edge.wait_for(429, "https://b.test/")
    replies = (
        edge.request(f"https://{name}.test/", {"Host": "b.test"}, source="127.0.0.8")
        for name in "bbac"
    )
    assert [reply.status for reply in replies] == [200, 200, 429, 429]


def test_a_backend_cannot_lead_to_a_protected_service(edge: EdgeSite) -> None:
    edge.configure("service-defaults", "evil", Protocol="http")
    stolen = {"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": {"Service": "a"}}
    edge.configure("service-router", "evil", Routes=[stolen])
    edge.route("evil", "evil", Hostnames=["evil.test"])
    edge.wait_for(503, "http://evil.test/")
    assert edge.request("http://evil.test/admin").status == 500


def test_unusual_paths_are_refused_while_consul_may_enforce_a_denial(edge: EdgeSite) -> None:
    edge.backend("mixed")
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    edge.configure(
        "service-intentions", "mixed", Sources=[{"Name": "edge", "Permissions": permissions}]
    )
    edge.route("mixed", "mixed", Hostnames=["mixed.test"])
    edge.wait_for(200, "http://mixed.test/a%2Fb")
    proxy = {"DestinationServiceName": "mixed"}
    sidecar = {"Kind": "connect-proxy", "Service": "mixed-proxy", "Port": 1, "Proxy": proxy}
    edge.mesh.primary.put(
        "/v1/catalog/register", {"Node": "old", "Address": "127.0.0.1", "Service": sidecar}
    )
    assert b"normalised" in edge.wait_for(403, "http://mixed.test/a%2Fb").body
    edge.wait_for(200, "http://mixed.test/a/b")
    edge.mesh.primary.put("/v1/catalog/deregister", {"Node": "old"})
    edge.wait_for(200, "http://mixed.test/a%2Fb")


def test_a_change_of_providers_refuses_no_valid_token(edge: EdgeSite) -> None:
    def change(*names: str) -> None:
        edge.route("changing", Hostnames=["c.test"], Rules=[rule("/", JWT=token_of(*names))])
        edge.wait_for(200 if "p" in names else 401, "http://c.test/", headers=bearer("p"))

    change("q")
    token = bearer("q")
    with ThreadPoolExecutor(1) as pool, closing(edge.connect("http://c.test/")) as connection:
        changes = [pool.submit(change, *names) for names in ("pq", "q") * 5]
        while not changes[-1].done():
            connection.request("GET", "/", headers=token)
            response = connection.getresponse()
            assert response.read()
            assert response.status == 200
    for done in changes:
        done.result()


def test_unreadable_keys_affect_only_their_providers(edge: EdgeSite) -> None:
    for name in "xy":
        edge.configure("jwt-provider", name, **provider(name, Local={"Filename": "/nonexistent"}))
    edge.route("keys", Hostnames=["keys.test"], Rules=[rule("/", JWT=token_of("x", "y"))])
    edge.wait_for(401, "http://keys.test/")
    assert edge.request("http://a.test/admin", bearer("p")).status == 200


def test_preflights_work_if_clusters_are_validated(edge: EdgeSite) -> None:
    edge.mesh.primary.put("/v1/config", {"Kind": "mesh", "ValidateClusters": True})
    edge.configure("route-policy", "cors", CORS={"AllowOrigins": ["*"]})
    edge.route(
        "cors", Hostnames=["cors.test"], Rules=[rule("/") | {"Matches": [{"Method": "PUT"}]}]
    )
    asked = {"origin": "https://a.test", "access-control-request-method": "PUT"}
    edge.wait_for(200, "http://cors.test/", headers=asked, method="OPTIONS")
