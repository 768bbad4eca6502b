"""The rules of an API gateway's routes that protect services, and the cost of a change."""

from itertools import product

import pytest
from envoy.config.route.v3.route_components_pb2 import Route

from proconsul.domain.diagnosis.edge_summary import UrlRequest
from proconsul.domain.mesh.config_entries.entry import InvalidEntryError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.edge.conditions import route_conditions
from proconsul.domain.mesh.edge.lookalikes import with_lookalikes
from proconsul.domain.mesh.edge.precedence import EdgeRequest, find_candidate, route_table
from proconsul.domain.mesh.edge.tokens import required_token
from proconsul.mesh.edge.inspection.faults import all_faults
from proconsul.mesh.edge.inspection.state import BoundEdge
from proconsul.mesh.edge.inspection.tracing import trace_request
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.edge import routes
from proconsul.mesh.envoy.http import RBAC_FILTER
from proconsul.mesh.envoy.jwt import JWT_FILTER
from tests.support.edge_routes import (
    Json,
    bind,
    gateway,
    provider,
    route,
    rule,
    token_of,
    with_method,
)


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
    first, *_ = translate(others, route("bad", rule("(", match="regex", JWT=token_of("p"))))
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


def router(http: Json, **destination: object) -> Json:
    rows = [{"Match": {"HTTP": http}, "Destination": destination}]
    return {"Kind": "service-router", "Name": "b", "Routes": rows}


def inspected(*entries: Json) -> BoundEdge:
    defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
    return BoundEdge(
        "dc1", (from_map(row).normalize() for row in (defaults, gateway({}), *entries)), (), 0
    )


def is_diagnosed(state: BoundEdge) -> bool:
    request = UrlRequest(scheme="http", host="a.test", port=80, path="/x")
    return any(share.step.fault for share in trace_request(state, "edge", request).backends)


def has_failure(*entries: Json) -> bool:
    return any(row.direct_response.status == 500 for row in translate(*entries))


@pytest.mark.parametrize(
    "diversion",
    [
        router({"PathPrefix": "/"}, Service="A"),
        {"Kind": "service-splitter", "Splits": [{"Service": "a", "Weight": 100}]},
        {"Kind": "service-resolver", "Redirect": {"Service": "a", "Datacenter": "dc2"}},
        {"Kind": "service-resolver", "Failover": {"*": {"Service": "a"}}},
        {"Kind": "service-defaults", "Protocol": "http", "ExternalSNI": "anything"},
    ],
)
def test_a_backend_reaches_a_protected_service_only_if_its_rule_allows_it(diversion: Json) -> None:
    others = route("admin", rule("/admin", JWT=token_of("p"))), diversion | {"Name": "b"}
    for own, is_refused in (
        (rule("/", "b"), True),
        (rule("/", "b", JWT=token_of("q")), True),
        (rule("/", "b", JWT=token_of("p")), False),
        (rule("/") | {"Services": [{"Name": "b"}, {"Name": "a", "Weight": 0}]}, False),
    ):
        assert has_failure(route("r", own), *others) == is_refused
        assert is_diagnosed(inspected(route("r", own), *others)) == is_refused
        faults = all_faults(inspected(route("r", own), *others))
        assert any("responds with 500" in fault.reason for fault in faults) == is_refused


def test_a_service_behind_a_protected_backend_serves_only_the_open_paths_of_that_backend() -> None:
    both = {"Services": [{"Name": "b"}, {"Name": "a", "Weight": 0}]}
    site = route("site", rule("/admin", JWT=token_of("p")) | both, rule("/", "b"))
    to_a = router({"PathPrefix": "/"}, Service="a")
    assert not has_failure(site, to_a)
    assert has_failure(site, to_a | {"Name": "c"}, route("other", rule("/c", "c")))
    assert has_failure(site, to_a, route("direct", rule("/a", JWT=token_of("q"))))


def test_a_router_cannot_forge_claims() -> None:
    forging = router({"PathPrefix": "/"}, Service="c", RequestHeaders={"Set": {"Payload-P": "x"}})
    assert has_failure(route("r", rule("/", "b")), forging, provider("p"))


