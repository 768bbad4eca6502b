"""Moves an external service from a sidecar of its own into the shared Envoy. It needs no server."""

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host import system as host
from proconsul.host import units
from proconsul.host.changes.actions import DeleteEmptyDirectory, DeleteFile
from proconsul.host.changes.executor import Executor
from proconsul.host.drain import shared_hooks
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import definition, ports, proxies, shared_envoy, sidecar
from proconsul.host.services.definition import Definition
from proconsul.util.command_errors import CommandError

START_S = 30.0


def move(machine: Installed, service_id: str, report: Progress) -> Definition:
    """Returns the instance as a member. Raises `CommandError`, `ProconsulError` and `OSError`.

    The sidecar's unit runs this before its start, and starts its own Envoy only after an error.
    """
    path = definition.path_of(machine.folder, service_id)
    with host.locked(machine.folder, report):
        if (service := definition.read(path)) is None:
            raise CommandError(
                f"{service_id} was not added to this machine: see {machine.command('status')}"
            )
        if not service.shared_envoy:
            _check_movable(machine, service)
            _register(machine, service)
        if machine.has_units:
            sidecar.start(SHARED_ID, report)
            _retire_unit(sidecar.unit_of(service_id), report)
        service = definition.read(path) or service
    if machine.has_units:
        try:
            instances = proxies.shared_instances(machine, {service.id: service.token})
            shared_hooks.after_start(instances, START_S)
        except CommandError as error:
            report(f"==> Warning: {error}")
    return service


def _check_movable(machine: Installed, service: Definition) -> None:
    if not shared_envoy.can_share(host.read(definition.path_of(machine.folder, service.id))):
        raise CommandError(
            f"{service.id} keeps its own sidecar. Only a service with -external can share an Envoy,"
            " unless you have given it upstreams, transparent mode or envoy_* settings"
        )
    if machine.has_units:
        ours = units.drop_in(sidecar.unit_of(service.id))
        if others := sorted(set(ours.parent.glob("*.conf")) - {ours}):
            raise CommandError(
                f"{service.id} keeps its own sidecar, because {others[0]} would no longer apply"
            )
    elif ports.hosts_at(service.sidecar_port):
        raise CommandError(f"The sidecar of {service.id} still listens: first stop it")


def _register(machine: Installed, service: Definition) -> None:
    """The shared Envoy takes the port over, so the service's own sidecar has to stop first."""
    agent = machine.agent(AgentTokenKind.AGENT_MASTER).agent
    agent.info()
    unit = sidecar.unit_of(service.id)
    if machine.has_units and units.show(unit, "SubState") != "condition":
        units.stop(unit)
    shared_envoy.write_digest(machine, service, shared_envoy.ensure_secret(machine))
    try:
        agent.reload()
    except ApiError:
        shared_envoy.write_digest(machine, service, "")
        if machine.has_units:
            units.start(unit)
        raise


def _retire_unit(unit: str, report: Progress) -> None:
    """It must not stop the unit, which may be running this command."""
    if (path := units.drop_in(unit)).exists():
        host.run("systemctl", "disable", "--no-reload", unit)
        Executor(report, report).run([DeleteFile(path), DeleteEmptyDirectory(path.parent)])
