"""Names the likely cause when a spoke has gone silent as a whole. There is no I/O here.

Its probes fail like those of a closed firewall or a wrong address. But a site that has worked, and now
neither responds nor calls, has usually lost its power or its uplink, and no command can be run there.
"""

import time
from collections.abc import Sequence
from copy import replace

from proconsul.domain.diagnosis.causes import enrolment, routes
from proconsul.domain.diagnosis.findings import Component, FaultPlace, Finding
from proconsul.domain.federation.remedies import Clause, investigate, provided
from proconsul.domain.federation.states import exposed
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute, ProbeFinding
from proconsul.federation.status.vantage import Vantage
from proconsul.util.clock import rfc3339
from proconsul.util.listing import some_names
from proconsul.util.printable import plain_name

SITE = "site"
"""The `hop` of such a row."""
PROMISED_ABSENCE_S = 4 * 365 * 86400.0
"""A site returns by itself if it was switched off for at most this long (docs/design/certificates.md)."""
_ROOT_MAY_HAVE_EXPIRED = provided(
    "it stays silent",
    investigate("its root may have expired. Somebody has to run `proconsul status` there"),
)


def _switched_off(route: ProbedRoute, nodes: Sequence[str], seen_s: float) -> Finding:
    """`seen_s` is the site's last response in Unix seconds, or 0 if that is unknown.

    A machine that tries to join the site shows that the guess about its power and uplink may be wrong.
    """
    name = route.datacenter
    reason = f"{name} has been silent since {rfc3339(seen_s)}" if seen_s else f"{name} is silent"
    if all(row.cause != enrolment.REFUSED.code for row in route.findings):
        reason += ". Most likely it has no power, or no connection to the internet"
    machines = some_names(sorted(map(plain_name, nodes)), 3) or "its machines"
    values = {"machines": Clause(machines)}
    finding = routes.SITE_SILENT.found(reason, datacenter=name, values=values)
    if seen_s and time.time() - seen_s > PROMISED_ABSENCE_S:
        return replace(finding, remedy=finding.remedy + _ROOT_MAY_HAVE_EXPIRED)
    return finding


def with_likely_cause(route: ProbedRoute, server: Vantage) -> ProbedRoute:
    """Returns the route with the cause `site-silent`, unless there is a sign of life.

    The findings about its servers and gateways keep the steps for the less likely faults.
    """
    name = route.datacenter
    failure = route.failure
    its_gateway = FaultPlace(Component.GATEWAY, name)
    if not failure or failure.cause not in routes.SILENCES or failure.fault_place != its_gateway:
        return route
    state = next((state for state in server.states if state.datacenter == name), None)
    gateways = exposed((state and state.mesh_gateways) or ())
    has_reported = all(gateway.is_critical for gateway in gateways)
    direct = map(route.failure_of, route.probes_of(FoundBy.REMOTE_GATEWAY))
    if has_reported or any(not row or row.cause == routes.GATEWAY_REFUSED.code for row in direct):
        return route
    if (seen_s := server.silent_since(name)) is None:
        return route
    finding = _switched_off(route, [gateway.node.node for gateway in gateways], seen_s)

    def silenced(row: ProbeFinding) -> ProbeFinding:
        if row.fault != failure.fault or not (row is failure or row.found_by.is_member):
            return row
        steps = finding.remedy + (() if row is failure else provided("it has both", row.steps))
        row = replace(row, hop=SITE, part=SITE, cause=finding.cause.code, reason=finding.reason)
        return row.with_steps(steps)

    return replace(route, findings=tuple(map(silenced, route.findings)))
