"""Names the likely cause when a spoke has gone silent as a whole. There is no I/O here.

Its probes fail like those of a closed firewall or a wrong address. But a site that has worked, and now
neither responds nor calls, has usually lost its power or its uplink, and no command can be run there.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from proconsul.domain.diagnosis.causes import enrolment, routes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.remedies import Clause, provided
from proconsul.domain.federation.states import exposed
from proconsul.federation.status.failures import ProbeT
from proconsul.federation.status.status_report import DatacenterRow
from proconsul.federation.status.vantage import Vantage
from proconsul.util.clock import rfc3339
from proconsul.util.listing import some_names
from proconsul.util.printable import plain_name

SITE = "site"
"""The `hop` of such a row."""


def _switched_off(row: DatacenterRow, nodes: Sequence[str], seen_s: float) -> Finding:
    """`seen_s` is the site's last response in Unix seconds, or 0 if that is unknown.

    A machine that tries to join the site shows that the guess about its power and uplink may be wrong.
    """
    name = row.datacenter
    reason = f"{name} has been silent since {rfc3339(seen_s)}" if seen_s else f"{name} is silent"
    if all(warning.cause != enrolment.REFUSED.code for warning in row.warnings):
        reason += ". Most likely it has no power, or no connection to the internet"
    machines = some_names(sorted(map(plain_name, nodes)), 3) or "its machines"
    return routes.SITE_SILENT.found(reason, datacenter=name, values={"machines": Clause(machines)})


def with_likely_cause(row: DatacenterRow, server: Vantage) -> DatacenterRow:
    """Returns the row with the cause `site-silent`, unless there is a sign of life.

    The rows of its servers and gateways keep the steps for the less likely faults.
    """
    name = row.datacenter
    if row.reachable or row.cause not in routes.SILENCES or row.fault != f"gateway/{name}":
        return row
    state = next((state for state in server.states if state.datacenter == name), None)
    gateways = exposed((state and state.mesh_gateways) or ())
    has_reported = all(gateway.is_critical for gateway in gateways)
    responses = routes.GATEWAY_REFUSED.code, ""
    if has_reported or any(probe.cause in responses for probe in row.remote_gateways):
        return row
    if (seen_s := server.silent_since(name)) is None:
        return row
    finding = _switched_off(row, [gateway.node.node for gateway in gateways], seen_s)

    def silenced(probe: ProbeT) -> ProbeT:
        if probe.fault != row.fault:
            return probe
        steps = finding.remedy + provided("it has both", probe.steps)
        probe = replace(probe, hop=SITE, part=SITE, cause=finding.cause.code, reason=finding.reason)
        return probe.with_steps(steps)

    return replace(
        silenced(row).with_steps(finding.remedy),
        servers=tuple(map(silenced, row.servers)),
        gateways=tuple(map(silenced, row.gateways)),
    )
