"""Shows the findings of `federation status` as rows of `status`. There is no I/O here."""

from collections.abc import Iterator, Sequence

from proconsul.domain.diagnosis.causes import calls, edge, health, routes
from proconsul.domain.diagnosis.causes.machine import SERVICE_NOT_RESTORED
from proconsul.domain.diagnosis.findings import Finding, Severity, declared_in
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute
from proconsul.federation.status.reports import ProbeSummary
from proconsul.federation.status.status_report import FederationStatus
from proconsul.host.status.observations import LocalMachine, ObservedLinks, Unobserved
from proconsul.host.status.rows import StatusRow
from proconsul.peering.status.report import PeerRow
from proconsul.util.listing import TABULATED_MAX


def link_rows(machine: LocalMachine, links: ObservedLinks | Unobserved) -> Iterator[StatusRow]:
    """Yields a row for each other datacenter, for each peer, and for each further root cause."""
    if isinstance(links, Unobserved):
        yield StatusRow.unchecked("Links", machine, links)
        return
    here = machine.datacenter
    for name, has_leader in links.has_leader.items():
        silence = calls.DATACENTER_SILENT.found(
            "its leader does not respond", datacenter=name, values={"home": here}
        )
        subject = f"Link to {name}"
        yield StatusRow(subject, "works") if has_leader else StatusRow.of(subject, silence)
    report = links.probes
    if isinstance(report, FederationStatus):
        if not report.healthy:
            own = (row.lineage for row in report.datacenters if row.local and row.lineage)
            yield from (StatusRow("Raft", lineage.describe()) for lineage in own)
        # Peers, API gateways, services, upkeep and this machine's own names have their rows.
        shown = {health.NAMESAKES, *declared_in(vars(edge))}
        findings = [
            each
            for each, row in report.shown().items()
            if row.found_by is not FoundBy.SITE_REPORT and not each.peer and each.cause not in shown
            if (each.cause, each.datacenter, each.node)
            != (SERVICE_NOT_RESTORED, here, machine.node.lower())
        ]
        yield from _datacenter_rows(here, report, findings, is_healthy=report.healthy)
        yield from map(peer_row, report.peering.peers if report.peering else ())
    elif report:
        findings = list(report.shown())
        is_healthy = not any(finding.severity.is_fault for finding in findings)
        yield from _datacenter_rows(here, report, findings, is_healthy=is_healthy)


def _datacenter_rows(
    here: str, report: ProbeSummary, findings: Sequence[Finding], *, is_healthy: bool
) -> Iterator[StatusRow]:
    links = [
        _link_row(probe, findings, is_branch=probe.datacenter in report.branches)
        for probe in report.routes.values()
        if probe.datacenter != here
    ]
    shown = {link.finding for link in links}
    for finding, root in root_causes_first(findings):
        is_explained = root and (root.severity.is_fault or not finding.severity.is_fault)
        if not is_explained and finding not in shown:
            label = "Note" if finding.severity is Severity.NOTE else "Warning"
            subject = label if is_healthy else f"Datacenter {finding.datacenter or here}"
            yield StatusRow(subject, finding.reason, finding, is_tolerated=is_healthy)
    yield from _grouped(links) if len(links) > TABULATED_MAX else links


def _grouped(links: Sequence[StatusRow]) -> Iterator[StatusRow]:
    """Yields one row for the links of each fault, and then one each for the offline and the working ones."""
    groups: dict[str, list[StatusRow]] = {}
    for link in sorted(links, key=lambda link: (link.finding is None, link.is_tolerated)):
        key = (
            str(link.finding.fault or link.subject)
            if link.finding
            else link.state.partition(",")[0]
        )
        groups.setdefault(key, []).append(link)
    for key, (first, *others) in groups.items():
        if others:
            subject = f"{len(others) + 1} links"
            yield StatusRow(
                subject,
                first.state if first.finding else key,
                first.finding,
                is_tolerated=first.is_tolerated,
            )
        else:
            yield first


def _link_row(probe: ProbedRoute, findings: Sequence[Finding], *, is_branch: bool) -> StatusRow:
    subject = f"Link to {probe.datacenter}" + (" (branch)" if is_branch else "")
    if probe.offline:
        return StatusRow(subject, f"offline, last contact {probe.last_seen or 'not known here'}")
    own = [finding for finding in findings if finding.datacenter == probe.datacenter]
    faults = [finding for finding in own if finding.severity.is_fault] or own
    if faults and (probe.failure or probe.problems):
        return StatusRow.of(subject, faults[0])
    state = f"works, {probe.round_trip_ms or 0:.0f} ms" + (probe.via and f" via {probe.via}")
    if probe.detour:
        detour = probe.detour.finding()
        return StatusRow(subject, f"{state}, but {detour.reason}", detour, is_tolerated=True)
    return StatusRow(subject, state)


def peer_row(peer: PeerRow) -> StatusRow:
    """Returns the row of a peering with its first fault, or else with its first warning."""
    findings = peer.findings()
    if fault := next((finding for finding in findings if finding.severity.is_fault), None):
        return StatusRow.of(peer.title, fault)
    states = ["works"] if peer.connected else []
    states += (finding.reason for finding in findings[:1])
    return StatusRow(
        peer.title, ", but ".join(states), next(iter(findings), None), is_tolerated=True
    )


def cut_datacenters(links: ObservedLinks | Unobserved, here: str) -> set[str]:
    """Returns the other datacenters to which the route fails. Calls of services need no leader."""
    if isinstance(links, Unobserved):
        return set()
    cut = {name for name, has_leader in links.has_leader.items() if not has_leader}
    for probe in links.probes.routes.values() if links.probes else ():
        causes = {fault.finding().cause for fault in probe.outbound_faults()} - {routes.NO_LEADER}
        if probe.datacenter != here and (probe.offline or not causes.isdisjoint(routes.CUTS)):
            cut.add(probe.datacenter)
    return cut


def awaited_server(links: ObservedLinks | Unobserved, here: str) -> Finding | None:
    """Returns the finding that the election waits for a server with the latest writes, if it does."""
    if isinstance(links, Unobserved) or not links.probes:
        return None
    own = links.probes.towards(here)
    return own.awaited.finding() if own and own.awaited else None


def not_joined(links: ObservedLinks | Unobserved, here: str) -> Finding | None:
    """Returns the finding that this server has never been in a Raft configuration, if so."""
    if isinstance(links, Unobserved) or not links.probes:
        return None
    own = links.probes.towards(here)
    return own.not_joined.finding() if own and own.not_joined else None
