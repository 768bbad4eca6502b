"""Runs the sidecar of a service: as an instance of the template unit, or by a command that is printed."""

from __future__ import annotations

from pathlib import Path

from proconsul.host import sockets, texts
from proconsul.host import system as host
from proconsul.host.installed import Installed
from proconsul.host.services.definition import Definition


def unit_of(service_id: str) -> str:
    return texts.SIDECAR_UNIT + service_id


def token_path(machine: Installed, service_id: str) -> Path:
    return machine.folder / (texts.SERVICE_TOKEN_PREFIX + service_id)


def command(machine: Installed, service: Definition) -> list[str]:
    """Returns the command for another service manager."""
    return [
        host.program(), "connect", "envoy", "-sidecar-for", service.id,
        "-token-file", str(token_path(machine, service.id)),
        *sockets.envoy_flags(machine.config, machine.directory, service.id),
    ]  # fmt: skip
