"""Finds the rules that take a part of a protected path, but lack its protection (docs/design/calls.md).

A gateway applies only the rule that takes a request, as Consul and the Gateway API do. `services publish`
copies the protection to narrower paths. For other routes, this module causes a warning.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Container, Iterator, Sequence
from typing import NamedTuple

from proconsul.domain.golang.regexp import RegexpError
from proconsul.domain.mesh.config_entries.http_route import HTTPPathMatch, HTTPRouteConfigEntry
from proconsul.domain.mesh.edge.binding import ListenerBinding, RouteEntry
from proconsul.domain.mesh.edge.paths import path_start, value_matches
from proconsul.domain.mesh.edge.precedence import Candidate, route_table
from proconsul.domain.mesh.edge.protection import token_of
from proconsul.domain.mesh.edge.published import services_of
from proconsul.domain.mesh.spellings import fold_path

JWT = "jwt-provider"
RATE_LIMIT = "rate-limit"
"""The keys in a route's metadata for the origin of these settings. A given value has no such key."""
TURNED_OFF = "none"
AUTHORIZER = "ExtAuthz"


class OpenPath(NamedTuple):
    """A route that lacks a `setting`, `JWT`, `RATE_LIMIT` or `AUTHORIZER`, of the route named `wider`."""

    route: RouteEntry
    wider: str
    setting: str

    @property
    def predicate(self) -> str:
        """Completes a sentence about the route. It names no path, since that may be a secret."""
        if self.setting == AUTHORIZER:
            return (
                f"serves a part of a path of {self.wider} without its authorizer. If you intend that,"
                " set ExtAuthz.Enabled = false in the rule's Filters"
            )
        subject = "JWT" if self.setting == JWT else "rate limit"
        return (
            f"serves a part of a path of {self.wider} without its {subject}. If you intend that, set"
            f' {self.setting} = "{TURNED_OFF}" in its Meta'
        )


def open_paths(listeners: Sequence[ListenerBinding], limited: Container[str]) -> Iterator[OpenPath]:
    """Yields the findings, possibly repeated. `limited` has the names of the routes with a rate limit."""
    for bound in listeners:
        for candidates in route_table([bound]).values():
            yield from _lacking(JWT, lambda row: bool(token_of(row)), candidates)
            yield from _lacking(RATE_LIMIT, lambda row: row.route.entry.name in limited, candidates)
            if any(row.authorization for row in candidates):
                yield from _lacking(AUTHORIZER, lambda row: not row.skips_authorizer, candidates)


class _LaterRules:
    """The rules of lower precedence, by the beginning of their paths."""

    def __init__(self) -> None:
        self._by_start: dict[str, list[Candidate]] = {}
        self._sorted_starts: list[str] = []

    def add(self, candidate: Candidate) -> None:
        """Adds a rule that precedes those added so far."""
        if (start := _start(candidate)) not in self._by_start:
            insort(self._sorted_starts, start)
        self._by_start.setdefault(start, []).insert(0, candidate)

    def wider(self, start: str) -> Iterator[Candidate]:
        """Yields the rules whose paths begin with a part of `start`, the nearest first."""
        for end in range(len(start), -1, -1):
            yield from self._by_start.get(start[:end], ())

    def narrower(self, start: str) -> Iterator[Candidate]:
        """Yields the rules whose paths begin with `start`."""
        starts = self._sorted_starts
        for at in range(bisect_left(starts, start), len(starts)):
            if not starts[at].startswith(start):
                return
            yield from self._by_start[starts[at]]


def _lacking(
    setting: str, has_it: Callable[[Candidate], bool], candidates: Sequence[Candidate]
) -> Iterator[OpenPath]:
    later = _LaterRules()
    for candidate in reversed(candidates):
        entry = candidate.route.entry
        if has_it(candidate):
            later.add(candidate)
        elif _is_turned_off(setting, candidate):
            if candidate.match.path.match == "prefix":
                later.add(candidate)
        elif bypassed := _bypassed(candidate, later, has_it):
            yield OpenPath(entry, bypassed.route.entry.name, setting)


def _is_turned_off(setting: str, candidate: Candidate) -> bool:
    if setting == AUTHORIZER:
        return candidate.rule.authorization() is False
    return (candidate.route.entry.meta or {}).get(setting) == TURNED_OFF


def _bypassed(
    candidate: Candidate, later: _LaterRules, has_it: Callable[[Candidate], bool]
) -> Candidate | None:
    """Returns a protected rule whose requests the candidate may take.

    Expressions are compared only by their literal beginnings, so `.*\\.png` overlaps every path.
    """
    start = _start(candidate)
    overlapping = (row for row in later.wider(start) if _takes_from(candidate, row))
    if (nearest := next(overlapping, None)) and has_it(nearest):
        return nearest
    # Expressions precede all prefixes, and so also those that are narrower or lie within an opened one.
    others = [row for row in overlapping if row.match.path.match == "regex"]
    if candidate.match.path.match == "regex":
        others += later.narrower(start)
    return next((row for row in others if has_it(row) and _takes_from(candidate, row)), None)


def _start(candidate: Candidate) -> str:
    return fold_path(path_start(candidate.match.path))


def _takes_from(earlier: Candidate, later: Candidate) -> bool:
    """Another service at another hostname is a site of its own, even below a protected wildcard."""
    methods = {earlier.match.method, later.match.method} - {""}
    shares_service = services_of(earlier) & services_of(later)
    is_same_site = _hostnames(earlier) & _hostnames(later) or shares_service
    if len(methods) > 1 or not is_same_site:
        return False
    paths = earlier.match.path, later.match.path
    return _may_match(*paths) and _may_match(*reversed(paths))


def _may_match(paths: HTTPPathMatch, other: HTTPPathMatch) -> bool:
    """Returns False if `other` is an exact path that an expression or another exact path does not match."""
    if other.match != "exact" or paths.match == "prefix":
        return True
    try:
        return value_matches(paths.match, paths.value, other.value)
    except RegexpError:
        return True


def _hostnames(candidate: Candidate) -> set[str]:
    entry = candidate.route.entry
    assert isinstance(entry, HTTPRouteConfigEntry)
    return set(map(str.lower, entry.hostnames or [""]))
