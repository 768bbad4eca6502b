"""Finds the rules that take a part of a protected path, but lack its JWT or its rate limit (ADR 73).

A gateway applies only the rule that takes a request, as Consul and the Gateway API do. `services publish`
copies the protection to narrower paths. For other routes, this module causes a warning.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Sequence
from typing import NamedTuple

from proconsul.domain.mesh.config_entries.http_route import HTTPRouteConfigEntry
from proconsul.domain.mesh.edge.binding import ListenerBinding, RouteEntry
from proconsul.domain.mesh.edge.paths import path_start
from proconsul.domain.mesh.edge.precedence import Candidate, route_table
from proconsul.domain.mesh.edge.protection import services_of, token_of
from proconsul.domain.mesh.spellings import fold_path

JWT = "jwt-provider"
RATE_LIMIT = "rate-limit"
"""The keys in a route's metadata for the origin of these settings. A given value has no such key."""
TURNED_OFF = "none"


class OpenPath(NamedTuple):
    """A route that lacks a `setting`, `JWT` or `RATE_LIMIT`, of the route named `wider`."""

    route: RouteEntry
    wider: str
    setting: str

    @property
    def predicate(self) -> str:
        """Completes a sentence about the route. It names no path, since that may be a secret."""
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


def _lacking(
    setting: str, has_it: Callable[[Candidate], bool], candidates: Sequence[Candidate]
) -> Iterator[OpenPath]:
    decided: defaultdict[str, list[Candidate]] = defaultdict(list)
    for candidate in reversed(candidates):
        entry = candidate.route.entry
        start = fold_path(path_start(candidate.match.path))
        if has_it(candidate) or (entry.meta or {}).get(setting) == TURNED_OFF:
            if candidate.match.path.match == "prefix":
                decided[start].insert(0, candidate)
            continue
        wider = (row for end in range(len(start), 0, -1) for row in decided.get(start[:end], ()))
        nearest = next((row for row in wider if _takes_from(candidate, row)), None)
        if nearest and has_it(nearest):
            yield OpenPath(entry, nearest.route.entry.name, setting)


def _takes_from(narrower: Candidate, wider: Candidate) -> bool:
    """Another service at another hostname is a site of its own, even below a protected wildcard."""
    methods = {narrower.match.method, wider.match.method} - {""}
    is_same_site = _hostnames(narrower) & _hostnames(wider) or services_of(narrower) & services_of(
        wider
    )
    return len(methods) <= 1 and bool(is_same_site)


def _hostnames(candidate: Candidate) -> set[str]:
    entry = candidate.route.entry
    assert isinstance(entry, HTTPRouteConfigEntry)
    return set(map(str.lower, entry.hostnames or [""]))
