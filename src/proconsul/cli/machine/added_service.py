"""What `services add` prints about an instance: the addresses to call, and warnings."""

import shlex
from collections.abc import Iterator
from ipaddress import ip_address

from proconsul.cli.command import out
from proconsul.domain.mesh.device_ports import PortList
from proconsul.domain.mesh.intentions.repair import DeniedCall
from proconsul.domain.mesh.intentions.types import MATCH_DESTINATION, MATCH_SOURCE
from proconsul.host.installed import Installed
from proconsul.host.services import definition, hosts_file, lifecycle, names, ports, sidecar
from proconsul.host.services.definition import LOOPBACK, Definition
from proconsul.net.local_addresses import can_bind
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError


def finish(machine: Installed, service: Definition, timeout_s: float) -> None:
    """Waits for a new instance unless the timeout is 0, and describes it. Raises `CommandError`."""
    failure = None
    if not machine.has_units:
        print_command(machine, service)
    elif timeout_s > 0:
        try:
            lifecycle.wait_until_ready(machine, service, timeout_s, out)
            # The start of its own unit may have moved it.
            present = definition.read(definition.path_of(machine.folder, service.id)) or service
            unit = sidecar.unit_of(present.envoy_id)
            out(f"==> {service.id} is in the mesh, with the sidecar {unit}")
        except lifecycle.ServiceNotReadyError as error:
            failure = error
    for message in describe(machine, service):
        out(f"==> {message}")
    if failure:
        raise CommandError(
            f"{service.id} is added and keeps trying, but does not work after {timeout_s:g} s:"
            f" {failure}\nSee `proconsul status`"
        )


def print_command(machine: Installed, service: Definition) -> None:
    """Says what another service manager has to run."""
    envoy = (
        "the shared Envoy once for all external services" if service.shared_envoy else "its sidecar"
    )
    out(f"==> Registered {service.id}. Run {envoy}, and keep it running:\n")
    out(f"    {shlex.join(sidecar.command(machine, service.envoy_id))}\n")


def describe(machine: Installed, service: Definition) -> Iterator[str]:
    """Yields the lines to print: first about the upstreams, then about the application."""
    yield from _upstreams(machine, service)
    if bind := names.bind_of(service.upstreams):
        yield from _containers(machine, service, bind)
    if service.port:
        yield from _application(machine, service)
    else:
        yield f"{service.id} has no -port, so it makes calls and accepts none"


def document(machine: Installed, service: Definition) -> dict[str, object]:
    """Returns the JSON of an instance, with the addresses of its upstreams. It has no token.

    `SidecarCommand` is what another service manager must run. It is empty if a unit runs the sidecar.
    """
    upstreams = [
        {
            "Upstream": row.label,
            "Address": host_port((row.address, row.port)),
            "HostNames": row.host_names,
        }
        for row in service.upstreams
    ]
    return {
        "Service": service.name,
        "ID": service.id,
        "Port": service.port,
        "Upstreams": upstreams,
        "SidecarCommand": [] if machine.has_units else sidecar.command(machine, service.envoy_id),
    }


def _upstreams(machine: Installed, service: Definition) -> Iterator[str]:
    name = service.name
    is_branch = bool(service.upstreams) and machine.is_in_branch()
    place = " at the centre" if is_branch else ""
    for row in service.upstreams:
        call = DeniedCall(name, machine.config.datacenter, row.name, row.datacenter, is_branch)
        # An upstream without a datacenter may lead to any.
        sides = call.narrowest_rule((MATCH_SOURCE, MATCH_DESTINATION) if row.datacenter else ())
        condition = (
            f"{row.peer} has exported it, and allowed {name} by an intention"
            if row.peer
            else f"an intention allows it, as `proconsul intention create {' '.join(sides)}`{place} does"
        )
        yield f"{service.id} reaches {row.label} at {host_port((row.address, row.port))} if {condition}"
        if problem := hosts_file.interception(row):
            yield f"Warning: {problem}. See {machine.command('status')}"
        elif endpoint := names.endpoint_of(row):
            yield f"By name, that is {endpoint}. Calls to it have the identity of {name}"
    if machine.directory and any(row.host_names for row in service.upstreams):
        path = hosts_file.path_of(machine.directory)
        yield f"With -dir, names resolve only once you add the lines of {path} to /etc/hosts"


def _containers(machine: Installed, service: Definition, bind: str) -> Iterator[str]:
    for row in service.upstreams:
        if names.bind_of([row]) == bind:
            name = names.short_name(machine, row)
            port = row.port_at(bind)
            by_name = (
                f", or at {name}:{port} with --add-host {name}:{bind}" if row.host_names else ""
            )
            yield f"A container reaches {row.label} at {host_port((bind, port))}{by_name}"
    if not ip_address(bind).is_loopback:
        yield (
            f"Warning: every container or machine that reaches {bind} can call these upstreams with"
            f" the identity of {service.name}. Give it a network of its own, and let a firewall"
            " admit only that network"
        )
    if not can_bind(bind):
        yield f"Warning: this machine does not have the address {bind}. Calls work once it appears"


def _application(machine: Installed, service: Definition) -> Iterator[str]:
    added = definition.read_all(machine.folder)
    is_local = service.address.startswith("127.") or service.address == "::1"
    if not (service.upstreams or service.is_udp_only):
        yield f"Other services reach it with `proconsul services add ... -upstream {service.name}`"
        if machine.is_in_branch():
            upstream = definition.DeclaredUpstream(service.name, machine.config.datacenter, 0)
            name = names.short_name(machine, upstream)
            yield f"Outside this branch, they need -upstream {name}:{service.name_port or service.port}"
    if service.name_port not in (0, service.port):
        yield f"For callers, the name of {service.name} has the port {service.name_port}"
    if service.external:
        security = "with TLS" if service.external.uses_tls else "and adds no TLS"
        if not service.is_udp_only:
            yield f"The sidecar of {service.id} forwards calls to {service.endpoint} {security}"
        if udp := service.external.udp_ports:
            yield (
                f"The sidecar of {service.id} sends datagrams to {PortList((), udp).at(service.address)}."
                f" Callers use -upstream {service.name}/{udp[0]}/udp, unless their intention has"
                " permissions or a JWT"
            )
        if further := service.external.further_ports:
            yield (
                f"It forwards plain TCP to the further ports {PortList(further)}. Callers name one as"
                f" {service.name}/{further[0]}, unless their intention has permissions or a JWT"
            )
        if not service.is_checked:
            yield f"{service.id} is not checked, so it gets calls even while it is down"
        elif not ports.is_listening(service):
            yield f"Warning: cannot connect to {service.endpoint}. See {machine.command('status')}"
    elif not ports.is_listening(service):
        yield (
            f"Warning: nothing listens at {service.endpoint} yet."
            f" {service.id} gets calls once you start it there"
        )
        if not is_local:
            yield "In a container, it must listen at that address or at 0.0.0.0, and not at 127.0.0.1"
        shared = {port for other in added for row in other.upstreams for _, port in row.aliases}
        if service.address == LOOPBACK and service.port in shared:
            yield f"It cannot listen at 0.0.0.0, because an upstream's name has the port {service.port}"
    if not is_local:
        yield f"Direct calls to {service.endpoint} bypass the intentions: admit only this machine there"
    if warning := ports.exposure(service, ports.outside_addresses(service, added)):
        yield f"Warning: {warning.reason}: {warning.advice}"
