"""What clients get from an API gateway with a real Envoy and a token like that of consul-k8s.

See docs/design/calls.md.
"""

from collections.abc import Iterator
from contextlib import closing

import pytest

from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import GATEWAY, HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge

pytestmark = [pytest.mark.peer, pytest.mark.ci]
CLIENT = "127.0.0.7"
BALANCER = "127.0.9.1"
FORGED = {
    "x-forwarded-for": "192.0.2.1, 192.0.2.2, 127.0.9.2",
    "x-forwarded-proto": "https",
    "x-forwarded-host": "forged",
    "x-forwarded-client-cert": "URI=forged",
    "forwarded": "for=forged",
    "x-real-ip": "forged",
    "x-envoy-internal": "forged",
    "x-envoy-external-address": "forged",
    "x-envoy-original-path": "/forged",
    "x-envoy-upstream-rq-timeout-ms": "1",
    "x-respond-after-ms": "20",
}


@pytest.fixture(scope="module")
def edge(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EdgeSite]:
    with running_edge(worlds, tmp_path_factory.mktemp("edge")) as edge:
        edge.backend("web")
        certificates = edge.certificate("a", "a.test"), edge.certificate("shop", "*.shop.test")
        missing = {"Name": "missing"}
        edge.configure("gateway-policy", GATEWAY, TrustedProxies=["127.0.9.0/24"])
        edge.route("both", "web", Hostnames=["a.test"])
        edge.route("secure", "web", on="https", Hostnames=["*.shop.test"])
        edge.listen(
            listener("http", HTTP_PORT), listener("https", HTTPS_PORT, missing, *certificates)
        )
        edge.wait_for(200, "https://a.test/")
        edge.wait_for(200, "http://a.test/")
        yield edge
        assert set(edge.admin.stats("update_rejected").values()) == {0}


def test_the_server_name_selects_the_certificate(edge: EdgeSite) -> None:
    for host in ("a.test", "www.shop.test"):
        assert edge.request(f"https://{host}/").echo["headers"]["x-forwarded-proto"] == "https"


def test_only_a_host_without_a_plaintext_route_is_redirected(edge: EdgeSite) -> None:
    reply = edge.request(f"http://www.shop.test:{HTTP_PORT}/cart?a=1")
    assert reply.status == 308
    assert reply.headers["location"] == f"https://www.shop.test:{HTTPS_PORT}/cart?a=1"
    assert edge.request("http://a.test/").status == 200
    assert edge.request("http://unknown.test/").status == 404
    assert edge.request("http://www.shop.test/.well-known/acme-challenge/a").status == 404


def test_a_trusted_proxy_that_has_ended_tls_reaches_the_secure_routes(edge: EdgeSite) -> None:
    url = "http://www.shop.test/"
    offloaded = {"x-forwarded-proto": "https"}
    assert edge.request(url, offloaded, source=BALANCER).status == 200
    assert edge.request(url, source=BALANCER).status == 308
    assert edge.request(url, offloaded, source=CLIENT).status == 308
    for target in (url, "https://www.shop.test/"):  # The absolute form names a scheme, too.
        with closing(edge.connect(url, CLIENT)) as connection:
            connection.request("GET", f"{target}.well-known/acme-challenge/a", headers=offloaded)
            assert connection.getresponse().status in (403, 404)


def assert_believes_only_the_balancer(edge: EdgeSite, url: str) -> None:
    seen = edge.request(url, FORGED, source=CLIENT).echo["headers"]
    assert (seen["x-forwarded-for"], seen["x-forwarded-proto"]) == (CLIENT, "http")
    assert "forged" not in str(seen)

    seen = edge.request(url, FORGED, source=BALANCER).echo["headers"]
    assert (seen["x-forwarded-for"], seen["x-forwarded-proto"]) == ("192.0.2.2", "https")
    believed = {name for name, value in seen.items() if "forged" in value}
    assert believed == {"forwarded", "x-forwarded-host", "x-real-ip"}
    assert edge.request(url, source=BALANCER).echo["headers"]["x-forwarded-for"] == BALANCER


def test_only_a_trusted_proxy_can_name_another_client(edge: EdgeSite) -> None:
    assert_believes_only_the_balancer(edge, "http://a.test/")


def test_requests_arrive_as_they_were_sent(edge: EdgeSite) -> None:
    for path in ("/v2/..//x/%2e%2e/y", "/repos/team%2Fshop"):
        assert edge.request(f"http://a.test{path}").echo["path"] == path
    assert edge.request("http://a.test/", {"api_key": "1"}).echo["headers"]["api_key"] == "1"
    for host in ("a.test:443", "A.test."):
        assert edge.request("http://a.test/", {"Host": host}).status == 200


@pytest.mark.nightly
def test_an_ingress_gateway_has_trusted_proxies_too(edge: EdgeSite) -> None:
    mesh = edge.mesh
    port = mesh.port()
    sources = [{"Name": name, "Action": "allow"} for name in (GATEWAY, "in")]
    edge.configure("service-intentions", "web", Sources=sources)
    edge.configure("gateway-policy", "in", TrustedProxies=["127.0.9.0/24"])
    served = {"Port": port, "Protocol": "http", "Services": [{"Name": "web"}]}
    edge.configure("ingress-gateway", "in", Listeners=[served])
    flags = "-gateway=ingress", "-register", "-service=in", f"-address={edge.address}:{mesh.port()}"
    mesh.envoy(edge.host, "in", *flags, token=mesh.token("in"))
    url = f"http://web.ingress.consul:{port}/"
    edge.wait_for(200, url)
    assert_believes_only_the_balancer(edge, url)
