"""Adds an instance with its token, registration and sidecar, and removes it (docs/design/certificates.md).

The functions raise `CommandError`, `ProconsulError` and `OSError`. A repeated call finishes their work.

The machine keeps only a service definition, the token's file and a unit. These bring the service back without
the primary.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import replace
from functools import partial
from pathlib import Path

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError
from proconsul.domain.catalog.types import PASSING, SIDECAR_SUFFIX
from proconsul.domain.enrolment.token_claims import ServiceSettings
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host import system as host
from proconsul.host import texts, unit_access, units
from proconsul.host.changes.executor import Executor
from proconsul.host.changes.unit_files import UnitFiles
from proconsul.host.drain import waiting
from proconsul.host.firewall import tables
from proconsul.host.installed import Installed, checked_folder
from proconsul.host.progress import Progress
from proconsul.host.services import (
    callers,
    declared,
    definition,
    edits,
    enforcement,
    external,
    hosts_file,
    missing,
    names,
    planning,
    ports,
    service_options,
    service_tokens,
    shared_envoy,
    sidecar,
)
from proconsul.host.services.callers import AllowedUsers
from proconsul.host.services.definition import Definition
from proconsul.host.services.planning import InstanceRequest
from proconsul.host.services.proxies import OpenCallsError, drain_for_removal
from proconsul.mesh.envoy_process.bootstrap import find_envoy
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError, UsageError, os_reason
from proconsul.util.printable import TEXT_CHARS_MAX, printable

POLL_S = 0.1
REPLICATION_S = 30.0
NAMES_S = 5.0


class ServiceNotReadyError(CommandError):
    """The instance is added, but does not work yet."""


def load_machine(directory: Path | None) -> Installed:
    """Returns this machine, if it can have sidecars."""
    with host.locked(checked_folder(directory)):  # Another command may be deleting a file.
        machine = Installed.load(directory)
    if not machine.config.agent_ca.enabled:
        raise CommandError(
            "Only a machine with the managed CA can prove its identity: see docs/how-to/manual-setup.md"
        )
    if not machine.config.addresses.grpc:
        raise CommandError(f"Sidecars need ports.grpc, which a file in {machine.folder} disables")
    return machine


def preview(
    machine: Installed, request: InstanceRequest, report: Progress, users: Sequence[str] = ()
) -> dict[Path, str]:
    """Returns what `add` would write to each file, without the token. It changes nothing."""
    service = planning.plan(machine, request, report)
    is_shared = shared_envoy.should_share(machine, service)
    service = replace(service, shared_envoy="<the digest of its secret>" if is_shared else "")
    secret = "<the service's token>"
    document = edits.with_edits(machine.folder, replace(service, token=secret))
    files = {
        definition.path_of(machine.folder, service.id): document,
        sidecar.token_path(machine, service.id): secret + "\n",
    }
    if is_shared:
        files[sidecar.token_path(machine, SHARED_ID)] = "<the secret of the shared Envoy>\n"
    files |= dict.fromkeys(_tls_copies(machine, service, request), "<a copy of your TLS files>\n")
    allowed = _allowed_users(machine, planning.effective(machine, service), users)
    if not allowed.is_everybody:
        files[callers.path_of(machine.folder, service.id)] = allowed.text
    if machine.has_units:
        drop_in = texts.sidecar_drop_in(service.envoy_id, host.program())
        files[units.drop_in(sidecar.unit_of(service.envoy_id))] = drop_in
    addresses = {
        name: names.address_of(row) for row in service.upstreams for name in row.host_names
    }
    if addresses:
        lines = hosts_file.with_entries(b"", addresses).decode()
        files[hosts_file.path_of(machine.directory)] = lines
    return files


def add(
    machine: Installed, request: InstanceRequest, report: Progress, users: Sequence[str] = ()
) -> Definition:
    """Registers or changes an instance, and starts its unit. Returns it with the chosen ports.

    `users` are the values of `-allow-user`.
    """
    service_tokens.wait_for_own_tokens(machine)
    with host.locked(machine.folder, report):
        service = planning.plan(machine, request, report)
        is_shared = shared_envoy.should_share(machine, service)
        merged = planning.effective(machine, service)
        settings = service_options.requested(machine, service, request.protocol, request.choice)
        allowed = _allowed_users(machine, merged, users)
        try:
            with callers.kept_on_failure(machine.folder, service.id, report):
                _guard_ports(machine, merged, allowed, report)
                digest = shared_envoy.ensure_secret(machine) if is_shared else ""
                service = replace(service, shared_envoy=digest)
                merged = replace(merged, shared_envoy=digest)
                external.write_copies(_tls_copies(machine, service, request), _file_mode(machine))
                _install(machine, service, settings, report, may_grant=request.may_grant)
        finally:
            _delete_unused_tls_copies(machine, service.id)
            _delete_unused_rules(machine, service.id)
            shared_envoy.disable_if_unused(machine)
        missing.forget(machine, service.id)
        _publish_names(machine, report)
    if settings.protocol and machine.is_in_branch():
        report(
            f"==> The protocol {settings.protocol} holds in this branch. Callers in other datacenters follow"
            f" the service-defaults of {service.name} at the centre, so set it there, too"
        )
    if settings.choice:
        report(f"==> {service_options.summary(machine, settings)}")
    return merged


def remove(
    machine: Installed,
    service_id: str,
    report: Progress,
    *,
    timeout_s: float = waiting.TIMEOUT_S,
    is_forced: bool = False,
) -> None:
    """Drains and deregisters an instance, and deletes its files. The last one revokes the shared token.

    If calls outlast the timeout, nothing is deleted unless `is_forced`.
    """
    path = definition.path_of(machine.folder, service_id)
    token_path = sidecar.token_path(machine, service_id)
    with host.locked(machine.folder, report):
        is_missing = any(row.id == service_id for row in missing.read(machine))
        if not ((service := definition.read(path)) or token_path.exists() or is_missing):
            planning.refuse_declared(machine, service_id)
            planning.refuse_name_of_instances(machine, service_id)
            raise CommandError(
                f"{service_id} was not added to this machine: see {machine.command('status')}"
            )
        # The agent must be running to deregister the service.
        machine.agent(AgentTokenKind.AGENT_MASTER).agent.info()
        missing.forget(machine, service_id)
        if service:
            if service_id in declared.read_state(machine).adopted:
                report(f"==> The site's entry has adopted {service_id}, so only its files go")
            else:
                _drain(machine, service_id, timeout_s, report, is_forced=is_forced)
            path.unlink()
        edits.delete_base(machine.folder, service_id)
        _publish_names(machine, report)
        try:
            _reload(machine)
        finally:
            if machine.directory is None:
                unit = sidecar.unit_of(service_id)
                Executor(report, report).run(UnitFiles.observe([unit]).plan_removal(unit))
        shared_envoy.disable_if_unused(machine)
        _delete_unused_tls_copies(machine, service_id)
        _delete_unused_rules(machine, service_id)
        # This file goes last, so that a repeated command still knows the token.
        secrets = {host.read(token_path).strip(), service.token if service else ""}
        if unused := secrets - {""} - {row.token for row in definition.read_all(machine.folder)}:
            service_tokens.retire(machine, unused)
        token_path.unlink(missing_ok=True)


def _drain(
    machine: Installed, service_id: str, timeout_s: float, report: Progress, *, is_forced: bool
) -> None:
    _publish_names(machine, report, leaving_id=service_id)
    try:
        drain_for_removal(machine, service_id, timeout_s, report)
    except OpenCallsError as error:
        if not is_forced:
            raise CommandError(
                f"Nothing was removed, because {error}. Repeat the command to wait longer, add -force to"
                f" cut them, or keep the service with {machine.command(f'services undrain {service_id}')}"
            ) from None
        report(f"==> Warning: {error}, and are cut")


def _allowed_users(machine: Installed, service: Definition, named: Sequence[str]) -> AllowedUsers:
    if machine.directory is None:
        return callers.choose(machine.folder, service, named)
    if named:
        raise UsageError("-allow-user changes the system's firewall, so it does not work with -dir")
    return AllowedUsers(is_everybody=True)


def _guard_ports(
    machine: Installed, service: Definition, allowed: AllowedUsers, report: Progress
) -> None:
    """Installs the rules before the sidecar listens, and stores the users. Raises without a firewall."""
    if not allowed.is_everybody and (targets := callers.targets(service)):
        try:
            enforcement.enforce(machine.folder, [enforcement.GuardedInstance(service, allowed)])
        except (CommandError, OSError) as error:
            raise CommandError(
                f"No firewall keeps other local users from {targets}: {tables.reason_of(error)}."
                " Install nftables, or let every local user call with -allow-user '*'"
            ) from None
        if targets := callers.targets(
            service, with_port=not callers.is_open_to_all(service, allowed)
        ):
            report(
                f"==> {service.id}: on this machine, {allowed.describe()} may call {targets}."
                " -allow-user names others"
            )
    callers.store(machine.folder, service.id, allowed)


def _delete_unused_rules(machine: Installed, service_id: str) -> None:
    if machine.directory is None:
        if not definition.path_of(machine.folder, service_id).exists():
            callers.store(machine.folder, service_id, AllowedUsers(is_everybody=True))
        with suppress(CommandError, OSError):  # `status` reports it.
            enforcement.enforce(machine.folder)


def _file_mode(machine: Installed) -> int:
    """Returns the mode for a secret that the agent must read."""
    return 0o600 if machine.directory else 0o640


def _tls_copies(
    machine: Installed, service: Definition, request: InstanceRequest
) -> dict[Path, str]:
    given = request.external
    return external.with_copies(machine.folder, service.id, given).files if given else {}


def _delete_unused_tls_copies(machine: Installed, service_id: str) -> None:
    present = definition.read(definition.path_of(machine.folder, service_id))
    external.delete_unused_copies(machine.folder, service_id, present.external if present else None)


def _install(
    machine: Installed,
    service: Definition,
    settings: ServiceSettings,
    report: Progress,
    *,
    may_grant: bool,
) -> None:
    unit = sidecar.unit_of(service.id)
    if machine.has_units:
        unit_access.check_envoy(find_envoy())
    token_path = sidecar.token_path(machine, service.id)
    earlier = host.read(token_path).strip()
    # The instances of a service share one token, so that a deployment needs no primary.
    known = [earlier, *(row.token for row in planning.instances_of(machine, service.name))]
    token = service_tokens.obtain(machine, settings, known, report, may_grant=may_grant)
    if token != earlier:
        if machine.has_units:
            units.stop(unit)
        atomic_file.write(token_path, token + "\n")
    # Wait for replication, because the agent caches failed token lookups.
    if not _until(partial(service_tokens.works, machine, token), REPLICATION_S):
        raise ApiError(f"{machine.config.datacenter} has not copied the token from the primary")
    if not _until(partial(service_options.are_in_force, machine, settings), REPLICATION_S):
        raise ApiError(
            f"{machine.config.datacenter} has not copied the primary's config entries, or the servers"
            " are too old to store these options"
        )
    old = definition.read(definition.path_of(machine.folder, service.id))
    _register(machine, replace(service, token=token))
    if old and old.shared_envoy and not service.shared_envoy:
        # Envoy does not try again to bind a port that was in use.
        _until(lambda: not ports.hosts_at(service.sidecar_port), NAMES_S)
    if machine.has_units:
        sidecar.start(service.envoy_id, report)


def _register(machine: Installed, service: Definition) -> None:
    """Writes the definition and reloads. Rolls back a rejected file, which would prevent the next start."""
    path = definition.path_of(machine.folder, service.id)
    mode = _file_mode(machine)
    before = host.read(path)
    atomic_file.write(path, edits.with_edits(machine.folder, service), mode)
    try:
        _reload(machine)
    except ApiError:
        if before:
            atomic_file.write(path, before, mode)
        else:
            path.unlink()
        raise
    edits.save_base(machine.folder, service)


def _publish_names(machine: Installed, report: Progress, leaving_id: str = "") -> None:
    """Updates the hosts file. A failure is only reported, because the ports work without names."""
    try:
        hosts_file.publish(machine.directory, leaving_id)
    except OSError as error:
        report(
            f"==> Warning: cannot update the names in {hosts_file.path_of(machine.directory)}:"
            f" {os_reason(error)}. Correct this, and run {machine.command('services names')}"
        )


def _reload(machine: Installed) -> None:
    machine.agent(AgentTokenKind.AGENT_MASTER).agent.reload()


def _until(condition: Callable[[], bool], timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while not (is_met := condition()) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    return is_met


def wait_until_ready(
    machine: Installed, service: Definition, timeout_s: float, report: Progress
) -> None:
    """Waits for the sidecar and the catalog. Raises `ServiceNotReadyError` after the timeout."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            _check_ready(machine, service, report)
            return _wait_for_names(machine, service, report)
        except ServiceNotReadyError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(POLL_S)


