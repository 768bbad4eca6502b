"""`Invert` and `ExtAuthz` make exceptions from a gateway's protection, and no wider ones than they name."""

from collections.abc import Mapping
from itertools import product
from typing import Any

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.http.ext_authz.v3.ext_authz_pb2 import ExtAuthzPerRoute
from envoy.extensions.filters.http.rbac.v3.rbac_pb2 import RBACPerRoute

from proconsul.domain.diagnosis.edge_summary import UrlRequest
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.edge.lookalikes import with_lookalikes
from proconsul.domain.mesh.edge.precedence import EdgeRequest, find_candidate, route_table
from proconsul.mesh.edge.inspection.faults import all_faults
from proconsul.mesh.edge.inspection.tracing import trace_request
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.edge.authorizers import AUTHORIZER_FILTER, PLACEHOLDER_FILTER
from proconsul.mesh.envoy.edge.certificates import ServedListener
from proconsul.mesh.envoy.edge.listeners import GatewayPort, http_listeners
from proconsul.mesh.envoy.edge.routes import virtual_hosts
from proconsul.mesh.envoy.extensions.chains import extend_chains
from proconsul.mesh.envoy.extensions.plan import select_extensions
from proconsul.mesh.envoy.jwt import JWT_FILTER
from tests.support.edge_routes import (
    Json,
    bind,
    gateway,
    route,
    rule,
    token_of,
    unless,
    with_method,
    with_value,
)
from tests.support.envoy_requests import meets_rules, request, select_route
from tests.support.extension_entries import authz, defaults, lua
from tests.support.simulation.envoy_rules import settings
from tests.support.spellings import query_spellings_of, spellings_of
from tests.unit.mesh.envoy.test_edge_routes import inspected
from tests.unit.mesh.envoy.test_request_spellings import ORDINARY, readings

ON = {"ExtAuthz": {"Enabled": True}}
OFF = {"ExtAuthz": {"Enabled": False}}
JWT = {"JWT": token_of("p")}
AUTHORIZER = authz(ProxyType="api-gateway")


def taker(entries: list[Json], path: str = "/", host: str = "a.test", **headers: str) -> Any:
    """Returns Envoy's route for a request. A double underscore in the name of a header is a dash."""
    [hosts] = virtual_hosts(Assembly(), "80", *bind(*entries))
    named = {name.replace("__", "-"): value for name, value in headers.items()}
    return select_route(hosts, request(path, host=host) | named)


def outcome(entries: list[Json], path: str = "/", host: str = "a.test", **headers: str) -> Any:
    """Returns the name of the route that forwards the request, or the gateway's own status."""
    found = taker(entries, path, host, **headers)
    return found.direct_response.status or found.name


@pytest.mark.parametrize("kind", ["exact", "prefix", "suffix", "regex", "present"])
def test_envoy_and_the_diagnosis_invert_a_condition_alike(kind: str) -> None:
    own = unless("h", "1" * (kind != "present"), rule("/", "b"), kind)
    entries = [route("own", own), route("other", rule("/"))]
    table = with_lookalikes(route_table(bind(*entries)[0]))
    for headers, is_met in (({}, False), ({"h": "1"}, True), ({"h": "2"}, kind == "present")):
        found = find_candidate(table, EdgeRequest("a.test", headers=headers))
        assert found
        assert (
            outcome(entries, **headers) == found.route.entry.name == ("other" if is_met else "own")
        )


def test_all_inverted_conditions_for_a_header_apply() -> None:
    own = unless("h", "12", unless("h", "11", with_value("Headers", "h", "1", rule("/"), "prefix")))
    entries = [route("own", own), route("other", rule("/"))]
    assert [value for value in ("11", "12", "13", "2") if outcome(entries, h=value) == "own"] == [
        "13"
    ]


@pytest.mark.parametrize(("protected", "opened"), [(JWT, {}), ({}, OFF)])
def test_an_exception_from_a_protected_rule_covers_only_its_own_spelling(
    protected: Json, opened: Json
) -> None:
    own = unless("host", "lan.test", unless("x-demo", "1", rule("/admin", **protected)))
    entries = [route("own", own), route("open", rule("/", **opened))]
    assert outcome(entries, "/admin") == "own"
    assert outcome(entries, "/ADMIN") == 404
    assert outcome(entries, "/admin", x_demo="1") == outcome(entries, "/admin", "LAN.test") == "own"
    assert outcome(entries, "/ADMIN", "LAN.test") == 404
    assert (
        outcome(entries, "/admin", x__demo="1") == outcome(entries, "/admin", "lan.test") == "open"
    )


