"""Orders the HTTP routes of an API gateway, and finds the one that takes a request.

The order is that of the Kubernetes Gateway API (`HTTPRouteSpec.hostnames`, `HTTPRouteRule.matches`).
The specification leaves the rank of regular expressions open. Here they follow exact paths and
precede prefixes, because the prefix `/` would otherwise hide them all.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from dataclasses import dataclass, field
from typing import NamedTuple

from proconsul.domain.golang.regexp import RegexpError, check_for_envoy
from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayListener
from proconsul.domain.mesh.config_entries.headers import HEADER_NAME
from proconsul.domain.mesh.config_entries.http_route import (
    HTTPMatch,
    HTTPPathMatch,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    HTTPValueMatch,
)
from proconsul.domain.mesh.edge.binding import CheckedRoute, ListenerBinding
from proconsul.domain.mesh.edge.hostnames import listener_pattern, most_specific, patterns_for
from proconsul.domain.mesh.edge.paths import normalize_path, path_sets, traversals_of, value_matches
from proconsul.domain.mesh.spellings import fits

_PATH_RANKS = {"exact": 0, "regex": 1, "prefix": 2}


class SharedLimit(NamedTuple):
    """Requests that count towards the rate limit of another route. `match` compares only headers."""

    route: str
    match: HTTPMatch


@dataclass(frozen=True, slots=True)
class Candidate:
    """One match of one rule, on one listener."""

    listener: APIGatewayListener
    route: CheckedRoute
    rule_index: int
    rule: HTTPRouteRule
    match_index: int
    match: HTTPMatch
    """It always has a path, and a prefix has no trailing slash. Only inverted conditions repeat a name."""
    is_lookalike: bool = False
    """True if it only refuses other spellings of the rule's requests."""
    shared_limits: tuple[SharedLimit, ...] = ()
    demanded: tuple[HTTPMatch, ...] = ()
    """Its requests for which another rule demands an authorizer. These matches have no query."""

    @property
    def authorization(self) -> bool | None:
        """True if the rule or its gateway demands an authorizer, and False if the rule skips all."""
        return self.rule.authorization(self.route.default_authorization)

    @property
    def skips_authorizer(self) -> bool:
        """True if its requests are put to no authorizer, even if the gateway has one."""
        return self.authorization is False

    def demands_authorizer(self, request: EdgeRequest) -> bool:
        """Returns True if a request that it takes gets 403 while the gateway has no authorizer."""
        return bool(self.authorization) or any(_covers(match, request) for match in self.demanded)


@dataclass(frozen=True, slots=True)
class EdgeRequest:
    """The parts of a request that select its route."""

    host: str
    """Without a port."""
    path: str = "/"
    """As it was sent, and without the query."""
    method: str = "GET"
    headers: Mapping[str, str] = field(default_factory=dict)
    """By their names in lower case."""
    query: Mapping[str, str] = field(default_factory=dict)
    """The first value of each parameter, as it is written in the URL."""
    query_string: str = ""
    """All that follows the `?`. Only conditions for the header `:path` read it."""


type RouteTable = dict[str, list[Candidate]]
"""By a name, "*.suffix" or "*". A request uses only the most specific key, and its first match."""


def route_table(listeners: Iterable[ListenerBinding]) -> RouteTable:
    """Returns the table for the HTTP listeners of one port.

    A host belongs to the most specific listener alone. Within that listener, the routes of its most
    specific hostname come first, and those of wider hostnames follow.
    """
    by_hostname = {listener_pattern(binding.listener): binding for binding in listeners}
    table: RouteTable = {}
    for accepted, binding in by_hostname.items():
        declared = _by_declared_hostname(binding, accepted)
        for domain in sorted({accepted, *declared}):
            if most_specific(by_hostname, domain) == accepted:
                patterns = patterns_for(domain)
                table[domain] = [each for key in patterns for each in declared.get(key, ())]
    return table


def find_candidate(table: RouteTable, request: EdgeRequest) -> Candidate | None:
    """Returns the match that takes a request, or None if the response is 404.

    Raises `RegexpError` for an expression that is too large for us, though not for Envoy.
    """
    host = request.host.lower().removesuffix(".")
    candidates = table.get(most_specific(table, host), [])
    return next((each for each in candidates if _takes(each, request)), None)


def candidates_of(listener: APIGatewayListener, route: CheckedRoute) -> Iterator[Candidate]:
    """Yields the matches of a route in the order in which they are written."""
    if not isinstance(route.entry, HTTPRouteConfigEntry):
        return
    for rule_index, rule in enumerate(route.entry.rules or ()):
        for match_index, match in enumerate(rule.matches or [HTTPMatch()]):
            usable = _widen(match) if route.problem else match
            yield Candidate(listener, route, rule_index, rule, match_index, _normalize(usable))


