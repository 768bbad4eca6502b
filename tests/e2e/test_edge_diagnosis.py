"""With a read-only token, the diagnosis agrees with what clients get from a real API gateway."""

import json
import socket
import ssl
from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import Api, Worlds
from tests.e2e.console_browser import chromium, tab
from tests.e2e.e2e_support import command
from tests.e2e.edge_site import GATEWAY, HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge
from tests.support.edge_entries import NEEDS_JWT, rule

pytestmark = [pytest.mark.peer, pytest.mark.nightly]
READER = "5ec2e700-0000-4000-8000-000000000059"
SHOP = f"https://shop.test:{HTTPS_PORT}"
LISTENERS = listener("http", HTTP_PORT), listener("https", HTTPS_PORT, {"Name": "shop"})
OTHER_PORT = 21444


@pytest.fixture(scope="module")
def running(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EdgeSite]:
    with running_edge(worlds, tmp_path_factory.mktemp("edge"), ui=True) as edge:
        rules = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }'
        edge.mesh.primary.put("/v1/acl/policy", {"Name": "reader", "Rules": rules})
        edge.mesh.primary.put(
            "/v1/acl/token", {"SecretID": READER, "Policies": [{"Name": "reader"}]}
        )
        edge.backend("web")

        def is_registered() -> None:
            if not edge.mesh.primary.get(f"/v1/catalog/service/{GATEWAY}"):
                raise Missing("it is not in the catalog")

        until(is_registered, "the gateway", 40)
        assert diagnosis(edge) == ("edge-no-listener", ["edge-unchecked"])
        check = {"Name": "up", "ServiceID": GATEWAY, "TTL": "1h", "Status": "passing"}
        edge.mesh.primary.put("/v1/agent/check/register", check)
        yield edge


@pytest.fixture
def edge(running: EdgeSite) -> EdgeSite:
    running.certificate("shop", "shop.test")
    running.listen(*LISTENERS)
    route(running, rule("web", prefix="/cart"))
    running.configure("service-intentions", "web", Sources=[{"Name": GATEWAY, "Action": "allow"}])
    running.wait_for(200, f"{SHOP}/cart")
    return running


def route(edge: EdgeSite, *rules: Any, name: str = "shop", on: str = "https") -> None:
    edge.route(name, on=on, Hostnames=["shop.test"], Rules=list(rules))


def reader(edge: EdgeSite) -> Api:
    return edge.mesh.world.api(edge.host, 60.0, token=READER)


def diagnosis(edge: EdgeSite, url: str = f"{SHOP}/cart") -> tuple[str | None, list[str]]:
    """Returns the cause for the URL, and the causes that `status` gets."""
    problem = reader(edge).get("/v1/internal/mesh/why-url", url=url)["Problem"]
    problems = reader(edge).get("/v1/internal/mesh/edge")["Problems"]
    return problem and problem["Cause"], [row["Cause"] for row in problems]


def wait_for_error(edge: EdgeSite, error: type[OSError], url: str = SHOP) -> None:
    def attempt() -> None:
        try:
            edge.connect(url).close()
        except error:
            return
        raise Missing("the connection succeeds")

    until(attempt, error.__name__, 40)


def test_the_command_follows_a_working_url_to_the_service(edge: EdgeSite) -> None:
    url = f"http://shop.test:{HTTP_PORT}/cart/a%2Fb//c"
    edge.wait_for(200, edge.wait_for(308, url).headers["Location"])
    status, text = command(
        edge.mesh.world, edge.host, "mesh", "why", f"-token={READER}", url, "-format=json"
    )
    assert status == 0, text
    path, dns = json.loads(text)["Paths"]
    assert {"redirect", "connection", "handshake", "traffic"} <= {
        hop["Hop"] for hop in path["Hops"]
    }
    assert (dns["Role"], dns["Hops"][0]["Cause"]) == ("extra", "edge-dns")
    assert diagnosis(edge) == (None, [])
    (call,) = reader(edge).get("/v1/internal/federation/calls")["Calls"]
    assert (call["Source"], call["Destination"]) == (GATEWAY, "web")


