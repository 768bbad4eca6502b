"""Shows the upstreams of added services as rows of `status`. There is no I/O here."""

from collections.abc import Iterator
from statistics import multimode

from proconsul.domain.diagnosis.causes.machine import UPSTREAM_NAME
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.domain.mesh.local_listeners import declared_port
from proconsul.host.services import names, sidecar
from proconsul.host.services.definition import DeclaredUpstream
from proconsul.host.status.observations import (
    MachineObservations,
    ObservedUpstream,
    Unobserved,
)
from proconsul.host.status.rows import StatusRow
from proconsul.host.status.upstream_findings import takes_calls, upstream_finding
from proconsul.util.address import host_port


def upstream_rows(observed: MachineObservations) -> Iterator[StatusRow]:
    """Yields a row for each upstream of each added service."""
    for service in observed.services:
        caller = service.definition
        for upstream, route in service.upstreams.items():
            subject = f"{caller.id} -> {upstream.label}"
            if isinstance(route, Unobserved):
                yield StatusRow.unchecked(subject, observed.machine, route)
                continue
            address = _addresses(upstream)
            finding = upstream_finding(observed, caller, upstream, route)
            if not finding and (problem := service.name_problems.get(upstream)):
                unit = sidecar.unit_of(caller.id)
                finding = observed.machine.found(
                    UPSTREAM_NAME, problem.reason, caller.name, instance=caller.id, unit=unit
                )
            if finding:
                yield StatusRow(subject, f"{address}, but {finding.reason}", finding)
            else:
                summary = address + _reservation(route)
                if port := _missing_port(upstream, route):
                    summary += f". The name lacks the port {port}: give it in -upstream"
                yield StatusRow(subject, summary)


def _missing_port(upstream: DeclaredUpstream, route: ObservedUpstream) -> int:
    """Returns the service's own port if its name has none, or else 0.

    The files that `services add` of release 0.2.0 wrote have such names.
    """
    if upstream.device_port:
        return 0
    if not upstream.host_names or upstream.port_at(names.address_of(upstream)) != upstream.port:
        return 0
    instances = [row.service for target in route.targets for row in target.instances]
    ports = [declared_port(instance.meta) or instance.port for instance in instances]
    return 0 if upstream.port in ports else min(multimode(filter(None, ports)), default=0)


def _addresses(upstream: DeclaredUpstream) -> str:
    addresses = [host_port((upstream.address, upstream.port)), names.endpoint_of(upstream)]
    if bind := names.bind_of([upstream]):
        addresses.append(host_port((bind, upstream.port_at(bind))))
    return " or ".join(filter(None, addresses))


def _reservation(route: ObservedUpstream) -> str:
    """Returns the end of the row if intentions may still refuse a call."""
    peers = sorted({target.peer for target in route.targets if takes_calls(target)})
    if all(peers):
        return f", if the intentions of {' and '.join(peers)} allow it"
    if route.access is None:
        return ", if an intention allows it, which a branch cannot tell"
    return "" if route.access is CallAccess.ALLOWED else ", but intentions deny some requests"
