"""Intentions, JWTs and rate limits read a request alike. `test_edge_spellings.py` asks real servers."""

import posixpath
import re
from collections.abc import Callable
from itertools import product
from typing import Any
from urllib.parse import unquote

import pytest

from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.intentions.entries import intentions_of
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.edge.routes import virtual_hosts
from proconsul.mesh.envoy.rbac import rules
from tests.support.access import envoy_access
from tests.support.edge_routes import Json, bind, route, rule, token_of, with_value
from tests.support.envoy_requests import has_headers, meets_rules, request, select_route
from tests.support.spellings import host_spellings_of, query_spellings_of, spellings_of

DECODING_STEPS: tuple[Callable[[str], str], ...] = (
    lambda path: unquote(path).lower(),
    lambda path: path.replace("\\", "/"),
    lambda path: re.sub(";[^/]*", "", path),
    lambda path: posixpath.normpath("/" + path.lstrip("/")),
    str.strip,
    # A parser of URLs drops tabs and line breaks, and then a host and a query.
    lambda path: re.sub(r"^//[^/?#]*|[?#].*", "", re.sub(r"[\t\r\n]", "", path)),
)
LIMIT = {"Kind": "route-policy", "Name": "own", "RateLimit": {"Requests": 1}}
ORDINARY = (
    "/a/c%2Fb",
    "/a//c",
    "/x/../y",
    "/x/a/b",
    "/a;v=1/c",
    "/public/x/../y",
    "/?to=/../a/b",
    "/x%0Ay",
    "/x/../y/a/b",
)


def readings(target: str) -> set[str]:
    """Returns what any sequence of decoding steps makes of a target."""
    found = new = {target.partition("?")[0]}
    while new := {step(path) for path in new for step in DECODING_STEPS} - found:
        found |= new
    return found


@pytest.fixture(scope="module", params=[20, pytest.param(3000, marks=pytest.mark.nightly)])
def aliases(request: pytest.FixtureRequest) -> list[str]:
    """Spellings of /a/b. Envoy itself refuses those with `#`."""
    spellings = (target for target in spellings_of("/a/b", request.param) if "#" not in target)
    found = [target for target in spellings if "/a/b" in readings(target)]
    assert len(found) > 100
    return found


def intention(*permissions: tuple[str, Json]) -> Any:
    listed = [{"Action": action, "HTTP": http} for action, http in permissions]
    sources = [{"Name": "web", "Permissions": listed}]
    entry: Any = from_map({"Kind": "service-intentions", "Name": "db", "Sources": sources})
    return rules(envoy_access(intentions_of(entry.normalize()), default_allows=False))


def denial(http: Json) -> Any:
    return intention(("deny", http), ("allow", {"PathPrefix": "/"}))


def allowed(rbac: Any, *targets: str) -> list[str]:
    return [target for target in targets if meets_rules(rbac, request(target))]


def gateway(*entries: Json) -> Any:
    [host] = virtual_hosts(Assembly(), "80", *bind(*entries))
    return host


def unprotected(host: Any, *targets: str) -> list[str]:
    """Returns the targets that the route `open` forwards without counting them for the route `own`."""
    found = []
    for target in targets:
        if (taker := select_route(host, request(target))) and taker.name == "open":
            buckets = (limit.actions[0].header_value_match for limit in taker.route.rate_limits)
            counted = [
                row.descriptor_value for row in buckets if has_headers(row.headers, request(target))
            ]
            found += [] if "own" in counted else [target]
    return found


@pytest.mark.parametrize("http", [{"PathExact": "/a/b"}, {"PathPrefix": "/A/%62/"}])
def test_a_denial_covers_all_spellings_of_its_path_and_no_other(
    aliases: list[str], http: Json
) -> None:
    assert allowed(denial(http), *aliases, *ORDINARY) == list(ORDINARY)


@pytest.mark.parametrize(("kind", "has_token"), list(product(("exact", "prefix"), (True, False))))
def test_a_jwt_or_a_limit_covers_all_spellings_of_its_path_and_no_other(
    aliases: list[str], kind: str, has_token: bool
) -> None:
    own = route("own", rule("/a/b", match=kind, JWT=token_of(*"p" * has_token)))
    others = route("open", rule("/"), rule("/a"), rule("/public"))
    host = gateway(own, others) if has_token else gateway(own, others, LIMIT)
    assert unprotected(host, *aliases, *ORDINARY) == list(ORDINARY)


@pytest.mark.parametrize("has_token", [True, False])
def test_a_jwt_or_a_limit_covers_all_spellings_of_its_query(has_token: bool) -> None:
    own = route(
        "own", with_value("Query", "do", "drop", rule("/a", JWT=token_of(*"p" * has_token)))
    )
    host = gateway(own, route("open", rule("/")), *[LIMIT] * (not has_token))
    ordinary = ["/a?do=drops", "/a?undo=drop", "/a?do=x&do=%79", "/b?do=%64rop"]
    aliases = (f"/a?{query}" for query in query_spellings_of("do", "drop"))
    assert unprotected(host, *aliases, *ordinary) == ordinary


def test_neither_a_second_value_nor_an_underscore_leads_past_a_jwt() -> None:
    protected = rule("/", JWT=token_of("p"))
    targets = ("/?do=show&do=drop", "/?do=%64rop", "/?do=show&to=%2F")
    for own, opened in (
        (with_value("Query", "do", "d.*", protected, "regex"), rule("/")),
        (protected, with_value("Query", "do", "show", rule("/"))),
    ):
        assert unprotected(gateway(route("own", own), route("open", opened)), *targets) == [
            targets[-1]
        ]
    host = gateway(route("r", with_value("Headers", "x-role", "admin", protected), rule("/")))
    for role, status in (("admin", 404), ("guest", 0)):
        assert select_route(host, request() | {"x_role": role}).direct_response.status == status


