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
    """Yields a hop if the call names a port, or must. `proxies` are the healthy ones."""
    call = facts.call
    ports = ports_of(proxies)
    if not (proxies and (call.device_port or ports.is_udp_only)):
        return
    hop = Hop("port", datacenter)
    port = call.port_text
    if call.is_udp and call.dial:
        reason = f"{call.source} has no Envoy sidecar, and nothing else carries UDP."
        yield hop.fails(calls.NO_PORT.found(reason, service=service))
    elif absence := ports.absence(service, call.device_port, is_udp=call.is_udp):
        yield hop.fails(calls.NO_PORT.found(f"{absence.reason}.", service=service))
    elif (count := ports.count(call.device_port, is_udp=call.is_udp)) < len(proxies):
        reason = f"Only {count} of {len(proxies)} instances of {service} have the port {port}."
        yield hop.depends(calls.NO_PORT.found(reason, service=service))
    else:
        yield hop.works(f"{service} has the port {port}.")
