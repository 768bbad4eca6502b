"""Attributes each failure of a status report to a fault, such as `gateway/dc2`. There is no I/O here.

One fault makes many probes fail, with different messages on different servers. Its name is the same for all
of them, so that reports can show it once. The name consists of the kind of component and its datacenter.
"""

from collections.abc import Callable, Mapping, Sequence
from copy import replace

from proconsul.domain.diagnosis.catalog import route_cause_named
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import Component, FaultPlace, Finding, Severity
from proconsul.domain.diagnosis.route_cause import Side
from proconsul.domain.federation.remedies import Action, look_there
from proconsul.federation.status.failures import Failure
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute, ProbeFinding
from proconsul.rpc.dialer import DialStage
from proconsul.util.printable import plain_name, plain_text

_WITHOUT_TUNNEL = routes.NO_TUNNEL.code, routes.TUNNELS_UNCERTIFIED.code, routes.OFFLINE.code
OFFERED_MAX = 8
ISOLATING_MIN = 6
"""If at least this many links are silent and none works, the fault is taken to be at our end."""


def attribute_fault(
    failure: Failure, address: str, here: str, there: str, own_gateways: Mapping[str, bool]
) -> FaultPlace:
    """Returns the fault behind a failed probe from `here` to `there`.

    `address` is that of the probed server or gateway, if any. `own_gateways` says which of ours work locally.
    """
    if failure.fault:
        return failure.fault
    cause = failure.cause
    if cause.side is Side.BOTH:
        return FaultPlace(cause.component)
    if cause.side is Side.SOURCE:
        return FaultPlace(cause.component, here)
    place = failure.gateway_of or there
    if cause.side is Side.DIALED:
        # A server dials the primary's gateways when its own fail, and a firewall may forbid that.
        are_down = own_gateways and not any(own_gateways.values())
        is_ours = (failure.gateway or address) in own_gateways
        place = here if are_down or is_ours else place
    return FaultPlace(cause.component, place)


def blame_branch(failure: Failure, branch: str) -> Failure:
    """Returns the failure of a probe as a fault of the branch, whose remedy changes nothing elsewhere.

    A branch chooses its errors, its TLS alerts and its clock, and so could select any cause.
    """
    if failure.fault or failure.gateway_of not in ("", branch):
        return failure  # The probes of our own gateways or of a relay have shown it.
    cause = failure.cause
    remedy = tuple(
        step
        for step in failure.remedy
        if branch in (step.datacenter, *step.argv) or step.action == Action.WAIT
    )
    if remedy != failure.remedy and all(step.action != Action.DIAGNOSE for step in remedy):
        remedy = look_there(branch) + remedy
    has_its_text = failure.hop in (DialStage.TLS, DialStage.RPC, DialStage.ACL)
    return replace(
        failure,
        reason=plain_text(failure.reason) if has_its_text else failure.reason,
        remedy=remedy,
        offered=tuple(map(plain_name, failure.offered[:OFFERED_MAX])),
        fault=FaultPlace(cause.component, branch),
    )


def with_obstacle(route: ProbedRoute, obstacle: Callable[[str], Finding | None]) -> ProbedRoute:
    """Returns the route with the cause that `obstacle` knows for a site, in place of its missing tunnels.

    A site that cannot return by itself does not count as merely offline.
    """

    def blamed(row: ProbeFinding) -> ProbeFinding:
        site = FaultPlace.parse(row.fault).site or route.datacenter
        if row.cause not in _WITHOUT_TUNNEL or not (finding := obstacle(site)):
            return row
        cause = route_cause_named(finding.cause.code)
        failure = Failure.at(DialStage.SNI, cause, finding.reason, finding.remedy)
        severity = Severity.CRITICAL if route.offline else row.severity
        return replace(failure.describe(row), severity=severity).with_fault(finding.fault)

    findings = tuple(map(blamed, route.findings))
    return replace(route, findings=findings, offline=route.offline and findings == route.findings)


def with_isolation(probed: Sequence[ProbedRoute], here: str) -> Sequence[ProbedRoute]:
    """Returns the routes with one fault of our uplink, if all other datacenters seem to have failed."""
    others = [route for route in probed if not (route.local or route.offline)]
    silent = {
        route.datacenter
        for route in others
        if route.failure and route.failure.cause in routes.SILENCES
    }
    if len(silent) < ISOLATING_MIN or not all(route.is_cut for route in others):
        return probed
    reason = f"the gateways of {here} work from inside, but reach no other datacenter"
    remedy = routes.ISOLATED.remedy_for(datacenter=here)
    failure = Failure.at(DialStage.SNI, routes.ISOLATED, reason, remedy)

    def blamed(row: ProbeFinding) -> ProbeFinding:
        if not (row.found_by is FoundBy.CALL or row.found_by.is_member):
            return row
        return failure.describe(row).with_fault(FaultPlace(Component.GATEWAY, here))

    return [
        replace(route, findings=tuple(map(blamed, route.findings)))
        if route.datacenter in silent
        else route
        for route in probed
    ]