@pytest.mark.parametrize(
    ("rewrite", "limited", "free"),
    [
        ("", "/v1/LOGIN", ["/v1/x"]),
        ("/v1/", "/login", ["/x"]),
        ("/v1/log", "/in", []),
        ("/v1/%6c", "/ogin", []),
    ],
)
def test_a_limit_counts_the_requests_that_another_backend_leads_to_its_service(
    rewrite: str, limited: str, free: list[str]
) -> None:
    to_a = {
        "Match": {"HTTP": {"PathPrefix": "/"}},
        "Destination": {"Service": "a", "PrefixRewrite": rewrite},
    }
    entries = (
        LIMIT,
        route("own", rule("/v1/login"), Hostnames=["billing.test"]),
        route("open", rule("/", "b"), Hostnames=["blog.test"]),
        {"Kind": "service-router", "Name": "b", "Routes": [to_a]},
    )
    *_, blog = virtual_hosts(Assembly(), "80", *bind(*entries))
    assert unprotected(blog, limited, *free) == free


def test_an_allowance_is_never_widened(aliases: list[str]) -> None:
    inside = ["/public/x", "/public/x/../y", "/public/./a%2Fb", "/public/a..b?to=/../.."]
    targets = (*aliases, "/PUBLIC/x", "//public/x", "/publicx/../y", *inside)
    assert allowed(intention(("allow", {"PathPrefix": "/public"})), *targets) == inside
    assert unprotected(gateway(route("open", rule("/public"))), *targets) == inside


def test_no_request_leaves_the_prefix_of_a_rewrite_or_of_a_router() -> None:
    rewriting = gateway(route("open", rule("/", URLRewrite={"Path": "/public"})))
    assert unprotected(rewriting, "/../admin", "/x/../y") == ["/x/../y"]
    to_b = {"Match": {"HTTP": {"PathPrefix": "/files"}}, "Destination": {"Service": "b"}}
    host = gateway(
        route("open", rule("/")), {"Kind": "service-router", "Name": "a", "Routes": [to_b]}
    )
    for target, service in (("/files/x", "b."), ("/files/../x", "a.")):
        assert select_route(host, request(target)).route.cluster.startswith(service)


def test_a_regular_expression_keeps_its_meaning_and_refuses_only_ambiguity_near_it() -> None:
    passing = ["/ADMIN/1", "/admin/x", "/repos/a%2Fb"]
    targets = ("/admin/1", "/x/../admin/1", "//admin/1", "/admin\\1", *passing)
    assert allowed(denial({"PathRegex": "/admin/[0-9]+"}), *targets) == passing
    own = route("own", rule("/admin/[0-9]+", match="regex"))
    assert unprotected(gateway(own, LIMIT, route("open", rule("/"))), *targets) == passing
    assert allowed(denial({"PathRegex": "/x|/admin/1"}), "//admin/1") == []
    assert allowed(intention(("allow", {"PathRegex": "/a/.*"})), "/a/../b", "/a/b") == ["/a/b"]
    pages = route("open", rule("/[^/]*", match="regex"))
    host = gateway(pages, route("own", rule("/admin", JWT=token_of("p"))))
    assert unprotected(host, "/admin%2Fusers", "/page") == ["/page"]


@pytest.mark.parametrize(
    ("prefix", "denied", "other"),
    [
        ("/über", "/%C3%9Cber", "/uber"),
        ("/k", "/%E2%84%AA", "/x"),
        ("//", "//x", "/x"),
        ("/a" * 300, "/A" * 300, "/a//a"),
    ],
    ids=["non-ascii", "kelvin", "slashes", "long"],
)
def test_an_unusual_denial_covers_only_its_own_paths(prefix: str, denied: str, other: str) -> None:
    assert allowed(denial({"PathPrefix": prefix}), denied, other) == [other]


@pytest.mark.parametrize("pattern", [{"Exact": "staff.test"}, {"Suffix": "ff.test"}])
def test_a_host_is_restricted_in_all_spellings_and_allowed_in_one(pattern: Json) -> None:
    def hosts(rbac: Any) -> list[str]:
        tried = [*host_spellings_of("staff.test"), "shop.test:80"]
        return [host for host in tried if meets_rules(rbac, request(host=host))]

    is_staff = {"Header": [{"Name": "Host", **pattern}]}
    is_other = {"Header": [{"Name": ":authority", "Invert": True, **pattern}]}
    assert hosts(denial(is_staff)) == hosts(intention(("allow", is_other))) == ["shop.test:80"]
    for rbac in (denial(is_other), intention(("allow", is_staff))):
        assert hosts(rbac) == ["staff.test"]


def test_methods_and_names_of_headers_are_restricted_in_all_spellings_and_allowed_in_one() -> None:
    http = {"Methods": ["GET"], "Header": [{"Name": "x-debug", "Present": True}]}
    for method, name in product(("GET", "get", "HEAD", "PUT"), ("x-debug", "x_debug")):
        headers = request(method=method) | {name: "1"}
        assert meets_rules(denial(http), headers) == (method == "PUT")
        is_as_written = (method, name) == ("GET", "x-debug")
        assert meets_rules(intention(("allow", http)), headers) == is_as_written


def test_the_first_matching_permission_decides() -> None:
    for actions in product(("allow", "deny"), repeat=5):
        conditions = [{"Header": [{"Name": "n", "Prefix": "1" * size}]} for size in range(5, 0, -1)]
        rbac = intention(*zip(actions, conditions, strict=True))
        verdicts = [meets_rules(rbac, {"n": "1" * size}) for size in range(5, 0, -1)]
        assert verdicts == [action == "allow" for action in actions]
