"""Runs the sidecar of a service: as an instance of the template unit, or by a command that is printed."""

from pathlib import Path

from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host import sockets, texts, units
from proconsul.host import system as host
from proconsul.host.changes.executor import Executor
from proconsul.host.changes.unit_files import StartUnits, UnitFiles
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress


def unit_of(service_id: str) -> str:
    return texts.SIDECAR_UNIT + service_id


def token_path(machine: Installed, service_id: str) -> Path:
    return machine.folder / (texts.SERVICE_TOKEN_PREFIX + service_id)


def start(service_id: str, report: Progress) -> None:
    """Installs and starts the unit of an instance or of `SHARED_ID`. Raises `CommandError`, `OSError`."""
    unit = unit_of(service_id)
    files = UnitFiles.observe([unit])
    plan = files.plan_install({unit: texts.sidecar_drop_in(service_id, files.program)})
    # Enabling a unit reloads systemd, which would take a good part of the time for each further device.
    is_running = service_id == SHARED_ID and units.state(unit) in ("active", "activating")
    if plan or not (is_running and units.is_enabled(unit)):
        Executor(report, report).run([*plan, StartUnits((unit,))])


def command(machine: Installed, envoy_id: str) -> list[str]:
    """Returns the command for another service manager."""
    return [
        host.program(), "connect", "envoy", "-sidecar-for", envoy_id,
        "-token-file", str(token_path(machine, envoy_id)),
        *sockets.envoy_flags(machine.config, machine.directory, envoy_id),
    ]  # fmt: skip
