"""`services add` and `services remove`: an application's token, registration and sidecar (ADR 41)."""

from __future__ import annotations

import re
import shlex

from proconsul.cli.command import command, out
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.cli.reports import only_argument
from proconsul.config.goflags import (
    Parsed,
    bool_flag,
    duration_flag,
    string_flag,
    strings_flag,
    uint_flag,
)
from proconsul.domain.enrolment.grants import name_problem
from proconsul.domain.enrolment.namesakes import SEPARATE, SHARED
from proconsul.domain.enrolment.token_claims import PROTOCOLS
from proconsul.host.installed import Installed
from proconsul.host.services import (
    definition,
    lifecycle,
    sidecar,
)
from proconsul.host.services.definition import LOOPBACK, DeclaredUpstream, Definition
from proconsul.host.services.planning import InstanceRequest
from proconsul.util.command_errors import CommandError, UsageError


@command(
    uint_flag("port", "The port at which the application listens on 127.0.0.1."),
    string_flag("id", "The ID of this instance, if the machine runs several. Default: NAME."),
    string_flag("check", "The path of an HTTP check, such as /health. Default: a TCP check."),
    strings_flag(
        "upstream",
        "A service that it calls, as NAME, NAME.DATACENTER or NAME.PEER.peer, optionally with :PORT."
        " May be repeated.",
    ),
    string_flag(
        "protocol",
        f"The protocol of all instances: {', '.join(PROTOCOLS)}. Default: the present one, or tcp.",
    ),
    bool_flag(SHARED, "The name is the same service in other datacenters, and calls fail over."),
    bool_flag(
        SEPARATE, "The name is another service in other datacenters, and no call fails over."
    ),
    bool_flag("dry-run", "Print the files, and change nothing."),
    duration_flag("wait", "How long to wait until the service works. 0 does not wait.", 60.0),
    DIR_FLAG,
    usage="NAME [options]",
)
def add(parsed: Parsed) -> None:
    """Puts an application of this machine into the mesh, also after reboots. It gets a
    token, registers the service with a check, starts its sidecar, and prints the
    addresses at which the application reaches its upstreams. Run it as root. The
    machine needs the name from its invitation or from "proconsul machines grant".

    $ proconsul services add -port 8080 -check /health api
    $ proconsul services add -port 3000 -upstream api -upstream db.dc2:5432 web

    If another datacenter has the name, say whether it is the same service:

    $ proconsul services add -port 5432 -separate db

    With -id, a new version runs beside the old one, with a sidecar of its own:

    $ proconsul services add -id api-v2 -port 8081 -check /health api

    Repeat it with all options to change the service, or with none to repair it:

    $ proconsul services add web
    """
    request = _request(parsed)
    with machine_errors(f"Error adding {request.name}"):
        machine = lifecycle.load_machine(directory_of(parsed))
        if parsed["dry-run"]:
            for path, text in lifecycle.preview(machine, request, out).items():
                out(f"# {path}\n{text}")
            return
        service = lifecycle.add(machine, request, out)
        if not machine.has_units:
            out(f"==> Registered {service.id}. Run its sidecar, and keep it running:\n")
            out(f"    {shlex.join(sidecar.command(machine, service))}\n")
        elif parsed["wait"] > 0:
            _wait_until_ready(machine, service, parsed["wait"])
    _describe(service)


@command(DIR_FLAG, usage="NAME|ID [options]")
def remove(parsed: Parsed) -> None:
    """Drains and deregisters a service from "proconsul services add", stops its sidecar,
    and deletes its files and its token. The machine keeps its grant. Run it as root.
    An instance that was added with -id is removed by that ID. Calls that are still open
    after 30 s are cut. To wait longer, first run "proconsul services drain".

    $ proconsul services remove web
    """
    name = _name(parsed)
    with machine_errors(f"Error removing {name}"):
        machine = lifecycle.load_machine(directory_of(parsed))
        lifecycle.remove(machine, name, out)
    out(f"==> Removed {name}" + ("" if machine.has_units else ". Stop its sidecar"))


def _name(parsed: Parsed) -> str:
    name = only_argument(parsed, "service")
    if problem := name_problem(name):
        raise UsageError(f'The name "{name}" {problem}')
    return name


def _request(parsed: Parsed) -> InstanceRequest:
    name = _name(parsed)
    if problem := name_problem(service_id := parsed["id"] or name):
        raise UsageError(f'-id "{service_id}" {problem}')
    if not re.fullmatch(r"(/[!-~]*)?", parsed["check"]):
        raise UsageError("-check must be a path without spaces, such as /health")
    upstreams = tuple(
        DeclaredUpstream.parse(text) for value in parsed["upstream"] for text in value.split(",")
    )
    if len({upstream.label for upstream in upstreams}) < len(upstreams):
        raise UsageError("Give each -upstream only once")
    if parsed["protocol"] not in ("", *PROTOCOLS):
        raise UsageError(f"-protocol must be one of {', '.join(PROTOCOLS)}")
    if parsed[SHARED] and parsed[SEPARATE]:
        raise UsageError("Give either -shared or -separate")
    return InstanceRequest(
        name=name,
        id=parsed["id"],
        port=parsed["port"],
        check_path=parsed["check"],
        upstreams=upstreams,
        is_repair=not parsed.given.keys() & {"port", "check", "upstream"},
        protocol=parsed["protocol"],
        choice=next((choice for choice in (SHARED, SEPARATE) if parsed[choice]), ""),
    )


def _wait_until_ready(machine: Installed, service: Definition, timeout_s: float) -> None:
    try:
        lifecycle.wait_until_ready(machine, service, timeout_s, out)
    except lifecycle.ServiceNotReadyError as error:
        _describe(service)
        raise CommandError(
            f"{service.id} is added and keeps trying, but does not work after {timeout_s:g} s:"
            f" {error}\nSee `proconsul status`"
        ) from None
    out(f"==> {service.id} is in the mesh, with the sidecar {sidecar.unit_of(service.id)}")


def _describe(service: Definition) -> None:
    name = service.name
    address = f"{LOOPBACK}:{service.port}"
    for row in service.upstreams:
        condition = (
            f"{row.peer} has exported it, and allowed {name} by an intention"
            if row.peer
            else f"`proconsul intention create {name} {row.name}`"
        )
        out(f"==> {service.id} reaches {row.label} at {LOOPBACK}:{row.port}, after {condition}")
    if not service.upstreams:
        out(f"==> Other services reach it with `proconsul services add ... -upstream {name}`")
    if not lifecycle.is_listening(service):
        out(
            f"==> Warning: nothing listens at {address} yet. {service.id} gets calls once you start it there"
        )
    if warning := definition.exposure(service, definition.outside_addresses(service)):
        out(f"==> Warning: {warning.reason}: {warning.advice}")