def test_other_spellings_of_a_protected_path_are_refused_unless_a_rule_names_them() -> None:
    rules = rule("/admin", JWT=token_of("p")), rule("/Admin"), rule("/admin/open"), rule("/")
    table = with_lookalikes(route_table(bind(route("r", *rules))[0]))
    paths = ("/ADMIN", "/admin;x/y", "/admin", "/Admin", "/admin/open", "/admins")
    found = {path: find_candidate(table, EdgeRequest("a.test", path)) for path in paths}
    assert {path for path, row in found.items() if not row or row.is_lookalike} == set(paths[:2])


def is_lookalike(path: str, method: str, *rules: Json) -> bool:
    table = with_lookalikes(route_table(bind(route("r", *rules))[0]))
    found = find_candidate(table, EdgeRequest("a.test", path, method))
    assert found
    return found.is_lookalike


@pytest.mark.parametrize("wider", ["/", "/admin"])
@pytest.mark.parametrize(
    ("path", "alias"), [("/admin", "/admin/"), ("/admin", "/admin/;x"), ("/admin/", "/admin")]
)
def test_a_trailing_slash_does_not_open_an_exact_path(path: str, alias: str, wider: str) -> None:
    rules = rule(path, match="exact", JWT=token_of("p")), rule(wider)
    assert is_lookalike(alias, "GET", *rules)
    assert not is_lookalike(path, "GET", *rules)
    assert not is_lookalike("/admin/x", "GET", *rules)
    assert not is_lookalike(alias, "GET", *rules, rule(alias, match="exact"))


@pytest.mark.parametrize("kind", ["exact", "prefix", "regex"])
@pytest.mark.parametrize("path", ["/", "/admin"])
def test_head_does_not_open_a_protected_get(kind: str, path: str) -> None:
    protected = with_method("GET", rule(path, match=kind, JWT=token_of("p")))
    same_path = rule(path, match=kind)
    for wider in (rule("/"), same_path):
        assert is_lookalike(path, "HEAD", protected, wider)
        assert not is_lookalike(path, "GET", protected, wider)
        assert not is_lookalike(path, "POST", protected, wider)
        assert not is_lookalike(path, "HEAD", protected, wider, with_method("HEAD", same_path))
    assert not is_lookalike(path, "HEAD", protected, rule("/", "b"))


def test_a_large_router_fails_only_its_own_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(routes, "RESOURCE_BYTES_MAX", 10_000)
    victim = rule("/", Headers=[{"Set": {"x": "x" * 4000}}])
    others = [route(name, rule(f"/{name}", "b", "exact")) for name in "xyz"]
    for size in (2000, 12_000):
        large = router({"PathPrefix": "/"}, RequestHeaders={"Set": {"x": "x" * size}})
        entries = route("shared", victim, rule("/b", "b", "exact")), *others, large
        assert has_failure(*entries)
        assert translate(*entries)[-1].route.cluster.startswith("a.")


@pytest.mark.parametrize(
    "matching", [rule("/x.*", "b", "regex"), rule("/old", "b", URLRewrite={"Path": "/new"})]
)
def test_a_routers_expression_applies_behind_a_regex_or_a_rewrite(matching: Json) -> None:
    translated = translate(route("r", matching), router({"PathRegex": r".*\.png"}, Service="c"))
    assert {row.route.cluster.partition(".")[0] for row in translated} == {"b", "c"}


def test_the_status_and_the_diagnosis_report_exactly_the_routers_that_fail() -> None:
    filters: list[Json] = [{}, *({"URLRewrite": {"Path": path}} for path in ("/", "/new"))]
    filters += ({"Headers": [{"Set": {"H": value}}]} for value in ("1", "%HOSTNAME%"))
    conditions: list[Json] = [{"PathRegex": text} for text in (".*png", "/new/.*", r".*\bpng")]
    conditions += (
        {"Header": [{"Name": "h", **test}]} for test in ({"Exact": "1"}, {"Present": True})
    )
    for kind, changes, http in product(("exact", "prefix", "regex"), filters, conditions):
        entries = route("r", rule("/x", "b", kind, **changes)), router(http)
        state = inspected(*entries)
        is_reported = route_conditions(state.routes[0], {})[0].status == "False"
        assert is_reported == is_diagnosed(state) == has_failure(*entries), entries
