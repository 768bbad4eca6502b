"""Which routes a listener serves, and what the leader stores about that (docs/design/calls.md)."""

from typing import Any
from unittest import mock

import pytest

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayListener
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.edge import status_planner
from proconsul.domain.mesh.edge.binding import Referents, check_route, shared_hostnames
from tests.support.edge_entries import (
    NEEDS_JWT,
    EdgeState,
    Json,
    gateway,
    http_route,
    listener,
    protocol,
    reasons,
    rule,
    tcp_route,
)

BAD_PATTERN = [{"Path": {"Match": "regex", "Value": "("}}]


def _settled(*entries: Json) -> EdgeState:
    state = EdgeState(protocol("web"), *entries)
    state.settle()
    return state


def _bound(state: EdgeState) -> dict[str, list[str]]:
    listeners = state.find(c.BOUND_API_GATEWAY, "edge").listeners
    return {each.name: [route.name for route in each.routes or ()] for each in listeners}


@pytest.mark.parametrize(
    ("accepted", "routed", "shared"),
    [
        ("", [], ("*",)),
        ("*.a.test", [], ("*.a.test",)),
        ("*.a.test", ["a.test", "xa.test", "X.y.a.test"], ("x.y.a.test",)),
        ("x.a.test", ["*.a.test", "y.a.test"], ("x.a.test",)),
        ("*.a.test", ["*.test", "*.b.a.test"], ("*.a.test", "*.b.a.test")),
        ("a.test", ["*.a.test"], ()),
    ],
)
def test_hostnames_intersect(accepted: str, routed: list[str], shared: tuple[str, ...]) -> None:
    route = c.HTTPRouteConfigEntry(hostnames=routed)
    assert shared_hostnames(APIGatewayListener(hostname=accepted, protocol="http"), route) == shared


@pytest.mark.parametrize(
    ("stored", "served"), [([0], [1]), ([5], [5]), ([2, 0], [2, 0]), ([0, 0], [0, 0])]
)
def test_a_backend_that_consul_stored_with_weight_0_is_served_only_if_it_is_alone(
    stored: list[int], served: list[int]
) -> None:
    services = [{"Name": "web", "Weight": weight} for weight in stored]
    route: Any = from_map(http_route("r", rule() | {"Services": services}))
    checked: Any = check_route(route, Referents({"web": "http"})).entry
    assert [service.weight for service in checked.rules[0].services] == served

    state = _settled(gateway())
    state.commit(c.UPSERT, route)
    state.settle()
    assert state.find(c.HTTP_ROUTE, "r").rules == route.rules


@pytest.mark.parametrize(
    ("route", "expected"),
    [
        (http_route("r", rule("rpc")), ["Accepted", "Bound"]),
        (http_route("r", rule("web", "db")), ["InvalidDiscoveryChain", "Bound"]),
        (http_route("r", rule("db")), ["InvalidDiscoveryChain", "FailedToBind"]),
        (http_route("r", rule()), ["NoUpstreamServicesTargeted", "FailedToBind"]),
        (http_route("r", Parents=[{"Name": "other"}]), ["Accepted", "GatewayNotFound"]),
        (tcp_route("r", "db"), ["Accepted", "FailedToBind"]),
        (
            http_route("r", rule("web", Matches=BAD_PATTERN)),
            ["InvalidDiscoveryChain", "FailedToBind"],
        ),
    ],
)
def test_a_route_has_its_own_status_and_leaves_others_alone(
    route: Json, expected: list[str]
) -> None:
    state = _settled(protocol("rpc", "grpc"), gateway(), http_route("good"), route)
    assert reasons(state.find(route["Kind"], "r")) == expected
    assert _bound(state) == {"a": ["good", "r"] if "Bound" in expected else ["good"]}


def test_consuls_agents_get_no_routes_for_a_listener_without_its_certificate() -> None:
    state = _settled(gateway(listener("plain", 80), listener("tls", 443, "lost")), http_route("r"))
    assert _bound(state) == {"plain": ["r"], "tls": []}
    assert {"Accepted", "InvalidCertificateRef"} <= set(reasons(state.find(c.API_GATEWAY, "edge")))
    state.write({"Kind": "inline-certificate", "Name": "lost"})
    state.settle()
    assert _bound(state) == {"plain": ["r"], "tls": ["r"]}


def test_consuls_agents_get_no_routes_for_a_listener_that_needs_jwts() -> None:
    admin = rule("web", prefix="/admin", Filters=NEEDS_JWT)
    state = _settled(
        gateway(listener("a", 1), listener("b", 2, Default=NEEDS_JWT), listener("c", 3)),
        http_route("open"),
        http_route("admin", admin, Parents=[{"Name": "edge", "SectionName": "c"}]),
    )
    assert _bound(state) == {"a": ["open"], "b": [], "c": []}
    assert reasons(state.find(c.HTTP_ROUTE, "admin")) == ["Accepted", "JWTProvidersNotFound"]


def test_consuls_agents_get_no_routes_for_a_listener_whose_restriction_they_would_ignore() -> None:
    not_staff = {"Headers": [{"Match": "present", "Name": "x-staff", "Invert": True}]}
    inverted = http_route(
        "inverted",
        rule("web") | {"Matches": [not_staff]},
        Parents=[{"Name": "edge", "SectionName": "b"}],
    )
    edge = gateway(listener("a", 1), listener("b", 2))
    assert _bound(_settled(edge, http_route("open"), inverted)) == {"a": ["open"], "b": []}
    authorized = edge | {"ExtAuthz": {"Enabled": True}}
    assert _bound(_settled(authorized, http_route("open"))) == {"a": [], "b": []}


def test_a_conflict_ends_with_the_second_tcp_route() -> None:
    second = tcp_route("second", "cache")
    state = _settled(gateway(listener("a", 1, Protocol="tcp")), tcp_route("first", "db"), second)
    assert "RouteConflict" in reasons(state.find(c.API_GATEWAY, "edge"))
    state.write(second, c.DELETE)
    state.settle()
    assert "NoConflict" in reasons(state.find(c.API_GATEWAY, "edge"))


def test_only_a_condition_that_changes_gets_a_new_time() -> None:
    state = _settled(gateway(), http_route("r"))
    accepted, bound = state.find(c.HTTP_ROUTE, "r").status.conditions
    state.write(gateway(), c.DELETE)
    assert state.settle() == ["http-route/r", "bound-api-gateway/edge"]
    assert state.find(c.BOUND_API_GATEWAY, "edge") is None
    still_accepted, unbound = state.find(c.HTTP_ROUTE, "r").status.conditions
    assert still_accepted == accepted
    assert unbound.raw_last_transition_time != bound.raw_last_transition_time


def test_a_change_evaluates_only_the_routes_that_it_concerns() -> None:
    state = _settled(gateway(), *(http_route(f"r{number}") for number in range(10)))
    with mock.patch.object(status_planner, "check_route", wraps=check_route) as checks:
        state.write(protocol("unrelated"))
        state.write(http_route("r1", rule("web", prefix="/new")))
        assert state.settle() == []
        state.write(http_route("added"))
        assert state.settle() == ["http-route/added", "bound-api-gateway/edge"]
    assert {call.args[0].name for call in checks.call_args_list} == {"r1", "added"}
