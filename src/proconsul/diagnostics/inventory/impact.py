"""Finds the services and calls that depend on links between datacenters. There is no I/O here.

Unlike `what_if`, it describes a failure that has happened, so some datacenters may not have answered.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from proconsul.diagnostics.calls.routes import CallRoute, Routes, source_of
from proconsul.diagnostics.calls.site_facts import DatacenterFacts, Inventory
from proconsul.diagnostics.calls.situation import Loss, Situation
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import CONSUL_SERVICE
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.mesh.discovery_chain.nearest import fails_over
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.util.gocase import go_lower

type Links = Collection[tuple[str, str]]


class CutService(GoStruct, frozen=True):
    """A service at the far end of a link. The near end reaches the same service in `remains_in`."""

    name: str
    datacenter: str
    remains_in: list[str]


class CutCall(GoStruct, frozen=True, order=True):
    """An upstream that would use a link. `fails_over_to` is the datacenter that it has instead, or ""."""

    fails_over_to: str
    source: str
    datacenter: str
    destination: str
    destination_datacenter: str


class Impact(GoStruct, frozen=True):
    services: list[CutService]
    calls: list[CutCall]
    gaps: list[FindingRow]


def impact(inventory: Inventory, links: Links, last_known: Mapping[str, Sequence[str]]) -> Impact:
    """Returns what depends on the links (from, to). `last_known` has the services of silent datacenters."""
    routes = Routes(inventory)
    now = Situation(inventory, Loss())
    calls = {
        call
        for origin in inventory.reachable
        for route in routes.of_proxies(origin)
        for call in _cut_calls(now, route, links)
    }
    infrastructure = {CONSUL_SERVICE}.union(
        name
        for dc in inventory.reachable
        for name, rows in dc.services.items()
        if rows[0].service.kind
    )
    services = []
    for far in sorted({to for _, to in links}):
        facts = inventory.datacenters.get(far)
        sources = {near for near, to in links if to == far}
        names = [rows[0].service.service for rows in facts.services.values()] if facts else None
        others = [
            dc for dc in inventory.reachable if any((s, dc.name) not in links for s in sources)
        ]
        for name in names or last_known.get(far, ()):
            inventory.check_budget()
            if go_lower(name) not in infrastructure:
                remaining = [
                    dc.name
                    for dc in others
                    if now.count_healthy(dc, name) and _is_same_service(dc, name, far)
                ]
                services.append(CutService(name, far, remaining))
    services.sort(key=lambda row: (bool(row.remains_in), row.name, row.datacenter))
    return Impact(services, sorted(calls), inventory.gaps + routes.gaps)


def _is_same_service(other: DatacenterFacts, name: str, far: str) -> bool:
    """A name alone proves nothing, since each shop has its own till. A failover has to join the two."""
    entries = ChainEntries.of(other.entry, other.roles)
    resolver = entries.resolver(name)
    has_failover = fails_over(name, entries) or bool(resolver and resolver.failover)
    return has_failover and not other.separates(name, far, other.name)


def _cut_calls(now: Situation, route: CallRoute, links: Links) -> Iterator[CutCall]:
    """A path is affected if a target behind a link comes before its first usable one."""
    for path in route.paths:
        cut = ""
        instead = ""
        for target in path:
            if target.datacenter != route.origin and (route.origin, target.datacenter) in links:
                cut = cut or target.datacenter
            elif (place := now.place(route, target)).healthy != 0:
                instead = place.datacenter
                break
        for source in set(map(source_of, route.callers)) if cut else ():
            yield CutCall(instead, source, route.origin, route.wanted.name, cut)
