"""Refuses a write that would combine an `http-route` with a `service-router` that Envoy cannot follow.

Only the leader checks this, and only for a write of a user. A stored conflict, as from a restore or from
Consul, stays and is reported. It does not prevent other changes of its two entries.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.http_route import HTTP_ROUTE, HTTPRouteConfigEntry
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.edge.binding import backends_of, with_served_weights
from proconsul.domain.mesh.edge.routers import RouterConditions, RouterConflict, find_conflicts
from proconsul.server.reads import RequestError

KINDS = (HTTP_ROUTE, c.SERVICE_ROUTER)
EXPRESSION_CHARS_MAX = 16_384
"""How much of a router's expressions is checked. Proxies report any further conflict."""

type _Entries = Mapping[EntryKey, c.ConfigEntry | None]


def check_route_conflicts(before: _Entries, after: _Entries, key: EntryKey) -> None:
    """Raises `RequestError` if the entry `key` has more conflicts in `after`. A thread may run it."""
    for route in _routes_of(after, key):
        stored = before.get(entry_key(HTTP_ROUTE, route.name))
        known = Counter[tuple[str, str]]()
        conflicts = _conflicts(route, after)
        if conflicts and isinstance(stored, HTTPRouteConfigEntry):
            known.update((row.backend, row.reason) for row in _conflicts(stored, before))
        for conflict in conflicts:
            known[conflict.backend, conflict.reason] -= 1
            is_own = key[0] == HTTP_ROUTE or key == entry_key(c.SERVICE_ROUTER, conflict.backend)
            if is_own and known[conflict.backend, conflict.reason] < 0:
                raise RequestError(
                    f"rule {conflict.rule_index + 1} of the http-route {route.name} could not reach"
                    f" {conflict.backend}: {conflict.reason}"
                )


def _routes_of(entries: _Entries, key: EntryKey) -> Iterable[HTTPRouteConfigEntry]:
    entry = entries.get(key)
    if isinstance(entry, HTTPRouteConfigEntry):
        return [entry]
    if not isinstance(entry, c.ServiceRouterConfigEntry):
        return []
    routes = (row for row in entries.values() if isinstance(row, HTTPRouteConfigEntry))
    return (
        route
        for route in routes
        if any(entry_key(c.SERVICE_ROUTER, name) == key for name in backends_of(route))
    )


def _conflicts(route: HTTPRouteConfigEntry, entries: _Entries) -> list[RouterConflict]:
    routers = {
        name: RouterConditions.of(router, EXPRESSION_CHARS_MAX)
        for name in backends_of(route)
        if isinstance(
            router := entries.get(entry_key(c.SERVICE_ROUTER, name)), c.ServiceRouterConfigEntry
        )
    }
    return list(find_conflicts(with_served_weights(route), routers))
