"""Completes the findings about all routes of a report, before any reader gets them. There is no I/O here.

Some facts follow only from all probes together:

    the probes show                                            the finding
    a member fails, and its fault stops calls on any route     is critical instead of a warning
    a gateway is in maintenance, and no other one takes calls  is critical, and has the outage as its fault
    a clock differs, but ours agrees with most datacenters     has the probed datacenter as its fault
    the clocks of most other datacenters differ from ours      has our own clock as its fault
    a member fails behind a cut, or repeats another reason     is a detail
"""

from collections.abc import Collection, Iterator, Sequence
from copy import replace

from msgspec import structs

from proconsul.domain.diagnosis.catalog import cause_named, route_cause_named
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.faults import SOME_CLOCK, own_wrong_clock
from proconsul.domain.diagnosis.findings import Component, FaultPlace, Finding, Severity
from proconsul.domain.diagnosis.route_cause import Side
from proconsul.domain.federation.remedies import only_node
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute, ProbeFinding


def of_health(finding: Finding, datacenter: str, seen_from: str) -> ProbeFinding:
    """Returns the row of a health check in `datacenter`. It names no service and no peer.

    A difference between two ends gets the fault that the probes give it, so that it is shown once. Two
    clocks that an inspection compares are both in its datacenter.
    """
    is_mutual = route_cause_named(finding.cause.code).side is Side.BOTH
    fault = FaultPlace(finding.cause.component) if is_mutual else None
    if fault == SOME_CLOCK:
        fault = FaultPlace(Component.CLOCK, datacenter)
    placed = replace(finding, datacenter=datacenter, peer="", service="", fault=fault)
    return replace(ProbeFinding.made(placed, FoundBy.HEALTH, seen_from), part=FoundBy.HEALTH.value)


def completed(
    probed: Sequence[ProbedRoute], here: str, node: str, primary: str, relays: Collection[str]
) -> tuple[ProbeFinding, ...]:
    """Returns the findings of the server `node`. Those about its datacenter and the relays are first."""
    probed = _with_clocks_placed(probed, here, node)
    stoppers = {
        (row.cause, row.fault_place)
        for route in probed
        for row in route.findings
        if row.stops_calls
    }
    faults = {fault for _, fault in stoppers}
    found: list[ProbeFinding] = []
    for route in sorted(
        probed, key=lambda route: (not route.local, route.datacenter not in relays)
    ):
        gateways = FaultPlace(Component.GATEWAY, route.datacenter)
        has_no_gateway = (routes.NO_GATEWAY.code, gateways) in stoppers
        for row in _with_details_marked(route):
            changes: dict[str, object] = {"node": only_node(row.steps) or row.node}
            if row.found_by is FoundBy.HEALTH:
                changes["depends_on"] = here, route.datacenter, primary
            if row.found_by.is_member and row.fault_place in faults:
                changes["severity"] = Severity.CRITICAL
            if has_no_gateway and cause_named(row.cause).is_planned:
                changes |= {"severity": Severity.CRITICAL, "fault": str(gateways)}
            placed = structs.replace(row, **changes)
            found.append(placed if row.remedy else placed.with_steps(routes.ASK_BOTH_ENDS))
    return tuple(found)


def _with_clocks_placed(probed: Sequence[ProbedRoute], here: str, node: str) -> list[ProbedRoute]:
    """Says whose clock is wrong, as far as the majority shows it."""
    measured = (row for route in probed for row in route.found_by(FoundBy.ROUTE))
    skewed = {row.datacenter for row in measured if row.has_fault_in(Component.CLOCK)}
    reachable = {route.datacenter for route in probed if route.reachable}
    ours = own_wrong_clock(here, node, skewed=skewed, responding=reachable)
    is_ours_right = 2 * len(skewed) < len(reachable)

    def placed(row: ProbeFinding) -> ProbeFinding:
        if ours and row.found_by is FoundBy.ROUTE and row.has_fault_in(Component.CLOCK):
            return row.with_fault(ours.fault).with_steps(ours.remedy)
        if is_ours_right and row.fault_place == SOME_CLOCK:
            return row.with_fault(FaultPlace(Component.CLOCK, row.datacenter))
        return row

    return [replace(route, findings=tuple(map(placed, route.findings))) for route in probed]


def _with_details_marked(route: ProbedRoute) -> Iterator[ProbeFinding]:
    """Yields warnings, failed routes, failed health checks and failed members, in this order."""
    shown: set[tuple[str, str]] = set()
    for row in sorted(
        route.findings, key=lambda row: (bool(row.target), row.is_fault, not row.stops_calls)
    ):
        if (row.cause, row.reason) in shown or _is_detail(route, row):
            yield replace(row, is_detail=True)
        else:
            shown.add((row.cause, row.reason))
            yield row


def _is_detail(route: ProbedRoute, row: ProbeFinding) -> bool:
    if row.found_by is FoundBy.CALL:
        return route.offline
    if not row.found_by.is_member:
        return row.found_by is FoundBy.REMOTE_GATEWAY
    if route.is_cut and not route.local:  # All its members fail for one reason.
        return True
    used = route.local_gateways() if route.local or not route.is_direct else ()
    if row.found_by is FoundBy.GATEWAY and row.target not in {probe.target for probe in used}:
        return True
    return any(row.reason in other.reason for other in route.findings if other.stops_calls)
