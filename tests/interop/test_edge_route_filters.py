"""Weights, headers, retries, timeouts, CORS and rate limits of `http-route`s, in a real Envoy."""

from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.edge_router import EdgeRouter, edge_router
from tests.support.edge_routes import Json, route, rule

pytestmark = [pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture
async def edge(tmp_path: Path) -> AsyncIterator[EdgeRouter]:
    async with edge_router(tmp_path) as router:
        yield router


def policy(name: str, **fields: Any) -> Json:
    return {"Kind": "route-policy", "Name": name, **fields}


def splitter(name: str, *services: str) -> Json:
    splits = [{"Service": service, "Weight": 50} for service in services]
    return {"Kind": "service-splitter", "Name": name, "Splits": splits}


def router(name: str, http: Json, **destination: Any) -> Json:
    routes = [{"Match": {"HTTP": http}, "Destination": destination}]
    return {"Kind": "service-router", "Name": name, "Routes": routes}


async def test_each_backend_gets_its_share_through_its_own_rewrite_and_chain(
    edge: EdgeRouter,
) -> None:
    services = [
        {"Name": "d", "Weight": 0},
        {"Name": "a", "Weight": 4, "Filters": {"URLRewrite": {"Path": "/new"}}},
        {"Name": "invalid", "Weight": 1},
        {"Name": "a", "Weight": 3},
    ]
    await edge.configure(
        route("r", rule("/old") | {"Services": services}),
        router("a", {"PathPrefix": "/new/x"}, Service="b"),
        splitter("b", "b", "c"),
        splitter("c", "c", "d"),
    )
    calls = [await edge.call("/old/x") for _ in range(800)]
    expected = {"b/new/x": 200, "c/new/x": 100, "d/new/x": 100, "500": 100, "a/old/x": 300}
    counts = Counter(call.service + call.target or str(call.status) for call in calls)
    assert counts == pytest.approx(expected, abs=70)  # at least five standard deviations


async def test_headers_are_changed_by_the_rule_the_backend_and_the_router_in_turn(
    edge: EdgeRouter,
) -> None:
    backend = {
        "Name": "a",
        "Filters": {
            "Headers": [{"Set": {"set": "backend"}, "Add": {"add": "backend"}, "Remove": ["Gone"]}]
        },
        "ResponseFilters": {"Headers": [{"Set": {"x-by": "backend"}}]},
    }
    changing = rule("/", Headers=[{"Add": dict.fromkeys(["set", "add", "gone"], "rule")}]) | {
        "Services": [backend],
        "ResponseFilters": {"Headers": [{"Set": {"x-by": "rule"}, "Remove": ["x-internal"]}]},
    }
    await edge.configure(
        route("r", changing),
        router("a", {"PathPrefix": "/"}, RequestHeaders={"Add": {"add": "router"}}),
    )
    call = await edge.call("/", dict.fromkeys(["set", "add", "gone"], "client"))
    assert call.headers["set"] == "backend"
    assert call.headers["add"] == "client,rule,backend,router"
    assert "gone" not in call.headers
    assert call.response_headers["x-by"] == "backend"
    assert "x-internal" not in call.response_headers


async def test_a_routers_expression_sees_only_the_rewritten_path_of_a_published_request(
    edge: EdgeRouter,
) -> None:
    assert not await edge.configure(
        route("r", rule("/img/.*", match="regex"), rule("/old", URLRewrite={"Path": "/new"})),
        router("a", {"PathRegex": r".*w/.*\.png"}, Service="b"),
    )
    expected = {
        "/old/x.png?q": "b/new/x.png?q",
        "/old/x?.png": "a/new/x?.png",
        "/img/w/x.png?q": "b/img/w/x.png?q",
        "/img/w/x?.png": "a/img/w/x?.png",
        "/img/x.png": "a/img/x.png",
        "/new/x.png": "404",
        "/img/../w/x.png": "404",
    }
    calls = {target: await edge.call(target) for target in expected}
    seen = {target: row.service + row.target or str(row.status) for target, row in calls.items()}
    assert seen == expected


async def test_a_router_that_cannot_be_combined_fails_only_the_rule_concerned(
    edge: EdgeRouter,
) -> None:
    [problem] = await edge.configure(
        route(
            "r",
            rule("/"),
            rule("/strip", URLRewrite={"Path": "/"}),
            rule("/old", URLRewrite={"Path": "/new"}),
        ),
        router("a", {"PathRegex": r"(?s:.*)\.png"}, Service="b"),
    )
    assert "begin that with the new prefix" in problem
    assert (await edge.call("/old/x")).status == 500
    assert (await edge.call("/x.png")).service == "b"
    assert (await edge.call("/strip/x.png")).service == "b"
    assert (await edge.call("/strip/x?.png")).service == "a"


async def test_a_delivered_request_is_repeated_only_if_the_route_says_so(edge: EdgeRouter) -> None:
    await edge.configure(
        route(
            "r",
            rule("/default"),
            rule("/code", RetryFilter={"NumRetries": 2, "RetryOnStatusCodes": [503]}),
            rule("/5xx", RetryFilter={"RetryOn": ["5xx"]}),
        )
    )
    for path in ("/default", "/code", "/5xx"):
        assert (await edge.call(path, {"status": "503"})).status == 503
    assert Counter(edge.received) == {"/default": 1, "/code": 3, "/5xx": 2}


async def test_the_timeouts_of_a_route_replace_those_of_the_resolver(edge: EdgeRouter) -> None:
    await edge.configure(
        route(
            "r",
            rule("/request", TimeoutFilter={"RequestTimeout": "100ms"}),
            rule("/idle", TimeoutFilter={"IdleTimeout": "100ms"}),
            rule("/resolver", "b"),
            rule("/longer", "b", TimeoutFilter={"RequestTimeout": "1m"}),
        ),
        {"Kind": "service-resolver", "Name": "b", "RequestTimeout": "100ms"},
    )
    for path, status in {"/request": 504, "/idle": 504, "/resolver": 504, "/longer": 200}.items():
        assert (await edge.call(path, {"delay-head": "2"})).status == status, path


async def test_cors_allows_only_the_listed_origins(edge: EdgeRouter) -> None:
    cors = {
        "AllowOrigins": ["https://*.a.test", "http://b.test:81"],
        "AllowMethods": ["PUT"],
        "AllowHeaders": ["*"],
        "ExposeHeaders": ["x-internal"],
        "AllowCredentials": True,
        "MaxAge": "1m",
    }
    await edge.configure(
        route("r", rule("/") | {"Matches": [{"Method": "PUT"}]}), policy("r", CORS=cors)
    )
    asked = {"access-control-request-method": "PUT", "access-control-request-headers": "x-y"}
    preflight = await edge.call("/", {"origin": "https://x.a.test", **asked}, "OPTIONS")
    assert preflight.response_headers.items() >= {
        ("access-control-allow-origin", "https://x.a.test"),
        ("access-control-allow-methods", "PUT"),
        ("access-control-allow-headers", "x-y"),
        ("access-control-allow-credentials", "true"),
        ("access-control-max-age", "60"),
    }
    assert not edge.received
    allowed = await edge.call("/", {"origin": "http://b.test:81"}, "PUT")
    assert allowed.response_headers["access-control-expose-headers"] == "x-internal"
    assert allowed.response_headers["vary"] == "Origin"
    for origin in ("https://xa.test", "https://x.a.test.evil", "http://x.a.test", "null"):
        for method in ("OPTIONS", "PUT"):
            call = await edge.call("/", {"origin": origin, **asked}, method)
            assert "access-control-allow-origin" not in call.response_headers


async def test_a_rate_limit_spans_the_rules_of_a_route_and_survives_changes_of_routes(
    edge: EdgeRouter,
) -> None:
    entries = (
        route("100% limited", rule("/x"), rule("/y", "b")),
        policy(
            "100% limited", RateLimit={"Requests": 5, "RequestsPerClient": 3, "Interval": "24h"}
        ),
    )
    await edge.configure(*entries)
    paths = ("/x", "/x/1", "/y", "/y/1", "/x", "/x")
    first = [(await edge.call(path)).status for path in paths]
    assert first == [200, 200, 200, 429, 429, 429]
    assert (await edge.call("/x", {"x-forwarded-for": "192.0.2.1"})).status == 429

    await edge.configure(*entries, route("free", rule("/")))
    second = [(await edge.call(path, client="127.0.0.2")).status for path in paths]
    assert second == [200, 200, 429, 429, 429, 429]
    assert (await edge.call("/free")).status == 200