@pytest.mark.parametrize(("protected", "opened"), [(JWT, {}), ({}, OFF)])
@pytest.mark.parametrize(
    ("condition", "written", "alias"),
    [
        (("x-role", "admin"), {"x__role": "admin"}, {"x_role": "admin"}),
        (("host", "staff.test"), {"host": "staff.test"}, {"host": "STAFF.test:80"}),
        ((":path", "/admin"), {"path": "/admin"}, {"path": "/%41dmin/"}),
        ((":method", "GET"), {":method": "GET"}, {":method": "HEAD"}),
    ],
)
def test_an_exception_from_an_open_rule_covers_all_spellings(
    protected: Json, opened: Json, condition: tuple[str, str], written: Json, alias: Json
) -> None:
    own = route("own", rule("/", **protected))
    entries = [route("open", unless(*condition, rule("/", **opened))), own]
    assert outcome(entries, **written) == "own"
    assert outcome(entries, **alias) == 404
    assert outcome(entries, "/x", x_role="guest", **{":method": "POST"}) == "open"


@pytest.mark.parametrize(("default", "own"), list(product(({}, ON, OFF), repeat=2)))
def test_a_rule_overrides_the_gateway_and_never_passes_without_its_authorizer(
    default: Json, own: Json
) -> None:
    by_filter = taker([gateway({}) | default, route("r", rule("/", **own))]).typed_per_filter_config
    is_denied = PLACEHOLDER_FILTER in by_filter
    if is_denied:
        rbac = RBACPerRoute.FromString(by_filter[PLACEHOLDER_FILTER].value).rbac
        assert rbac.HasField("rules")
        assert rbac.rules.action == rbac.rules.ALLOW
        assert not meets_rules(rbac.rules, request())
    is_skipped = ExtAuthzPerRoute.FromString(by_filter[AUTHORIZER_FILTER].value).disabled
    assert (is_denied, is_skipped) == ((own or default) == ON, (own or default) == OFF)


@pytest.mark.parametrize("extension", [AUTHORIZER, lua(ProxyType="api-gateway", required=True)])
def test_only_an_authorizer_replaces_the_placeholder(extension: Json) -> None:
    served = ServedListener(bind()[0][0].listener, ())
    port = GatewayPort("edge", ("0.0.0.0",), 80, (served,))
    [resource] = http_listeners(port, GatewayPolicyConfigEntry(), ())
    listener = Listener.FromString(resource.body)
    entry: Any = from_map(defaults("edge", extension))
    [planned] = select_extensions(entry.envoy_extensions, "api-gateway", ())
    assert not extend_chains(listener, planned, frozenset())
    for chain in listener.filter_chains:
        names = {row.name for row in settings(chain.filters[-1]).http_filters}
        expected = AUTHORIZER_FILTER if extension is AUTHORIZER else PLACEHOLDER_FILTER
        assert names & {AUTHORIZER_FILTER, PLACEHOLDER_FILTER} == {expected}


@pytest.mark.parametrize(("default", "asking", "skipping"), [({}, {}, OFF), (OFF, ON, {})])
def test_no_spelling_detour_or_invalid_route_leads_past_the_authorizer(
    default: Json, asking: Json, skipping: Json
) -> None:
    site = [gateway({}) | default, route("own", rule("/admin", **asking))]
    opened = route("open", rule("/", **skipping))
    assert [outcome([*site, opened], path) for path in ("/admin", "/ADMIN", "/x")] == [
        "own",
        404,
        "open",
    ]
    invalid = route("own", rule("/admin", URLRewrite={"Path": "?"}, **asking))
    assert outcome([*site, invalid, opened], "/admin") == 500
    detour = {"Kind": "service-resolver", "Name": "b", "Redirect": {"Service": "a"}}
    assert outcome([*site, route("b", rule("/", "b", **skipping)), detour]) == 500
    assert outcome([*site, opened, route("b", rule("/b", "b", **asking)), detour], "/b") == "b"


def test_the_diagnosis_names_a_missing_authorizer_and_a_path_without_it() -> None:
    def causes(*entries: Json) -> set[str]:
        state = inspected(gateway({}) | OFF, route("own", rule("/admin", **ON)), *entries)
        url = UrlRequest(scheme="http", host="a.test", port=80, path="/admin")
        [step] = (row for row in trace_request(state, "edge", url).steps if row.hop == "authorizer")
        faults = all_faults(state)
        assert step.fault is None or step.fault in faults
        return {fault.cause for fault in faults}

    present = defaults("edge", AUTHORIZER)
    assert causes() == causes(defaults("edge", authz())) == {"edge-authorizer-missing"}
    assert causes(present, route("part", rule("/admin/x"))) == {"edge-path-open"}
    assert not causes(present, route("part", rule("/admin/x", **OFF)))


