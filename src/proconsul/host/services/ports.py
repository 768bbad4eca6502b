"""Chooses the ports of a sidecar, and observes who listens on this machine."""

from collections.abc import Collection, Iterable, Sequence
from copy import replace

from proconsul.client import models
from proconsul.domain.diagnosis.causes.machine import APPLICATION_EXPOSED
from proconsul.domain.diagnosis.findings import Finding
from proconsul.host.services.definition import LOOPBACK, Definition
from proconsul.host.services.external import accepts_connections
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.runtime.listeners import listeners
from proconsul.util.address import Address
from proconsul.util.command_errors import CommandError

UPSTREAM_PORTS = range(20000, 21000)
CONNECT_S = 1.0
WILDCARDS = frozenset({"0.0.0.0", "::"})


def hosts_at(port: int, *, is_udp: bool = False) -> set[str]:
    """Returns the IP addresses at which any program listens with this port."""
    return {str(listener.address) for listener in listeners(port, is_udp=is_udp)}


def is_bound(address: Address, *, is_udp: bool = False) -> bool:
    """Returns True if a program listens at exactly this address."""
    return address[0] in hosts_at(address[1], is_udp=is_udp)


def is_occupied(address: Address, *, is_udp: bool = False) -> bool:
    """Returns True if a program listens at this address, or with its port at all addresses."""
    return bool(hosts_at(address[1], is_udp=is_udp) & {address[0], *WILDCARDS})


def _is_occupied_on_loopback(port: int, *, is_udp: bool = False) -> bool:
    return bool(hosts_at(port, is_udp=is_udp) & {LOOPBACK, "::1", *WILDCARDS})


def with_ports(
    service: Definition, old: Definition | None, taken: set[int], sidecar_ports: range
) -> Definition:
    """Chooses the missing ports, and keeps those of `old`. `taken` has the ports of other services.

    Raises `CommandError` if a port is in use.
    """
    kept = {row.label: row.port for row in old.upstreams} if old else {}
    upstreams = [replace(row, port=row.port or kept.get(row.label, 0)) for row in service.upstreams]
    sidecar_port = old.sidecar_port if old else 0
    taken = taken | {service.port, sidecar_port}
    for row in (row for row in upstreams if row.port):
        is_new = row.port not in kept.values()
        if row.port in taken or (is_new and _is_occupied_on_loopback(row.port, is_udp=row.is_udp)):
            host_name = row.with_port(f"{row.callee}.mesh.consul")
            raise CommandError(
                f"The port {row.port} is in use: choose another with -upstream {row.label}:PORT, or"
                f" give it only to the upstream's name with -upstream {host_name}:{row.port}."
                " Each instance needs its own, so that its calls do not depend on another's sidecar"
            )
        taken.add(row.port)
    # An application that still calls a dropped upstream must not reach another service there.
    taken.update(kept.values())
    chosen = tuple(
        replace(row, port=row.port or _take(UPSTREAM_PORTS, taken, is_udp=row.is_udp))
        for row in upstreams
    )
    return replace(
        service, upstreams=chosen, sidecar_port=sidecar_port or _take(sidecar_ports, taken)
    )


def _take(ports: range, taken: set[int], *, is_udp: bool = False) -> int:
    for port in ports:
        if port and port not in taken and not hosts_at(port, is_udp=is_udp):
            taken.add(port)
            return port
    raise CommandError(f"No port from {ports.start} to {ports.stop - 1} is free: remove a service")


def ports_of(registrations: Collection[models.AgentService]) -> set[int]:
    """Returns the ports of services and of their upstreams, except for those on other hosts."""
    proxies = [service.proxy for service in registrations]
    external_ids = {
        proxy.destination_service_id
        for proxy in proxies
        if ExternalTarget.from_config(proxy.config, proxy.local_service_port)
    }
    ports = {service.port for service in registrations if service.id not in external_ids}
    return ports | {upstream.local_bind_port for proxy in proxies for upstream in proxy.upstreams}


def is_listening(service: Definition) -> bool:
    """Returns True if the application has opened its port."""
    if service.address == LOOPBACK:
        return _is_occupied_on_loopback(service.port)
    # The sockets of a container are not in this machine's table.
    return accepts_connections((service.address, service.port), CONNECT_S)


def outside_addresses(service: Definition, added: Iterable[Definition]) -> list[str]:
    """Returns the other addresses at which an application on the loopback listens.

    The sidecars of the `added` services may use the same port for their upstreams, and do not count.
    """
    if service.address != LOOPBACK or service.is_udp_only:
        return []
    aliases = {alias for other in added for row in other.upstreams for alias in row.aliases}
    hosts = {str(row.address) for row in listeners(service.port) if not row.address.is_loopback}
    return sorted(host for host in hosts if (host, service.port) not in aliases)


def exposure(service: Definition, outside: Sequence[str]) -> Finding | None:
    """Returns the warning about an application with these `outside_addresses`, or None without any."""
    if not outside:
        return None
    reason = (
        f"{service.id} also listens on {' and '.join(outside)}, where calls bypass the intentions"
    )
    return APPLICATION_EXPOSED.found(reason, values={"address": service.endpoint})
