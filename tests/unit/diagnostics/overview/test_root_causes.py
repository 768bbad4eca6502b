"""Faults that only the whole matrix shows to be one. `tests/e2e/fault_table.py` has the others."""

from itertools import permutations

from proconsul.diagnostics.overview import matrix_rows as rows
from proconsul.diagnostics.overview.causes import root_causes
from proconsul.diagnostics.overview.findings import Freshness, State
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.federation.status.completion import of_health
from proconsul.federation.status.probed_route import FoundBy, ProbeFinding


def failure(fault: str | None) -> rows.Evaluation:
    return (
        (State.FAILS, FindingRow(cause="cause", reason="Reason.", fault=fault))
        if fault
        else rows.WORKS
    )


def causes(faults: dict[str, str], server: str = "", gateway: str = "") -> dict[str, list[str]]:
    """`faults` are by link. `server` and `gateway` are nodes that fail in the datacenter c."""
    datacenters = [
        rows.MatrixDatacenter(*rows.WORKS, name, Freshness.LIVE, "", None, 0, "", [], [], [])
        for name in "abc"
    ]
    if server:
        datacenters[2].servers.append(rows.MatrixServer(*failure("servers/c"), server, "", False))
    if gateway:
        datacenters[2].gateways.append(
            rows.MatrixGateway(*failure("gateway/c"), gateway, "", "", "")
        )
    links = [rows.Link(*failure(faults.get(f"{x}/{y}")), x, y) for x, y in permutations("abc", 2)]
    return {
        cause.title: cause.links for cause in root_causes("a", "a", datacenters, links, reported={})
    }


def test_two_healthy_datacenters_that_blame_each_other_have_one_broken_link() -> None:
    found = causes({"b/c": "gateway/c", "c/b": "gateway/b"})
    assert found == {"b and c do not reach each other": ["b/c", "c/b"]}


def test_a_server_and_a_gateway_are_one_cause_only_on_the_same_machine() -> None:
    assert list(causes({}, server="n1", gateway="n1")) == ["Server n1 in c fails"]
    assert len(causes({}, server="n1", gateway="n2")) == 2


def test_the_last_gateway_cuts_the_mesh_although_servers_connect_directly() -> None:
    assert causes({}, gateway="g") == {"Gateway g in c fails": ["a/c", "b/c"]}


def test_a_mere_timeout_is_explained_by_a_known_fault_of_that_datacenter() -> None:
    assert list(causes({"a/c": "datacenter/c", "b/c": "gateway/c"}).values()) == [["a/c", "b/c"]]


def test_gossip_keys_are_one_cause_if_both_a_probe_and_a_health_check_find_them() -> None:
    problem = FindingRow(cause="gossip-key", reason="Reason.", fault="gossip-key/")
    links = [rows.Link(State.DEGRADED, problem, "a", "b")]
    check = of_health(routes.GOSSIP_KEY.found(), "c", "c")
    found = root_causes("a", "a", [], links, reported={check.finding(): check})
    assert [cause.id for cause in found] == ["gossip-key/"]


def test_a_gateway_that_works_from_inside_is_not_suspected_of_being_down() -> None:
    silence = FindingRow(
        cause=routes.REMOTE_GATEWAY_UNREACHABLE.code, reason="Reason.", fault="gateway/a"
    )
    links = [rows.Link(State.FAILS, silence, "b", "a")]
    outside = routes.UNREACHABLE_FROM_OUTSIDE.code
    own = ProbeFinding(
        datacenter="b", cause=outside, fault="gateway/a", found_by=FoundBy.RETURN_ROUTE
    )
    (found,) = root_causes("a", "a", [], links, reported={own.finding(): own})
    assert found.problem.cause == outside
    assert found.links == ["b/a"]