def is_forwarded(hosts: Any, headers: Mapping[str, str]) -> bool:
    """Returns True if a visitor without a token reaches a service, while the gateway has no authorizer."""
    found = select_route(hosts, headers)
    if not found or not found.route.cluster or JWT_FILTER in found.typed_per_filter_config:
        return False
    if PLACEHOLDER_FILTER not in found.typed_per_filter_config:
        return True
    rules = RBACPerRoute.FromString(
        found.typed_per_filter_config[PLACEHOLDER_FILTER].value
    ).rbac.rules
    return meets_rules(rules, headers) == (rules.action == rules.ALLOW)


@pytest.fixture(scope="module")
def aliases() -> list[str]:
    """Spellings of /a/b. Envoy itself refuses those with `#`."""
    return [
        path for path in spellings_of("/a/b", 20) if "#" not in path and "/a/b" in readings(path)
    ]


BREAKAGES: dict[str, Json] = {"none": {}, "invalid route": {"URLRewrite": {"Path": "?"}}}


@pytest.mark.parametrize("breakage", BREAKAGES)
@pytest.mark.parametrize("kind", ["prefix", "exact"])
@pytest.mark.parametrize(
    ("default", "protected", "wider"),
    [({}, ON, {}), ({}, ON, OFF), (OFF, ON, {}), (ON, {}, OFF), ({}, JWT, {}), ({}, ON | JWT, {})],
)
def test_a_broken_protection_covers_all_spellings_and_no_other_path(
    default: Json, protected: Json, wider: Json, kind: str, breakage: str, aliases: list[str]
) -> None:
    own = route("own", rule("/a/b", match=kind, **protected, **BREAKAGES[breakage]))
    opened = route("open", rule("/", **wider), rule("/public", **wider))
    [hosts] = virtual_hosts(Assembly(), "80", *bind(gateway({}) | default, own, opened))
    assert not [path for path in aliases if is_forwarded(hosts, request(path))]
    for path in ORDINARY:
        assert is_forwarded(hosts, request(path))


@pytest.mark.parametrize(
    ("protected", "requests"),
    [
        (with_method("GET", rule("/x", **ON)), [request("/X", "HEAD"), request("/x", "HEAD")]),
        (
            with_value("Query", "job", "purge", rule("/x", **ON)),
            [request(f"/x?{query}") for query in query_spellings_of("job", "purge")],
        ),
        (with_value("Query", "job", "p.*", rule("/x", **ON), "regex"), [request("/X?job=p")]),
        (with_value("Headers", "x-job", "1", rule("/x", **ON)), [request("/x") | {"x_job": "1"}]),
        (rule("/x/[0-9]+", match="regex", **ON), [request("/x/1"), request("/x//1")]),
        (rule("/x/1", **ON), [request("/x/1"), request("/x/1/a.png"), request("/x/1/open")]),
    ],
)
def test_a_rule_that_says_nothing_never_takes_a_request_from_a_missing_authorizer(
    protected: Json, requests: list[Json]
) -> None:
    others = rule("/"), rule("/x/1/open"), rule(".*png", match="regex"), rule("/x/1", match="exact")
    entries = route("a", *others), route("own", protected)
    [hosts] = virtual_hosts(Assembly(), "80", *bind(*entries))
    assert not [alias for alias in requests if is_forwarded(hosts, alias)]
    assert is_forwarded(hosts, request("/x", "POST"))
    state = inspected(*entries)
    for alias in (*requests, request("/x", "POST")):
        path, _, query = alias[":path"].partition("?")
        routed = EdgeRequest("a.test", path, alias[":method"], alias, query_string=query)
        found = find_candidate(with_lookalikes(route_table(state.listeners("edge"))), routed)
        assert found
        assert found.demands_authorizer(routed) == (alias in requests)


def test_only_a_missing_authorizer_closes_spellings_and_detours_of_a_rule_that_says_nothing() -> (
    None
):
    detour = {"Kind": "service-resolver", "Name": "b", "Redirect": {"Service": "a"}}
    rules = rule("/admin", **ON), rule("/"), rule("/b", "b"), rule("/admin/c", "c")
    entries = [route("r", *rules, rule("/admin/open", **OFF)), detour]
    [hosts] = virtual_hosts(Assembly(), "80", *bind(*entries))
    is_open = {"/ADMIN": False, "/b": False, "/x": True, "/admin/c": True, "/admin/open": True}
    for path, expected in is_open.items():
        assert select_route(hosts, request(path)).route.cluster
        assert is_forwarded(hosts, request(path)) == expected
        url = UrlRequest(scheme="http", host="a.test", port=80, path=path)
        for authorizers in ([], [defaults("edge", AUTHORIZER)]):
            trace = trace_request(inspected(*entries, *authorizers), "edge", url)
            steps = *trace.steps, *(share.step for share in trace.backends)
            faults = {step.fault.cause for step in steps if step.fault}
            assert faults == (set() if expected or authorizers else {"edge-authorizer-missing"})
