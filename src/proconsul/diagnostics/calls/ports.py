"""Explains whether a device has the port that a call names. There is no I/O here."""

from collections.abc import Iterator

from proconsul.diagnostics.calls.facts import Facts
from proconsul.diagnostics.calls.report import Hop
from proconsul.domain.diagnosis.causes import calls
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.mesh.envoy.external_target import ServicePorts


def ports_of(proxies: InstanceRows) -> ServicePorts:
    """Returns the ports behind the proxies of one service."""
    return ServicePorts.behind(row.service.proxy for row in proxies)


def port_hops(facts: Facts, service: str, datacenter: str, proxies: InstanceRows) -> Iterator[Hop]:
    """Yields a hop if the call names a port. `proxies` are the healthy ones."""
    if not (proxies and (port := facts.call.device_port)):
        return
    hop = Hop("port", datacenter)
    ports = ports_of(proxies)
    if absence := ports.absence(service, port):
        yield hop.fails(calls.NO_PORT.found(f"{absence.reason}.", service=service))
    elif (count := ports.count(port)) < len(proxies):
        reason = f"Only {count} of {len(proxies)} instances of {service} have the port {port}."
        yield hop.depends(calls.NO_PORT.found(reason, service=service))
    else:
        yield hop.works(f"{service} has the port {port}.")
