"""The rules of an API gateway's routes that protect services, and the cost of a change."""

from __future__ import annotations

import pytest
from envoy.config.route.v3.route_components_pb2 import Route

from proconsul.domain.mesh.config_entries.entry import InvalidEntryError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.edge.precedence import EdgeRequest, find_candidate, route_table
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.edge import routes
from proconsul.mesh.envoy.http import RBAC_FILTER
from proconsul.mesh.envoy.jwt import JWT_FILTER
from tests.support.edge_routes import Json, bind, gateway, route, rule, token_of


def translate(*entries: Json) -> list[Route]:
    [host] = routes.virtual_hosts(Assembly(), "80", *bind(*entries))
    return list(host.routes)


@pytest.mark.parametrize(
    ("default", "own", "override", "expected"),
    [
        (token_of("p"), token_of(), token_of(), {"p": set()}),
        (token_of("p", a="1"), token_of("q"), token_of(), {"q": set()}),
        (token_of(), token_of("p", a="1"), token_of("q"), {"q": set()}),
        (token_of(), token_of("p", a="1", b="2"), token_of("p", "q", a="3"), {"p": {"2", "3"}}),
    ],
)
def test_a_rule_replaces_the_default_and_yields_to_the_override(
    default: Json, own: Json, override: Json, expected: dict[str, set[str]]
) -> None:
    listener = {"Default": {"JWT": default}, "Override": {"JWT": override}}
    [candidate] = route_table(bind(gateway(listener), route("r", rule("/", JWT=own)))[0])["*"]
    required = required_token(candidate.listener, candidate.rule)
    assert required
    assert expected == {
        provider.name: {claim.value for claim in provider.verify_claims or ()}
        for provider in required.providers or ()
    }


def test_a_route_demands_its_token_even_if_the_provider_is_missing() -> None:
    exact, prefix = translate(route("r", rule("/admin", JWT=token_of("missing"))))
    for each in (exact, prefix):
        assert set(each.typed_per_filter_config) == {JWT_FILTER, RBAC_FILTER}


def test_an_invalid_route_keeps_its_requests_only_if_it_is_protected() -> None:
    others = route("open", rule("/"))
    assert translate(others, route("bad", rule("(", match="regex"))) == translate(others)
    first, _ = translate(others, route("bad", rule("(", match="regex", JWT=token_of("p"))))
    assert (first.match.safe_regex.regex, first.direct_response.status) == (".*", 500)


def test_only_the_largest_route_fails_if_the_routes_are_too_large(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(routes, "RESOURCE_BYTES_MAX", 10_000)
    large, small = translate(
        route("large", rule("/x", match="exact", Headers=[{"Set": {"x": "x" * 7000}}])),
        route("small", rule("/", Headers=[{"Set": {"x": "x" * 4000}}])),
    )
    assert large.direct_response.status == 500
    assert small.route.cluster


def test_a_change_translates_only_the_route_concerned() -> None:
    assembly = Assembly()
    routes.virtual_hosts(assembly, "80", *bind(route("x", rule("/x")), route("y", rule("/y"))))
    before = assembly.parts
    assembly.finish()
    routes.virtual_hosts(assembly, "80", *bind(route("x", rule("/x")), route("y", rule("/z"))))
    assert [part is before[key] for key, part in assembly.parts.items()] == [True, False]


def test_only_the_first_condition_for_a_header_applies() -> None:
    headers = [{"Match": "exact", "Name": name, "Value": name} for name in "Hh"]
    table = route_table(bind(route("r", rule("/") | {"Matches": [{"Headers": headers}]}))[0])
    assert find_candidate(table, EdgeRequest("a.test", headers={"h": "H"}))
    assert not find_candidate(table, EdgeRequest("a.test", headers={"h": "h"}))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"CORS": {"AllowOrigins": ["*"], "AllowCredentials": True}}, "lets any site act"),
        ({"CORS": {"AllowOrigins": ["https://a.test/"]}}, "without a path"),
        ({"CORS": {"AllowOrigins": ["*"], "AllowHeaders": ["a\nb"]}}, "AllowHeaders"),
        ({"CORS": {"AllowMethods": ["PUT"]}}, "AllowOrigins"),
        ({"RateLimit": {"Interval": "1s"}}, "is required"),
        ({"RateLimit": {"Requests": 1, "Interval": "10ms"}}, "whole seconds"),
        ({"RateLimit": {"Requests": 1, "RequestsPerClient": 2}}, "less than Requests"),
    ],
)
def test_an_unsafe_or_ineffective_policy_is_refused(fields: Json, message: str) -> None:
    with pytest.raises(InvalidEntryError, match=message):
        from_map({"Kind": "route-policy", "Name": "r", **fields}).validate()
