"""`services add` and `services remove`: an application's token, registration and sidecar (ADR 41)."""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from proconsul.agent.tokens import AgentTokenKind
from proconsul.cli.command import command, out
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.cli.reports import only_argument
from proconsul.client import ApiError
from proconsul.config.goflags import (
    Parsed,
    bool_flag,
    duration_flag,
    string_flag,
    strings_flag,
    uint_flag,
)
from proconsul.domain.catalog.types import PASSING, SIDECAR_SUFFIX
from proconsul.domain.enrolment.grants import name_problem
from proconsul.domain.enrolment.token_claims import ServiceSettings
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.installed import Installed
from proconsul.host.services import definition, planning, service_options, service_tokens, sidecar
from proconsul.host.services.definition import LOOPBACK, Definition
from proconsul.host.services.proxies import drain_for_removal
from proconsul.mesh.envoy_process.bootstrap import find_envoy
from proconsul.runtime import atomic_file
from proconsul.runtime.listeners import listeners
from proconsul.util.command_errors import CommandError, UsageError

POLL_S = 0.2
REPLICATION_S = 30.0


@command(
    uint_flag("port", "The port at which the application listens on 127.0.0.1."),
    string_flag("id", "The ID of this instance, if the machine runs several. Default: NAME."),
    string_flag("check", "The path of an HTTP check, such as /health. Default: a TCP check."),
    strings_flag(
        "upstream",
        "A service that it calls, as NAME, NAME.DATACENTER or NAME.PEER.peer, optionally with :PORT."
        " May be repeated.",
    ),
    *service_options.FLAGS,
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
    name = _name(parsed)
    with machine_errors(f"Error adding {name}"):
        machine = _enrolled(parsed)
        if machine.lacks_sockets():
            raise CommandError(
                f"The agent has no Unix sockets for sidecars yet: first run {machine.command('setup')}"
            )
        with host.locked(machine.folder):
            service = planning.plan(machine, name, parsed)
            settings = service_options.requested(machine, service, parsed)
            if parsed["dry-run"]:
                for path, text in _preview(machine, service).items():
                    out(f"# {path}\n{text}")
                return
            _install(machine, service, settings)
        if settings.choice:
            out(f"==> {service_options.summary(machine, settings)}")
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
        machine = _enrolled(parsed)
        path = definition.path_of(machine.folder, name)
        token_path = sidecar.token_path(machine, name)
        with host.locked(machine.folder):
            if not ((service := definition.read(path)) or token_path.exists()):
                planning.refuse_name_of_instances(machine, name)
                raise CommandError(
                    f"{name} was not added to this machine: see {machine.command('status')}"
                )
            # The agent must be running to deregister the service.
            machine.agent(AgentTokenKind.AGENT_MASTER).get("/v1/agent/self")
            if service:
                drain_for_removal(machine, name)
                path.unlink()
            try:
                _reload(machine)
            finally:
                if machine.directory is None:
                    units.remove(sidecar.unit_of(name))
            # This file goes last, so that a repeated command still knows the token.
            secrets = {host.read(token_path).strip(), service.token if service else ""}
            if unused := secrets - {row.token for row in definition.read_all(machine.folder)}:
                service_tokens.retire(machine, unused)
            token_path.unlink(missing_ok=True)
    out(f"==> Removed {name}" + ("" if machine.has_units else ". Stop its sidecar"))


def _name(parsed: Parsed) -> str:
    name = only_argument(parsed, "service")
    if problem := name_problem(name):
        raise UsageError(f'The name "{name}" {problem}')
    return name


def _enrolled(parsed: Parsed) -> Installed:
    machine = Installed.load(directory_of(parsed))
    if not machine.config.agent_ca.enabled:
        raise CommandError(
            "Only a machine with the managed CA can prove its identity: see docs/how-to/manual-setup.md"
        )
    if not machine.config.addresses.grpc:
        raise CommandError(f"Sidecars need ports.grpc, which a file in {machine.folder} disables")
    return machine


def _preview(machine: Installed, service: Definition) -> dict[Path, str]:
    secret = "<the service's token>"
    files = {
        definition.path_of(machine.folder, service.id): replace(service, token=secret).encode(),
        sidecar.token_path(machine, service.id): secret + "\n",
    }
    if machine.has_units:
        files[units.drop_in(sidecar.unit_of(service.id))] = texts.sidecar_drop_in(service.id)
    return files


def _install(machine: Installed, service: Definition, settings: ServiceSettings) -> None:
    unit = sidecar.unit_of(service.id)
    if machine.has_units:
        find_envoy()
    token_path = sidecar.token_path(machine, service.id)
    earlier = host.read(token_path).strip()
    # The instances of a service share one token, so that a deployment needs no primary.
    known = [earlier, *(row.token for row in planning.instances_of(machine, service.name))]
    token = service_tokens.obtain(machine, settings, known)
    if token != earlier:
        if machine.has_units:
            units.stop(unit)
        atomic_file.write(token_path, token + "\n")
    # Wait for replication, because the agent caches failed token lookups.
    if not _until(partial(service_tokens.works, machine, token), REPLICATION_S):
        raise ApiError(f"{machine.config.datacenter} has not copied the token from the primary")
    if not _until(partial(service_options.are_in_force, machine, settings), REPLICATION_S):
        raise ApiError(f"{machine.config.datacenter} has not copied the primary's config entries")
    _register(machine, replace(service, token=token))
    if machine.has_units:
        units.install(unit, texts.sidecar_drop_in(service.id))
        units.start(unit)


def _register(machine: Installed, service: Definition) -> None:
    """Writes the definition and reloads. Rolls back a rejected file, which would prevent the next start."""
    path = definition.path_of(machine.folder, service.id)
    mode = 0o600 if machine.directory else 0o640
    before = host.read(path)
    atomic_file.write(path, service.encode(), mode)
    try:
        _reload(machine)
    except ApiError:
        if before:
            atomic_file.write(path, before, mode)
        else:
            path.unlink()
        raise


def _reload(machine: Installed) -> None:
    machine.agent(AgentTokenKind.AGENT_MASTER).put("/v1/agent/reload")


def _until(condition: Callable[[], bool], timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while not (is_met := condition()) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    return is_met


def _wait_until_ready(machine: Installed, service: Definition, timeout_s: float) -> None:
    if not _until(lambda: not _problem(machine, service), timeout_s):
        _describe(service)
        raise CommandError(
            f"{service.id} is added and keeps trying, but does not work after {timeout_s:g} s:"
            f" {_problem(machine, service)}\nSee `proconsul status`"
        )
    out(f"==> {service.id} is in the mesh, with the sidecar {sidecar.unit_of(service.id)}")


def _problem(machine: Installed, service: Definition) -> str:
    """Returns why the service is not ready, or "". The application itself may start later."""
    if not all(map(listeners, (service.sidecar_port, *(row.port for row in service.upstreams)))):
        return "its sidecar does not listen"
    if machine.has_units and units.state(sidecar.unit_of(service.id)) == "activating":
        return "its sidecar is still starting"
    ids = {service.id, service.id + SIDECAR_SUFFIX}
    listed = machine.agent(AgentTokenKind.DNS).get(f"/v1/health/node/{machine.config.node_name}")
    checks = [row for row in listed if row["ServiceID"] in ids]
    if {row["ServiceID"] for row in checks} != ids:
        return "the catalog does not have it"
    if any(row["Type"] == "maintenance" for row in checks):
        out(f"==> Warning: {service.id} is drained or in maintenance. See `proconsul status`")
        return ""
    failing = (
        f"the check {row['CheckID']} is {row['Status']}"
        for row in checks
        if row["Status"] != PASSING
    )
    return next(failing, "") if listeners(service.port) else ""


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
    if not listeners(service.port):
        out(
            f"==> Warning: nothing listens at {address} yet. {service.id} gets calls once you start it there"
        )
    if warning := definition.exposure(service):
        out(f"==> Warning: {warning}")