def _by_declared_hostname(binding: ListenerBinding, accepted: str) -> RouteTable:
    """Returns the sorted matches for each hostname. A route without any has that of the listener."""
    declared: RouteTable = defaultdict(list)
    for attachment in binding.attachments:
        if isinstance(entry := attachment.route.entry, HTTPRouteConfigEntry):
            candidates = list(candidates_of(binding.listener, attachment.route))
            for hostname in set(map(str.lower, entry.hostnames or [accepted])):
                declared[hostname] += candidates
    return {hostname: sorted(candidates, key=_rank) for hostname, candidates in declared.items()}


def _rank(candidate: Candidate) -> tuple[int | str, ...]:
    """Returns the sort key. A route's age is its `CreateIndex`, which each datacenter assigns itself."""
    match = candidate.match
    return (
        _PATH_RANKS[match.path.match],
        -len(match.path.value),
        not match.method,
        -len(match.headers or ()),
        -len(match.query or ()),
        candidate.route.entry.create_index,
        candidate.route.entry.name,
        candidate.rule_index,
    )


def _normalize(match: HTTPMatch) -> HTTPMatch:
    path = normalize_path(match.path)
    headers = (replace(header, name=header.name.lower()) for header in match.headers or ())
    return HTTPMatch(
        _first_by_name(headers), match.method.upper(), path, _first_by_name(match.query or ())
    )


def _first_by_name(conditions: Iterable[HTTPValueMatch]) -> list[HTTPValueMatch]:
    """The specification ignores later conditions for a name. It has no inverted ones, which all apply."""
    first: dict[object, HTTPValueMatch] = {}
    for condition in conditions:
        first.setdefault(condition if condition.invert else condition.name, condition)
    return list(first.values())


def _widen(match: HTTPMatch) -> HTTPMatch:
    """Returns a match of an invalid route without the conditions that Envoy might reject.

    The route thus keeps at least its own requests, which must not reach a route without its JWT.
    """
    path = match.path if _can_compile(match.path) else HTTPPathMatch("regex", ".*")
    return HTTPMatch(_widen_values(match.headers), match.method, path, _widen_values(match.query))


def _widen_values(conditions: list[HTTPValueMatch] | None) -> list[HTTPValueMatch]:
    return [
        condition if _can_compile(condition) else HTTPValueMatch("present", condition.name)
        for condition in conditions or ()
        if HEADER_NAME.fullmatch(condition.name)
        and (_can_compile(condition) or not condition.invert)
    ]


def _can_compile(condition: HTTPPathMatch | HTTPValueMatch) -> bool:
    if condition.match == "regex":
        try:
            check_for_envoy(condition.value)
        except RegexpError:
            return False
    return condition.value.isprintable()


def _takes(candidate: Candidate, request: EdgeRequest) -> bool:
    match = candidate.match
    if candidate.is_lookalike:
        return _covers(match, request)
    if not _accepts(match, request):
        return False
    rewrite = candidate.rule.filters.url_rewrite
    patterns = map(traversals_of, path_sets(match.path, rewrite.path if rewrite else ""))
    return not any(pattern and fits(pattern, request.path) for pattern in patterns)


def _covers(match: HTTPMatch, request: EdgeRequest) -> bool:
    """Evaluates a match whose conditions for `:path` are patterns of `spellings`."""
    headers = match.headers or []
    paths = [
        row for row in headers if (row.name, row.match) == (":path", "regex") and not row.invert
    ]
    match = replace(match, headers=[row for row in headers if row not in paths])
    target = f"{request.path}?{request.query_string}"
    return _accepts(match, request) and all(fits(row.value, target) for row in paths)


def _accepts(match: HTTPMatch, request: EdgeRequest) -> bool:
    if match.path.match == "prefix":
        has_path = f"{request.path}/".startswith(f"{match.path.value}/")
    else:
        has_path = value_matches(match.path.match, match.path.value, request.path)
    headers = {
        "host": request.host,
        ":authority": request.host,
        ":method": request.method,
        ":path": f"{request.path}?{request.query_string}".removesuffix("?"),
        **request.headers,
    }
    return (
        has_path
        and match.method in ("", request.method)
        and all(
            _holds(condition, values.get(condition.name))
            for conditions, values in ((match.headers, headers), (match.query, request.query))
            for condition in conditions or ()
        )
    )


def _holds(condition: HTTPValueMatch, value: str | None) -> bool:
    if condition.invert and condition.match != "present":
        value = value or ""
    return value_matches(condition.match, condition.value, value) != bool(condition.invert)
