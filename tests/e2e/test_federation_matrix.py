"""The matrix, the path test and the overview of servers, asked of a client, with Envoy and real Consul.

Assertions are repeated until they hold, because any probe may time out on a busy machine.
"""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.testing.worlds import (
    AclSpec,
    Api,
    ApiError,
    DatacenterSpec,
    Software,
    World,
    Worlds,
    WorldSpec,
)
from tests.e2e.e2e_support import command, settles

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

API = "/v1/internal/federation"


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    with worlds(WorldSpec((DatacenterSpec("dc1"), DatacenterSpec("dc2")), acl=AclSpec())) as world:
        yield world


@pytest.fixture(scope="module")
def beside_consul(worlds: Worlds) -> Iterator[Api]:
    """Our server in dc2, which is federated without gateways with Consul in dc1."""
    consul = DatacenterSpec("dc1", gateways=0, routed=True, software=Software.CONSUL)
    with worlds(WorldSpec((consul, DatacenterSpec("dc2", gateways=0, routed=True)))) as world:
        yield world.api(world.host("dc2-s1"), 40.0)


@pytest.fixture
def client(world: World) -> Api:
    return world.api(world.host("dc1-g1"), 40.0)


def links(matrix: Any) -> dict[str, str]:
    return {f"{link['From']}>{link['To']}": link["State"] for link in matrix["Links"]}


def path(agent: Api, source: str, to: str) -> Any:
    return agent.get(f"{API}/test", **{"from": source, "to": to})


def hops(report: Any) -> list[str]:
    return [hop["Hop"] for hop in report["Paths"][0]["Hops"]]


def test_consul_is_reached_directly_but_cannot_probe(beside_consul: Api) -> None:
    @settles
    def one_direction_is_known() -> None:
        matrix = beside_consul.get(f"{API}/matrix")
        assert links(matrix) == {"dc1>dc2": "unknown", "dc2>dc1": "works"}
        consul = matrix["Datacenters"][0]
        assert (consul["View"], consul["Leader"]) == ("limited", "dc1-s1")
        assert " ".join(hops(path(beside_consul, "dc2", "dc1"))) == "source dns tcp tls rpc rights"
        assert path(beside_consul, "dc1", "dc2")["Problem"]["Cause"] == "cannot-probe"


def test_both_directions_and_all_kinds_of_replication_are_measured(client: Api) -> None:
    @settles
    def all_is_seen() -> None:
        matrix = client.get(f"{API}/matrix")
        assert links(matrix) == {"dc1>dc2": "works", "dc2>dc1": "works"}
        lags = {kind["Kind"]: kind["LagRows"] for kind in matrix["Datacenters"][1]["Replication"]}
        for kind in ("federation-states", "config-entries", "intentions", "acl-tokens"):
            assert lags[kind] == 0


def test_a_path_is_tested_from_the_server_where_it_starts(world: World, client: Api) -> None:
    @settles
    def all_hops_work() -> None:
        report = path(client, f"server:{world.host('dc2-s1').name}@dc2", "service:consul@dc1")
        assert report["Verdict"] == "works"
        assert " ".join(hops(report)) == "source dns tcp sni tls alpn rpc rights instances"
        _, _, tcp, _, tls, *_ = report["Paths"][0]["Hops"]
        assert f"gateway at {world.host('dc2-g1').lan}:" in tcp["Reason"]
        assert "offered name: server.dc1.consul" in tls["Details"]


@pytest.mark.parametrize(
    ("source", "to", "verdict", "cause"),
    [
        ("dc9", "dc1", "fails", "unknown-datacenter"),
        ("server:127.0.0.1:22", "dc2", "fails", "unknown-server"),
        ("dc1", "server:127.0.0.1:22@dc2", "fails", "unknown-server"),
        ("service:web", "service:api@dc2", "fails", "not-registered"),
    ],
)
def test_an_end_that_cannot_be_tested_is_explained(
    client: Api, source: str, to: str, verdict: str, cause: str
) -> None:
    @settles
    def it_is_explained() -> None:
        report = path(client, source, to)
        assert report["Verdict"] == verdict
        assert report["Problem"]["Cause"] == cause


def test_servers_of_both_programs_have_an_overview(beside_consul: Api) -> None:
    @settles
    def both_are_shown() -> None:
        ours, theirs = (
            beside_consul.get(f"{API}/servers", dc=dc)["Servers"][0] for dc in ("dc2", "dc1")
        )
        assert ours["Problem"] is None
        assert ours["Raft"]["State"] == "Leader"
        assert ours["Disk"]["RaftBytes"] > 0
        assert (theirs["Version"], theirs["State"], theirs["Disk"]) == (
            "Consul 1.8.7",
            "works",
            None,
        )


@pytest.mark.parametrize("report", ["matrix", "servers", "test?from=dc1&to=dc2"])
def test_a_refusal_names_the_rule(world: World, report: str) -> None:
    with pytest.raises(ApiError, match=r'HTTP 403.*operator = "read"'):
        world.api(world.host("dc1-s1"), 40.0, token="").get(f"{API}/{report}")


def test_a_datacenter_does_not_report_to_a_token_without_permissions_there(world: World) -> None:
    server = world.host("dc1-s1")
    primary = world.api(server, 40.0)
    policy = {"Name": "local", "Rules": 'operator = "read"', "Datacenters": ["dc1"]}
    primary.put("/v1/acl/policy", policy)
    token = json.loads(primary.put("/v1/acl/token", {"Policies": [{"Name": "local"}]}))["SecretID"]

    @settles
    def only_dc1_reports() -> None:
        rows = world.api(server, 40.0, token).get(f"{API}/matrix")["Datacenters"]
        assert [row["View"] for row in rows] == ["live", "denied"]


@pytest.fixture
def fragile(worlds: Worlds) -> Iterator[World]:
    with worlds(WorldSpec((DatacenterSpec("dc1"), DatacenterSpec("dc2")))) as world:
        yield world


def test_a_blocking_query_sees_a_gateway_die(fragile: World) -> None:
    world = fragile
    client = fragile.api(fragile.host("dc1-g1"), 40.0)
    index = "1"

    def second_datacenter() -> Any:
        nonlocal index
        status, headers, body = client.request("GET", f"{API}/matrix?index={index}&wait=10s")
        assert status == 200
        index = {name.lower(): value for name, value in headers.items()}["x-consul-index"]
        return json.loads(body)["Datacenters"][1]

    @settles
    def it_works() -> None:
        row = second_datacenter()
        assert (row["View"], row["Leader"]) == ("live", world.host("dc2-s1").name)

    world.envoy(world.host("dc2-g1")).kill()

    @settles
    def the_gateway_fails() -> None:
        assert second_datacenter()["Gateways"][0]["State"] == "fails"

    @settles
    def the_commands_explain_it() -> None:
        for arguments in (["federation", "status", "-matrix"], ["mesh", "why", "dc:dc1", "dc:dc2"]):
            host = world.host("dc1-g1")
            status, text = command(world, host, *arguments)
            assert status == 1
            assert "remote-gateway-unreachable" in text