def test_the_faults_of_routes_and_backends_are_named(edge: EdgeSite) -> None:
    def is_named(status: int, cause: str) -> None:
        edge.wait_for(status, f"{SHOP}/cart")
        assert diagnosis(edge) == (cause, [cause])

    edge.wait_for(404, f"{SHOP}/carts")
    assert diagnosis(edge, f"{SHOP}/carts") == ("edge-no-route", [])
    edge.delete("service-intentions", "web")
    is_named(403, "denied-by-default")
    route(edge, rule("web"), on="typo")
    is_named(404, "edge-route-unbound")
    route(edge, rule("absent"))
    is_named(500, "edge-backend-protocol")
    edge.configure("service-defaults", "absent", Protocol="http")
    is_named(503, "not-registered")


def test_the_faults_of_certificates_and_ports_are_named(edge: EdgeSite) -> None:
    edge.certificate("shop", "other.test")
    wait_for_error(edge, ssl.SSLCertVerificationError)
    assert diagnosis(edge) == ("edge-host-uncovered", ["edge-host-uncovered"])

    edge.delete("inline-certificate", "shop")
    wait_for_error(edge, ConnectionRefusedError)
    assert diagnosis(edge) == ("edge-certificate-missing", ["edge-certificate-missing"])
    status = edge.mesh.primary.get("/v1/internal/federation-status")
    assert "edge-certificate-missing" in [
        row["Cause"] for row in status["Findings"] if row["Severity"] == "warning"
    ]

    files = edge.authority.issue("old", ["shop.test"], expired=True)
    edge.configure(
        "file-system-certificate", "old", Certificate=files.certificate, PrivateKey=files.key
    )
    in_files = {"Kind": "file-system-certificate", "Name": "old"}
    edge.listen(listener("https", HTTPS_PORT, in_files))
    wait_for_error(edge, ssl.SSLCertVerificationError)
    assert diagnosis(edge) == ("edge-certificate-wrong", [])

    with socket.create_server((edge.address, OTHER_PORT)):
        edge.listen(listener("https", OTHER_PORT, in_files))
        assert diagnosis(edge, f"https://shop.test:{OTHER_PORT}/cart") == ("edge-not-connected", [])


def test_top_counts_the_responses_of_the_gateway_itself(edge: EdgeSite) -> None:
    keys = {"Remote": {"URI": "http://127.0.0.1:9/keys"}}
    edge.configure("jwt-provider", "login", Issuer="login", JSONWebKeySet=keys)
    edge.configure("route-policy", "limited", RateLimit={"Requests": 1, "Interval": "24h"})
    route(edge, rule("web", prefix="/429"), name="limited")
    route(
        edge,
        rule("web", prefix="/200"),
        rule("web", prefix="/401", Filters=NEEDS_JWT),
        rule("db", prefix="/500"),
    )

    def counts_all() -> None:
        for status in (200, 401, 404, 429, 500):
            edge.wait_for(status, f"{SHOP}/{status}")
        edge.wait_for(308, "http://shop.test/")
        calls = reader(edge).get("/v1/internal/mesh/traffic")["Calls"]
        seen = {call["LocalReply"] or call["Destination"] for call in calls}
        if seen != {"web", "no-jwt", "no-route", "rate-limit", "bad-route", "redirect"}:
            raise Missing(str(seen))

    until(counts_all, "each kind of response is counted", 60, 1.0)
    edge.delete("route-policy", "limited")
    edge.delete("http-route", "limited")


def test_the_console_leads_from_a_host_to_its_explanation(edge: EdgeSite) -> None:
    route(edge, rule("web"), rule("db", prefix="/reports"))
    edge.delete("service-intentions", "web")
    host, port = edge.mesh.world.network.ports(edge.host).http
    with chromium() as browser, tab(browser, f"http://{host}:{port}", READER) as console:
        console.visit("edge")
        console.shows("1 of 1 healthy in dc1")
        console.shows("does not suit the protocol of db")
        console.follow("shop.test")
        console.shows("Rule 1 of the http-route shop")
