"""Thirteen faults of Consul 1.16's API gateway, each tried through our agent and a real Envoy."""

import json
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from proconsul.dev.api import HttpStatusError
from proconsul.dev.ports import free_port
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge
from tests.e2e.grpc_ping import SERVICE
from tests.e2e.mesh_cases import GRPC_PING
from tests.support.edge_routes import rule

pytestmark = [pytest.mark.peer, pytest.mark.ci]
DOOMED_PORT = HTTPS_PORT + 1


@pytest.fixture(scope="module")
def edge(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EdgeSite]:
    with running_edge(worlds, tmp_path_factory.mktemp("edge")) as edge:
        edge.backend("a")
        edge.backend("b")
        routed = {"Match": {"HTTP": {"PathPrefix": "/routed"}}, "Destination": {"Service": "b"}}
        edge.configure("service-router", "a", Routes=[routed])
        weighted = [{"Name": "a", "Weight": 0}, {"Name": "b", "Weight": 1}]
        rules = [
            rule("/", "a"),
            rule("/v2", "b"),
            rule("/x", "a"),
            rule("/x", "b", match="exact"),
            rule("/weights") | {"Services": weighted},
            rule("/strip", "a", URLRewrite={"Path": "/"}),
        ]
        edge.route("main", Hostnames=["a.test"], Rules=rules)
        edge.listen(
            listener("http", HTTP_PORT),
            listener("https", HTTPS_PORT, edge.certificate("kept", "a.test", "grpc.test")),
            listener("doomed", DOOMED_PORT, edge.certificate("doomed", "a.test")),
        )
        edge.wait_for(200, "http://a.test/")
        edge.wait_for(200, "https://a.test/v2")
        yield edge
        assert set(edge.admin.stats("update_rejected").values()) == {0}


def reached(edge: EdgeSite, path: str) -> tuple[str, str]:
    """Returns the service that gets a request, and the path that it sees."""
    echo = edge.request(f"http://a.test{path}").echo
    return echo["name"], echo["path"]


def test_a_prefix_matches_whole_segments(edge: EdgeSite) -> None:
    assert reached(edge, "/v2/example") == ("b", "/v2/example")
    assert reached(edge, "/v2example") == ("a", "/v2example")


def test_an_exact_path_precedes_an_earlier_prefix(edge: EdgeSite) -> None:
    assert reached(edge, "/x") == ("b", "/x")


def test_a_weight_of_zero_gets_no_traffic(edge: EdgeSite) -> None:
    assert {reached(edge, "/weights") for _ in range(30)} == {("b", "/weights")}


def test_a_rewrite_to_the_root_leaves_one_slash(edge: EdgeSite) -> None:
    assert reached(edge, "/strip/a?q=1") == ("a", "/a?q=1")
    assert reached(edge, "/strip") == ("a", "/")


def test_dots_in_a_path_count_for_its_route(edge: EdgeSite) -> None:
    assert reached(edge, "/v2/../x/a") == ("a", "/v2/../x/a")


def test_the_port_in_the_host_does_not_matter(edge: EdgeSite) -> None:
    assert edge.request("http://a.test/", {"Host": "a.test:443"}).status == 200


def test_a_wrong_expression_is_refused_and_later_routes_take_effect(edge: EdgeSite) -> None:
    with pytest.raises(HttpStatusError, match="missing closing"):
        edge.route("wrong", Rules=[rule("(", match="regex")])
    edge.route("later", "a", Hostnames=["later.test"])
    edge.wait_for(200, "http://later.test/")


def test_the_router_of_a_backend_applies(edge: EdgeSite) -> None:
    assert reached(edge, "/routed") == reached(edge, "/strip/routed") == ("b", "/routed")


@pytest.mark.nightly
def test_a_grpc_backend_is_reached_over_tls(edge: EdgeSite) -> None:
    port = free_port("127.0.0.1")
    edge.mesh.world.run(edge.host, "pinged", [*GRPC_PING, "serve", str(port)])
    local = {"LocalServiceAddress": "127.0.0.1", "LocalServicePort": port}
    edge.backend("ping", "grpc", proxy=local)
    edge.route("ping", "ping", Hostnames=["grpc.test"])
    roots = grpc.ssl_channel_credentials(Path(edge.authority.ca_file).read_bytes())
    options = [("grpc.ssl_target_name_override", "grpc.test"), ("grpc.enable_http_proxy", 0)]

    def ping() -> object:
        with grpc.secure_channel(f"{edge.address}:{HTTPS_PORT}", roots, options) as channel:
            try:
                return channel.unary_unary(f"/{SERVICE}/Ping")(b"hello", timeout=10)
            except grpc.RpcError as error:
                raise Missing(str(error)) from error

    assert until(ping, "a gRPC call", 60) == b"hello"


def test_a_deleted_certificate_closes_only_its_own_listener(edge: EdgeSite) -> None:
    url = f"https://a.test:{DOOMED_PORT}/"
    edge.wait_for(200, url)
    edge.delete("inline-certificate", "doomed")

    def is_closed() -> bool:
        try:
            edge.request(url)
        except OSError:
            return True
        raise Missing("the listener still responds")

    until(is_closed, "a closed listener", 60)
    assert edge.request("http://a.test/").status == edge.request("https://a.test/").status == 200


def test_forged_forwarding_headers_are_replaced(edge: EdgeSite) -> None:
    forged = {"x-forwarded-for": "192.0.2.1", "x-forwarded-proto": "https"}
    seen = edge.request("http://a.test/", forged, source="127.0.0.7").echo["headers"]
    assert (seen["x-forwarded-for"], seen["x-forwarded-proto"]) == ("127.0.0.7", "http")


def test_a_header_cannot_read_the_environment(edge: EdgeSite) -> None:
    reading = rule("/", Headers=[{"Set": {"x": "%ENVIRONMENT(CONSUL_HTTP_TOKEN)%"}}])
    with pytest.raises(HttpStatusError, match="unsupported variable"):
        edge.route("reading", Rules=[reading])


def test_an_operator_who_may_only_read_gets_no_private_key(edge: EdgeSite) -> None:
    api = edge.mesh.primary
    api.put("/v1/acl/policy", {"Name": "reader", "Rules": 'operator = "read"'})
    token = json.loads(api.put("/v1/acl/token", {"Policies": [{"Name": "reader"}]}))["SecretID"]
    for path in ("/v1/config/inline-certificate", "/v1/config/inline-certificate/kept"):
        assert b"PRIVATE KEY" in api.request("GET", path)[2]
        _, _, body = api.request("GET", path, headers={"X-Consul-Token": token})
        assert b"BEGIN CERTIFICATE" in body
        assert b"PRIVATE KEY" not in body
