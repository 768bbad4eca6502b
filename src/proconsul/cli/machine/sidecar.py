"""Runs the sidecar of a service: as an instance of the template unit, or by a command that is printed."""

from __future__ import annotations

import hashlib
from pathlib import Path

from proconsul.cli.machine.definition import LOOPBACK, Definition
from proconsul.cli.setup import host, texts
from proconsul.cli.setup.installed import Installed
from proconsul.cli.setup.services import url_of

USER_CHARS_MAX = 31
FIRST_ADMIN_PORT = 19100


def unit_of(service: str) -> str:
    return texts.SIDECAR_UNIT + service


def token_path(machine: Installed, service: str) -> Path:
    return machine.folder / (texts.SERVICE_TOKEN_PREFIX + service)


def drop_in(machine: Installed, service: str) -> str:
    """Returns the settings of the unit that depend on the machine."""
    addresses = machine.config.addresses
    text = (
        f"[Service]\nEnvironment=CONSUL_HTTP_ADDR={url_of(addresses.http)}"
        f" CONSUL_GRPC_ADDR={url_of(addresses.grpc)}\n"
    )
    if len(f"sidecar-{service}") > USER_CHARS_MAX:
        text += f"User=sidecar_{hashlib.sha256(service.encode()).hexdigest()[:20]}\n"
    return text


def command(machine: Installed, service: Definition) -> list[str]:
    """Returns the command for another service manager. The admin port follows from the sidecar's own."""
    config = machine.config
    admin_port = FIRST_ADMIN_PORT + service.sidecar_port - config.ports.sidecar_min_port
    return [
        host.program(), "connect", "envoy", "-sidecar-for", service.name,
        "-token-file", str(token_path(machine, service.name)),
        "-http-addr", url_of(config.addresses.http),
        "-grpc-addr", url_of(config.addresses.grpc),
        "-admin-bind", f"{LOOPBACK}:{admin_port}",
    ]  # fmt: skip
