"""Lists who calls whom in all datacenters, and the intention that decides. There is no I/O here."""

from proconsul.diagnostics.calls.failover import intended_vacancies
from proconsul.diagnostics.calls.routes import CallRoute, Routes, source_of
from proconsul.diagnostics.calls.site_facts import Inventory
from proconsul.diagnostics.calls.situation import Loss, Place, Situation
from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.mesh.destination_names import scope_of, with_scope
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.util.gocase import go_lower


class DecidingIntention(GoStruct, frozen=True):
    id: str
    source: str
    destination: str


class CallTarget(Place, frozen=True):
    """A place that a call may go to, and whether it is let in."""

    role: str
    decision: str
    intention: DecidingIntention | None
    failover: bool
    """True if it gets calls only after a failure. Absent and drained targets before it do not count."""


class ListedCall(GoStruct, frozen=True):
    """An upstream of the service `source` in `datacenter`."""

    source: str
    datacenter: str
    destination: str
    via: str
    targets: tuple[CallTarget, ...]


class CallsReport(GoStruct, frozen=True):
    calls: list[ListedCall]
    gaps: list[FindingRow]


def calls(inventory: Inventory, service: str = "") -> CallsReport:
    """Returns all calls, or those from or to `service`."""
    routes = Routes(inventory)
    now = Situation(inventory, Loss())
    found: dict[ListedCall, None] = {}
    for origin in inventory.reachable:
        for route in routes.of_proxies(origin):
            roles, preferred = _roles(now, route)
            called = {go_lower(route.wanted.label), *(go_lower(place.service) for place in roles)}
            for source in set(map(source_of, route.callers)):
                if not service or go_lower(service) in {go_lower(source), *called}:
                    targets = _targets(now, source, origin.name, roles=roles, preferred=preferred)
                    found[
                        ListedCall(source, origin.name, route.wanted.label, route.via, targets)
                    ] = None
    rows = sorted(found, key=lambda call: (call.source, call.datacenter, call.destination))
    return CallsReport(rows, inventory.gaps + routes.gaps)


def _roles(now: Situation, route: CallRoute) -> tuple[dict[Place, str], set[Place]]:
    """Returns the role of each place, and the places that calls try while nothing fails."""
    roles: dict[Place, str] = {}
    preferred: set[Place] = set()
    for path in route.paths:
        vacancies = intended_vacancies(path, [now.vacancy(target) for target in path])
        is_preferred = True
        for target, vacancy in zip(path, vacancies, strict=True):
            place = now.place(route, target)
            roles.setdefault(place, (vacancy or "skipped") if place.healthy == 0 else "standby")
            if is_preferred:
                preferred.add(place)
                is_preferred = vacancy is not None
        if used := now.arrival(route, path):
            roles[used] = "used"
    return roles, preferred


def _targets(
    now: Situation, source: str, origin: str, roles: dict[Place, str], preferred: set[Place]
) -> tuple[CallTarget, ...]:
    def target(place: Place) -> CallTarget:
        admission = now.admission(source, origin, place)
        shown = None
        if rule := admission and admission.decision.intention:
            caller = with_datacenter(rule.source_datacenter or "", rule.source_name)
            called = with_scope(scope_of(rule), rule.destination_name)
            shown = DecidingIntention(rule.id, caller, called)
        return CallTarget(
            place.service,
            place.subset,
            place.datacenter,
            place.healthy,
            roles[place],
            admission.access.value if admission else "unknown",
            shown,
            place not in preferred,
        )

    return tuple(map(target, roles))
