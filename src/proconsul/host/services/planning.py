"""Turns the options of `services add` into a definition that fits the machine. It changes nothing."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import replace

from proconsul.agent.tokens import AgentTokenKind
from proconsul.cli.command import out
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.enrolment.grants import name_problem
from proconsul.host import system as host
from proconsul.host.installed import Installed
from proconsul.host.services import definition, sidecar
from proconsul.host.services.definition import Definition, Upstream
from proconsul.util.command_errors import CommandError, UsageError


def plan(machine: Installed, name: str, parsed: Parsed) -> Definition:
    """Returns the instance with all its ports, and any earlier token. Raises `CommandError`."""
    service_id = parsed["id"] or name
    if problem := name_problem(service_id):
        raise UsageError(f'-id "{service_id}" {problem}')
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
    if old and not parsed.given.keys() & {"port", "check", "upstream"}:
        return old
    if not (old or parsed["id"] or parsed["port"]):
        refuse_name_of_instances(machine, name)
    wanted = _from_flags(name, service_id, parsed)
    for other in instances_of(machine, name):
        if other.port == wanted.port and other.id != service_id:
            raise CommandError(
                f"The instance {other.id} has the port {other.port}: give {service_id} its own -port"
            )
    ports = machine.config.ports
    if wanted.port in (ports.http, ports.grpc, ports.server):
        raise CommandError(
            f"The port {wanted.port} is the agent's own: give that of the application"
        )
    for row in wanted.upstreams:
        _warn_of_unknown_place(machine.agent(AgentTokenKind.DNS), row)
    others = machine.agent(AgentTokenKind.DNS).get("/v1/agent/services")
    own = [others.pop(service_id + suffix, None) for suffix in ("", SIDECAR_SUFFIX)]
    if any(own) and not (old or sidecar.token_path(machine, service_id).exists()):
        raise CommandError(
            f"This agent has a service {service_id} that was registered in another way: first deregister it"
        )
    first, last = ports.sidecar_range
    service = wanted.with_ports(old, definition.ports_of(others.values()), range(first, last + 1))
    return replace(service, token=old.token if old else "")


def instances_of(machine: Installed, name: str) -> list[Definition]:
    """Returns the added instances of a service on this machine."""
    return [row for row in definition.read_all(machine.folder) if row.name == name]


def refuse_name_of_instances(machine: Installed, name: str) -> None:
    """Raises `CommandError`, listing the IDs, if the machine has instances of this service.

    If a name selected an instance with another ID, a repeated removal would remove the new version.
    """
    if ids := ", ".join(row.id for row in instances_of(machine, name)):
        raise CommandError(f"No instance has the ID {name}. Give the ID of one of these: {ids}")


def _warn_of_unknown_place(agent: Client, row: Upstream) -> None:
    """A machine's tokens may read the imported services, but not the peerings."""
    if row.datacenter and row.datacenter not in agent.get("/v1/catalog/datacenters"):
        out(
            f"==> Warning: there is no datacenter {row.datacenter} yet."
            f" For a peer, write {row.label}.peer"
        )
    with suppress(ApiError):  # older servers lack peering
        if row.peer and not agent.get("/v1/catalog/services", {"peer": row.peer}):
            out(
                f"==> Warning: there is no peering {row.peer} yet, or nothing is imported from it."
                " Check the name with `proconsul peering list`"
            )


def _from_flags(name: str, service_id: str, parsed: Parsed) -> Definition:
    if not 0 < parsed["port"] < 1 << 16:
        raise UsageError("Give the application's port with -port, from 1 to 65535")
    if not re.fullmatch(r"(/[!-~]*)?", parsed["check"]):
        raise UsageError("-check must be a path without spaces, such as /health")
    upstreams = tuple(
        Upstream.parse(text) for value in parsed["upstream"] for text in value.split(",")
    )
    if len({row.label for row in upstreams}) < len(upstreams):
        raise UsageError("Give each -upstream only once")
    return Definition(name, service_id, parsed["port"], parsed["check"], upstreams)
