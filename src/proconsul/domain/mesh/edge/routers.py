"""Finds the matches of an `http-route` that Envoy cannot combine with a backend's `service-router`.

Statuses, diagnoses and the check of writes use this, because servers do not translate routes. No reason
quotes a value.
"""

from collections.abc import Iterator, Mapping
from itertools import product
from typing import NamedTuple, Self

from proconsul.domain.golang.regexp import RegexpError, check_for_envoy
from proconsul.domain.mesh.config_entries.http_route import (
    HTTPMatch,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    HTTPService,
)
from proconsul.domain.mesh.config_entries.kinds import ServiceRouterConfigEntry
from proconsul.domain.mesh.edge.expressions import with_any_query
from proconsul.domain.mesh.edge.paths import PathSet, before_rewrite, normalize_path, path_sets

TWO_EXPRESSIONS = (
    "the route has a regex, so simplify its router's PathRegex, or match a prefix in the route"
)
VARIABLE_HEADER = "its service-router compares a header, so set that without variables"
EXPRESSION_CHARS_MAX = 2048
"""Bounds the work that the owner of a router can cause the leader. Proxies report any further conflict."""


class RouterConditions(NamedTuple):
    """The expressions for paths in a router, and the lower-case names of the headers that it compares."""

    expressions: list[PathSet]
    headers: set[str]

    @classmethod
    def of(cls, router: ServiceRouterConfigEntry, chars_max: int = EXPRESSION_CHARS_MAX) -> Self:
        conditions = cls([], set())
        chars = 0
        for route in router.routes or ():
            if route.match and (wanted := route.match.http):
                conditions.headers.update(
                    row.name.lower() for row in wanted.header or () if not row.present
                )
                chars += len(wanted.path_regex)
                if wanted.path_regex and chars <= chars_max:
                    flag = "(?i)" if wanted.case_insensitive else ""
                    conditions.expressions.append(PathSet("regex", flag + wanted.path_regex))
        return conditions


class RouterConflict(NamedTuple):
    """Requests of this match and backend get status 500, unless an earlier route of the router takes them."""

    rule_index: int
    match_index: int
    backend: str
    reason: str

    def describe(self) -> str:
        """Returns a predicate whose subject is the route."""
        return f"responds with 500 for {self.backend} in rule {self.rule_index + 1}: {self.reason}"


def find_conflicts(
    route: HTTPRouteConfigEntry, routers: Mapping[str, RouterConditions]
) -> Iterator[RouterConflict]:
    """Yields the conflicts of a route. `routers` is keyed by the names of backends."""
    for rule_index, rule in enumerate(route.rules or ()):
        routed = [row for row in rule.services or () if row.weight and row.name in routers]
        for backend, (index, match) in product(routed, enumerate(rule.matches or [HTTPMatch()])):
            if reason := _conflict(rule, match, backend, routers[backend.name]):
                yield RouterConflict(rule_index, index, backend.name, reason)


def has_variable(value: str) -> bool:
    """Returns True if Envoy computes this value of a header for each request."""
    return "%" in value.replace("%%", "")


def _conflict(
    rule: HTTPRouteRule, match: HTTPMatch, backend: HTTPService, router: RouterConditions
) -> str | None:
    values: dict[str, str] = {}
    for changes in (*(rule.filters.headers or ()), *(backend.filters.headers or ())):
        for step in (dict.fromkeys(changes.remove or (), ""), changes.add, changes.set):
            values |= {name.lower(): value for name, value in (step or {}).items()}
    if any(name in router.headers and has_variable(value) for name, value in values.items()):
        return VARIABLE_HEADER
    rewrite = backend.filters.url_rewrite or rule.filters.url_rewrite
    *_, outer = path_sets(normalize_path(match.path), rewrite.path if rewrite else "")
    for inner in router.expressions:
        if (reason := _path_conflict(inner, outer)) and _is_usable(inner.value):
            return reason
    return None


def _path_conflict(inner: PathSet, outer: PathSet) -> str | None:
    if outer.kind == "regex" and not outer.rewrite:
        return None if with_any_query(inner.value) else TWO_EXPRESSIONS
    try:
        if outer.kind == "prefix":
            before_rewrite(inner, outer)
    except ValueError as error:
        return str(error)
    return None


def _is_usable(expression: str) -> bool:
    """Returns False if gateways leave out the router's route, because Envoy might reject it."""
    try:
        check_for_envoy(expression)
    except RegexpError:
        return False
    return True
