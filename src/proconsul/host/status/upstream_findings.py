"""Diagnoses the upstreams of added services, with the causes of `mesh why`. There is no I/O here."""

from collections.abc import Sequence
from copy import replace

from proconsul.client.models import ServiceEntry
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.causes import calls, intentions, peering, services
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.maintenance import maintenance_cause, maintenance_finding
from proconsul.domain.diagnosis.site_report import FindingsReport
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.domain.federation.remedies import at_centre, investigate, provided
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.domain.mesh.call.arrival import ArrivalReason
from proconsul.host.health import arrival_at
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.status.advice import explain_call
from proconsul.host.status.links import cut_datacenters
from proconsul.host.status.observations import (
    MachineObservations,
    ObservedTarget,
    ObservedUpstream,
    Unobserved,
)
from proconsul.util.gocase import go_lower


def upstream_finding(
    observed: MachineObservations,
    caller: Definition,
    upstream: DeclaredUpstream,
    route: ObservedUpstream,
) -> Finding | None:
    """Returns why no call can work, or None if some can."""
    here = observed.machine.datacenter
    usable = list(filter(takes_calls, route.targets))
    if usable and not _denies_all(route, usable):
        return None
    # A branch sees no instances of a service that it may not call.
    is_hidden = route.leaves_branch and all(
        not (target.proxies or target.instances or isinstance(target.proxies, Unobserved))
        for target in route.targets
    )
    values = dict(zip(("source", "destination"), route.allowing_rule, strict=True))
    if usable:
        return intentions.DENIED.found("its calls are denied", service=upstream.name, values=values)
    if is_hidden:
        reason = "it sees no instance, and a branch cannot tell whether none runs or its calls are denied"
        hidden = intentions.HIDDEN_FROM_BRANCH.found(reason, service=upstream.name, values=values)
        return replace(hidden, remedy=at_centre(hidden.remedy))
    # With failover, a service need not run in every target, so its absence is the last explanation.
    findings = (_as_reported(observed, target) for target in route.targets)
    finding = min(findings, key=lambda each: each.cause is calls.NOT_REGISTERED)
    cut = sorted(cut_datacenters(observed.links, here))
    if finding.cause is calls.NOT_REGISTERED and cut and not upstream.datacenter:
        reason = f"{finding.reason}, and {' and '.join(cut)} cannot be asked"
        return _cut_off(reason, here, cut)  # The failover to it may not have been replicated.
    if finding.cause is calls.UNHEALTHY:
        return replace(
            finding, remedy=explain_call(observed.machine, caller, upstream) + finding.remedy
        )
    return finding


def _denies_all(route: ObservedUpstream, usable: Sequence[ObservedTarget]) -> bool:
    """`route.access` concerns one target. An HTTP router may lead to others, and a peer decides itself."""
    if route.access in (None, CallAccess.ALLOWED) or all(target.peer for target in usable):
        return False
    called = {(target.service, target.datacenter, target.peer) for target in usable}
    return route.protocol == "tcp" or (route.access is CallAccess.DENIED and len(called) == 1)


def takes_calls(target: ObservedTarget) -> bool:
    """Returns True if a proxy is healthy. A peer's proxies are its gateways, so its instances count too."""
    if isinstance(target.proxies, Unobserved) or _is_unhealthy_at_peer(target):
        return False
    return bool(arrival_at(target.proxies, only_passing=target.only_passing).healthy)


def _is_unhealthy_at_peer(target: ObservedTarget) -> bool:
    arrival = arrival_at(target.instances, only_passing=target.only_passing)
    return bool(target.peer and target.instances) and not arrival.healthy


def _as_reported(observed: MachineObservations, target: ObservedTarget) -> Finding:
    """If another site reports that the target is down, its cause and remedy replace our less precise ones."""
    here = observed.machine.datacenter
    finding = _without_instance(target, here)
    if isinstance(observed.sites, FindingsReport) and target.datacenter != here:
        wanted = services.DOWN.code, target.datacenter, go_lower(target.service)
        for row in observed.sites.about_services():
            if (row.cause, row.datacenter, go_lower(row.name)) == wanted:
                return replace(received_finding(row), reason=finding.reason, service=row.name)
    return finding


def _without_instance(target: ObservedTarget, here: str) -> Finding:
    name = target.service
    there = target.datacenter
    proxies = target.proxies
    if isinstance(proxies, Unobserved):
        finding = _cut_off(proxies.error, here, [there])
        if is_error(proxies.error, NoPathToDatacenterError):
            check = investigate("check that {there} is the name of a datacenter", there=there)
            gone = provided(
                "it was removed", investigate("invite it again, or remove the upstream")
            )
            return replace(finding, remedy=check + finding.remedy + gone)
        return finding
    if target.peer:
        cause = peering.NO_PEER_GATEWAY if proxies or target.instances else peering.NOT_IMPORTED
        if _is_unhealthy_at_peer(target):
            cause = calls.UNHEALTHY_AT_PEER
        return cause.found("no healthy instance is imported", peer=target.peer, service=name)
    if arrival_at(proxies, only_passing=target.only_passing).reason is ArrivalReason.ONLY_CALLERS:
        return calls.OUTBOUND_ONLY.found(f"{name} in {there} only makes calls")
    if proxies:
        planned = [_maintenance(proxy, target) for proxy in proxies]
        if planned[0] and all(planned):
            return planned[0]
        return calls.UNHEALTHY.found(f"no instance of {name} in {there} is healthy")
    if not target.instances:
        return calls.NOT_REGISTERED.found(f"{name} is not registered in {there}", service=name)
    cause = calls.EMPTY_SUBSET if target.has_subset else calls.NO_SIDECAR
    return cause.found(f"{name} has no matching proxy in {there}")


def _cut_off(reason: str, here: str, cut: Sequence[str]) -> Finding:
    return calls.CUT_OFF.found(
        reason, datacenter=cut[0], depends_on=tuple(cut), values={"home": here}
    )


def _maintenance(proxy: ServiceEntry, target: ObservedTarget) -> Finding | None:
    node = proxy.node.node
    instance = proxy.service.proxy.destination_service_id or proxy.service.id
    behind = [
        each for each in target.instances if (each.node.node, each.service.id) == (node, instance)
    ]
    check_ids = [check.check_id for each in (proxy, *behind) for check in each.checks]
    if not (cause := maintenance_cause(check_ids, has_proxy=bool(proxy.service.kind))):
        return None
    return maintenance_finding(
        cause, instance, datacenter=target.datacenter, node=node, service=target.service
    )
