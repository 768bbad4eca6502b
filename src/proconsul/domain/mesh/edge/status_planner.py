"""Finds the writes that bring stored statuses and `bound-api-gateway` entries up to date.

It notes which entries each evaluation has read, and repeats only the evaluations whose inputs have
changed. It does no I/O: `mesh.edge.statuses` commits the writes.

See docs/design/calls.md.
"""

from collections.abc import Callable, Iterable
from itertools import product
from typing import NamedTuple, cast

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.resolve import Find
from proconsul.domain.mesh.edge.binding import (
    CheckedRoute,
    RouteEntry,
    bind_checked,
    check_route,
    gateways_of,
)
from proconsul.domain.mesh.edge.conditions import gateway_conditions, route_conditions
from proconsul.domain.mesh.edge.derived import (
    bound_entry,
    gateway_referents,
    route_referents,
    with_conditions,
)
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

PLANNED_KINDS = (c.API_GATEWAY, c.BOUND_API_GATEWAY, c.HTTP_ROUTE, c.TCP_ROUTE)

type _Key = tuple[str, str]
"""A kind, and a name in lower case."""


class DerivedWrite(NamedTuple):
    """A compare-and-set operation. `entry` has the index of the version that it replaces."""

    op: str
    entry: c.ConfigEntry


class StatusPlanner:
    """Follows the entries of one datacenter. `find` must return the same object until a write."""

    def __init__(
        self, find: Find, datacenter: str, is_unsafe: Callable[[c.ConfigEntry], bool]
    ) -> None:
        """`is_unsafe` is true for a gateway or route that an agent of Consul must not serve."""
        self._find = find
        self._datacenter = datacenter
        self._is_unsafe = is_unsafe
        self._inputs: dict[_Key, dict[_Key, c.ConfigEntry | None]] = {}
        """What the last evaluation of each route or gateway has read."""
        self._readers: dict[_Key, set[_Key]] = {}
        """The inverse of `_inputs`. No set is empty."""
        self._routes: dict[_Key, CheckedRoute] = {}
        self._writes: dict[_Key, list[DerivedWrite]] = {}

    def plan(self, changed: Iterable[str], now_ns: int) -> Steps[list[DerivedWrite]]:
        """Returns all outstanding writes, including earlier ones that were not committed.

        `changed` has the lower-case names of all entries that were written or deleted since the last
        call began. The first call needs the names of all entries of `PLANNED_KINDS`.
        """
        outdated: set[_Key] = set()
        for key in product(c.ENTRY_TYPES, changed):
            outdated |= self._outdated_by(key)
        gateways = {key for key in outdated if key[0] == c.API_GATEWAY}
        for key in sorted(outdated - gateways):
            gateways |= self._parents_of(key)
            self._evaluate_route(key, now_ns)
            gateways |= self._parents_of(key)
            yield
        for key in sorted(gateways):
            self._evaluate_gateway(key, now_ns)
            yield
        return [write for writes in self._writes.values() for write in writes]

    def _outdated_by(self, key: _Key) -> set[_Key]:
        """Returns the routes and gateways that have not seen the present version of an entry."""
        kind, name = key
        entry = self._find(kind, name)
        readers = self._readers.get(key, ())
        outdated = {reader for reader in readers if self._inputs[reader][key] is not entry}
        owner = (c.API_GATEWAY if kind == c.BOUND_API_GATEWAY else kind, name)
        if entry and kind in PLANNED_KINDS and owner not in self._inputs:
            outdated.add(owner)
        return outdated

    def _parents_of(self, route: _Key) -> set[_Key]:
        return {key for key in self._inputs.get(route, ()) if key[0] == c.API_GATEWAY}

    def _evaluate_route(self, key: _Key, now_ns: int) -> None:
        self._forget(key)
        if self._find(*key) is None:
            return
        find = self._recording_for(key)
        route = cast("RouteEntry", find(*key))
        checked = check_route(route, route_referents(route, find, self._datacenter))
        self._routes[key] = checked
        parents = (find(c.API_GATEWAY, name) for name in gateways_of(route))
        gateways = {row.name: cast("c.APIGatewayConfigEntry", row) for row in parents if row}
        updated = with_conditions(route, route_conditions(checked, gateways), now_ns)
        if updated is not route:
            self._add_write(key, c.UPSERT_WITH_STATUS_CAS, updated)

    def _evaluate_gateway(self, key: _Key, now_ns: int) -> None:
        self._forget(key)
        find = self._recording_for(key)
        gateway = cast("c.APIGatewayConfigEntry | None", find(*key))
        stored = cast("c.BoundAPIGatewayConfigEntry | None", find(c.BOUND_API_GATEWAY, key[1]))
        if gateway is None:
            if stored is None:
                self._forget(key)
            else:
                self._add_write(key, c.DELETE_CAS, stored)
            return
        routes = (self._routes[reader] for reader in self._readers[key] if reader in self._routes)
        binding = bind_checked(gateway, routes, gateway_referents(gateway, find))
        # The status is first, so that Consul's agents know of a conflict before they see its routes.
        updated = with_conditions(gateway, gateway_conditions(binding), now_ns)
        if updated is not gateway:
            self._add_write(key, c.UPSERT_WITH_STATUS_CAS, updated)
        if (bound := bound_entry(binding, stored, self._is_unsafe)) is not stored:
            self._add_write(key, c.UPSERT_CAS, bound)

    def _add_write(self, key: _Key, op: str, entry: c.ConfigEntry) -> None:
        self._writes.setdefault(key, []).append(DerivedWrite(op, entry))

    def _recording_for(self, reader: _Key) -> Find:
        inputs = self._inputs.setdefault(reader, {})

        def find(kind: str, name: str) -> c.ConfigEntry | None:
            key = (kind, go_lower(name))
            self._readers.setdefault(key, set()).add(reader)
            inputs[key] = self._find(kind, name)
            return inputs[key]

        return find

    def _forget(self, reader: _Key) -> None:
        self._routes.pop(reader, None)
        self._writes.pop(reader, None)
        for key in self._inputs.pop(reader, ()):
            self._readers[key].remove(reader)
            if not self._readers[key]:
                del self._readers[key]