def _wait_for_names(machine: Installed, service: Definition, report: Progress) -> None:
    """Waits for the new listeners of a running sidecar, and warns of names that do not work."""
    aliases = [(alias, row.is_udp) for row in service.upstreams for alias in row.aliases]
    _until(lambda: all(ports.is_bound(alias, is_udp=is_udp) for alias, is_udp in aliases), NAMES_S)
    _publish_names(machine, report)
    for upstream in service.upstreams:
        problem = hosts_file.name_problem(machine.directory, upstream)
        if problem and not hosts_file.interception(upstream):  # The summary reports that.
            report(f"==> Warning: {problem}. See `proconsul status`")


def _check_ready(machine: Installed, service: Definition, report: Progress) -> None:
    """Raises `ServiceNotReadyError`. The application itself may start later."""
    of_upstreams = (ports.hosts_at(row.port, is_udp=row.is_udp) for row in service.upstreams)
    if not (ports.hosts_at(service.sidecar_port) and all(of_upstreams)):
        raise ServiceNotReadyError("its sidecar does not listen")
    has_own_unit = machine.has_units and not service.shared_envoy
    if has_own_unit and units.state(sidecar.unit_of(service.id)) == "activating":
        raise ServiceNotReadyError("its sidecar is still starting")
    ids = {service.id, service.id + SIDECAR_SUFFIX}
    listed = machine.agent(AgentTokenKind.DNS).health.node(machine.config.node_name)
    checks = [check for check in listed if check.service_id in ids]
    # The instance itself may have no check, and reaches the catalog together with its sidecar.
    if service.id + SIDECAR_SUFFIX not in {check.service_id for check in checks}:
        raise ServiceNotReadyError("the catalog does not have it")
    if any(check.type == "maintenance" for check in checks):
        report(f"==> Warning: {service.id} is drained or in maintenance. See `proconsul status`")
        return
    for check in checks:
        if check.status != PASSING and (not service.port or ports.is_listening(service)):
            output = printable(" ".join(check.output[:TEXT_CHARS_MAX].split())) or "no result yet"
            raise ServiceNotReadyError(f"the check {check.check_id} is {check.status}: {output}")
