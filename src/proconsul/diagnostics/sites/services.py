"""Summarises the services and calls of one datacenter for its report. There is no I/O here.

Whether a call fails may depend on other datacenters, so `outages` draws the conclusions.
"""

from __future__ import annotations

from collections.abc import Iterator

from proconsul.diagnostics.failover import is_drained
from proconsul.diagnostics.inventory.facts import DatacenterFacts, InstanceList, Inventory
from proconsul.diagnostics.inventory.routes import CallRoute, Routes, Wanted, source_of
from proconsul.diagnostics.inventory.situation import Loss, Situation
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.catalog import types as catalog
from proconsul.domain.diagnosis.site_report import CallPath, DownService, FailedPart, SiteReport
from proconsul.domain.mesh.config_entries.kinds import WILDCARD
from proconsul.mesh.envoy.external_target import device_of
from proconsul.util.gocase import go_lower

_ENTRANCES = catalog.API_GATEWAY, catalog.INGRESS_GATEWAY
"""Their callers are outside the mesh."""
_NOT_APPLICATIONS = catalog.CONNECT_PROXY, catalog.MESH_GATEWAY


def summarise_services(facts: DatacenterFacts, *, default_allows: bool) -> SiteReport:
    """Returns a report about services and calls. `default_allows` is the default of intentions."""
    inventory = Inventory({facts.name: facts}, facts.name, EVERYTHING, default_allows, [])
    routes = Routes(inventory)
    now = Situation(inventory, Loss())
    dead, weakened = _failing_services(facts)
    down = {go_lower(row.name): row for row in dead}
    called = routes.of_proxies(facts)
    allowed = {
        destination
        for (_, destination), rows in facts.intentions.items()
        if not all(row.denies_everything for row in rows)
    }
    for name, row in down.items():
        is_called = name in allowed or facts.services[name][0].service.kind in _ENTRANCES
        if is_called and row.part != FailedPart.MAINTENANCE:
            called.append(routes.follow(facts, Wanted(row.name, facts.name), []))
    paths = {path for route in called for path in _paths(now, route)}
    serving = (
        name
        for name in {*facts.services, *facts.proxies} - down.keys() - {WILDCARD}
        if not all(row.is_critical for row in facts.instances(name, connect=True))
    )
    return SiteReport(
        down=tuple(down[name] for name in sorted(down)),
        weakened=tuple(sorted(weakened, key=lambda row: row.name)),
        paths=tuple(sorted(paths, key=lambda p: (p.service, p.caller, p.targets, p.has_fallback))),
        serving=tuple(sorted(serving)),
    )


def _failing_services(facts: DatacenterFacts) -> tuple[list[DownService], list[DownService]]:
    """Returns a report's `down` and `weakened`. An instance fails if it or its sidecar is critical."""
    sidecars = {
        (row.node.node, row.service.proxy.destination_service_id): row
        for row in facts.kinds.get(catalog.CONNECT_PROXY, ())
    }
    down = []
    weakened = []
    for name, rows in facts.services.items():
        if name == catalog.CONSUL_SERVICE or rows[0].service.kind in _NOT_APPLICATIONS:
            continue
        instances = ([row, sidecars.get((row.node.node, row.service.id), row)] for row in rows)
        failures = sorted(
            (_failed_part(parts), parts[0].node.node, device_of(parts[1].service))
            for parts in instances
            if any(part.is_critical for part in parts)
        )
        devices = [row for row in failures if row[0] == FailedPart.APPLICATION and row[2]]
        if len(failures) == len(rows):
            part, node, address = min(failures, key=lambda row: row[0] == FailedPart.MAINTENANCE)
            down.append(DownService(rows[0].service.service, node, part, len(rows), address))
        elif devices:
            part, node, address = devices[0]
            weakened.append(DownService(rows[0].service.service, node, part, len(devices), address))
    return down, weakened


def _failed_part(parts: InstanceList) -> FailedPart:
    application = parts[0]
    failing = [check for check in application.checks or () if check.status == catalog.CRITICAL]
    if is_drained(parts):
        return FailedPart.MAINTENANCE
    if any(not check.service_id for check in failing):
        return FailedPart.NODE
    return FailedPart.APPLICATION if failing else FailedPart.SIDECAR


def _names(proxy: catalog.CheckServiceNode, route: CallRoute) -> bool:
    """Returns False if the route is only an implicit upstream of this proxy.

    An intention permits a call, and does not show that anybody makes it. It also applies in all
    datacenters, so its destination is not missing where it does not run.
    """
    config = proxy.service.proxy
    return config.mode != catalog.TRANSPARENT or any(
        upstream.destination_name == route.wanted.name
        and (upstream.destination_peer or "") == route.wanted.peer
        and (upstream.datacenter or route.origin) == route.wanted.datacenter
        for upstream in config.upstreams or ()
    )


def _paths(now: Situation, route: CallRoute) -> Iterator[CallPath]:
    """Targets are sorted, so that a new ranking of datacenters does not change the report."""
    caller = min((source_of(row) for row in route.callers if _names(row, route)), default="")
    for path in route.paths:
        tried = set()
        has_fallback = False
        for target in path:
            is_known = target.peer or target.datacenter == route.origin
            if has_fallback := bool(is_known and now.place(route, target).healthy != 0):
                break
            if not target.peer:
                tried.add((target.datacenter, go_lower(target.service)))
        if tried or not has_fallback:
            yield CallPath(route.wanted.label, caller, tuple(sorted(tried)), has_fallback)
