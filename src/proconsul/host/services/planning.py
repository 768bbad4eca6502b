"""Turns the options of `services add` into a definition that fits the machine. It changes nothing."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass, replace

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, Client
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.host import system as host
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import definition, sidecar
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.util.command_errors import CommandError, UsageError


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceRequest:
    """The instance that the operator asks for."""

    name: str
    id: str = ""
    """By default it equals `name`."""
    port: int = 0
    check_path: str = ""
    upstreams: tuple[DeclaredUpstream, ...] = ()
    is_repair: bool = False
    """True keeps the port, the check and the upstreams of an instance that exists."""
    protocol: str = ""
    choice: str = ""
    """`SHARED`, `SEPARATE` or empty. Like the protocol, it holds for all instances of the service."""


def plan(machine: Installed, request: InstanceRequest, report: Progress) -> Definition:
    """Returns the instance with all its ports, and any earlier token. Raises `CommandError`."""
    if machine.lacks_sockets():
        raise CommandError(
            f"The agent has no Unix sockets for sidecars yet: first run {machine.command('setup')}"
        )
    service_id = request.id or request.name
    old = _earlier_definition(machine, request.name, service_id)
    if old and request.is_repair:
        return old
    if not (old or request.id or request.port):
        refuse_name_of_instances(machine, request.name)
    wanted = Definition(
        name=request.name,
        id=service_id,
        port=request.port,
        check_path=request.check_path,
        upstreams=request.upstreams,
    )
    _check_port(machine, wanted)
    client = machine.agent(AgentTokenKind.DNS)
    for upstream in wanted.upstreams:
        _warn_of_unknown_place(client, upstream, report)
    others = client.agent.services()
    own = [others.pop(service_id + suffix, None) for suffix in ("", SIDECAR_SUFFIX)]
    if any(own) and not (old or sidecar.token_path(machine, service_id).exists()):
        raise CommandError(
            f"This agent has a service {service_id} that was registered in another way: first deregister it"
        )
    first, last = machine.config.ports.sidecar_range
    service = wanted.with_ports(old, definition.ports_of(others.values()), range(first, last + 1))
    return replace(service, token=old.token if old else "")


def _earlier_definition(machine: Installed, name: str, service_id: str) -> Definition | None:
    """Returns the definition with this ID. Raises `CommandError` if its file must not be replaced."""
    path = definition.path_of(machine.folder, service_id)
    old = definition.read(path)
    if old and old.name != name:
        raise CommandError(
            f"The ID {service_id} belongs to an instance of {old.name}: choose another with -id,"
            f" or run {machine.command(f'services add {old.arguments}')}"
        )
    if path.exists() and not (old and json.loads(old.encode()) == json.loads(host.read(path))):
        raise CommandError(
            f"{path} was written or edited by hand, and would be replaced: first move it away"
        )
    return old


def _check_port(machine: Installed, wanted: Definition) -> None:
    if not 0 < wanted.port < 1 << 16:
        raise UsageError("Give the application's port with -port, from 1 to 65535")
    for other in instances_of(machine, wanted.name):
        if other.port == wanted.port and other.id != wanted.id:
            raise CommandError(
                f"The instance {other.id} has the port {other.port}: give {wanted.id} its own -port"
            )
    ports = machine.config.ports
    if wanted.port in (ports.http, ports.grpc, ports.server):
        raise CommandError(
            f"The port {wanted.port} is the agent's own: give that of the application"
        )


def instances_of(machine: Installed, name: str) -> list[Definition]:
    """Returns the added instances of a service on this machine."""
    return [row for row in definition.read_all(machine.folder) if row.name == name]


def refuse_name_of_instances(machine: Installed, name: str) -> None:
    """Raises `CommandError`, listing the IDs, if the machine has instances of this service.

    If a name selected an instance with another ID, a repeated removal would remove the new version.
    """
    if ids := ", ".join(row.id for row in instances_of(machine, name)):
        raise CommandError(f"No instance has the ID {name}. Give the ID of one of these: {ids}")


def _warn_of_unknown_place(client: Client, row: DeclaredUpstream, report: Progress) -> None:
    """A machine's tokens may read the imported services, but not the peerings."""
    if row.datacenter and row.datacenter not in client.catalog.datacenters():
        report(
            f"==> Warning: there is no datacenter {row.datacenter} yet."
            f" For a peer, write {row.label}.peer"
        )
    with suppress(ApiError):  # older servers lack peering
        if row.peer and not client.catalog.services(peer=row.peer):
            report(
                f"==> Warning: there is no peering {row.peer} yet, or nothing is imported from it."
                " Check the name with `proconsul peering list`"
            )
