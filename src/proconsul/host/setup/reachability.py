"""Decides whether other datacenters reach a new gateway. There is no I/O here.

Its own machine cannot tell: a check only dials the local address, and a NAT need not lead back inside.

`setup` therefore reports a gateway as ready only after another datacenter has reached it, and fails if that
does not happen within `-wait`. If no other datacenter exists or responds, it prints `Not verified`, and
succeeds.
"""

from copy import replace

from proconsul.domain.diagnosis.causes import machine as causes
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.remedies import investigate
from proconsul.federation.status.probed_route import FoundBy
from proconsul.federation.status.reports import ProbeReport
from proconsul.host.status.observations import LocalMachine


def choose_witness(machine: LocalMachine, own: ProbeReport) -> str | Finding:
    """Returns a datacenter that dials ours directly and gets through, or why there is none.

    `own` has the probes of this machine's servers, for which the others have dialled back.
    """
    others = [
        row
        for row in own.routes.values()
        if row.datacenter != machine.datacenter and not row.offline
    ]
    if not others:
        return machine.found(causes.GATEWAY_UNVERIFIED, "there is no other datacenter yet")
    if working := [row for row in others if not (row.failure or row.problems or row.via)]:
        return working[0].datacenter
    failures = (each for row in others for each in row.findings if each.found_by.is_link)
    faults = [row.finding() for row in sorted(failures, key=lambda row: not row.stops_calls)]
    only_relayed = machine.found(causes.GATEWAY_UNVERIFIED, "no datacenter has a direct link")
    return min(faults, key=lambda fault: not is_unreachable(machine, fault), default=only_relayed)


def witness_finding(
    machine: LocalMachine, wan_address: str, witness: str, theirs: ProbeReport
) -> Finding | None:
    """Returns None if the probes of `witness` prove that it reaches this gateway at this address.

    That it reaches our servers is not enough, since it may use another gateway or an earlier address.
    """
    here = machine.datacenter
    known = {(row.node, row.wan_address) for row in theirs.gateways.get(here, ())}
    link = theirs.towards(here)
    if link is None or (machine.node, wan_address) not in known:
        return machine.found(
            causes.GATEWAY_UNPUBLISHED, f"{witness} does not know the gateway at this address yet"
        )
    warnings = (row for row in link.found_by(FoundBy.ROUTE) if not row.stops_calls)
    ours = (row for row in warnings if any(machine.node in step.nodes for step in row.steps))
    failures = [*link.outbound_faults(), *ours, *filter(None, [link.detour])]
    return failures[0].finding() if failures else None


def branch_finding(machine: LocalMachine, witness: str, own: ProbeReport) -> Finding | None:
    """Returns None if `witness` can have dialled back only through this gateway.

    A branch may not read the probes of another datacenter.
    """
    if {row.node for row in own.gateways.get(machine.datacenter, ())} <= {machine.node}:
        return None
    reason = f"{witness} reaches this branch, but perhaps through another gateway"
    finding = machine.found(causes.GATEWAY_UNVERIFIED, reason)
    return replace(
        finding, remedy=investigate("check the federation's status in {witness}", witness=witness)
    )


def is_unreachable(machine: LocalMachine, finding: Finding) -> bool:
    """Returns True if another datacenter failed to reach our gateway. Other findings are inconclusive."""
    if finding.cause is routes.NO_TUNNEL:
        return finding.fault is not None and finding.fault.site == machine.datacenter
    return finding.cause is routes.UNREACHABLE_FROM_OUTSIDE or (
        finding.cause in (routes.REMOTE_GATEWAY_UNREACHABLE, routes.SITE_SILENT)
        and finding.datacenter == machine.datacenter
    )
