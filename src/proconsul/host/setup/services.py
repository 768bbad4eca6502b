"""Starts the agent and the gateway of a machine whose files are written, and waits until they work."""

from __future__ import annotations

import shlex
from contextlib import suppress
from pathlib import Path

from proconsul.cli.command import out
from proconsul.client import ApiError
from proconsul.domain.enrolment.machines import GATEWAY_SERVICE
from proconsul.host import sockets, texts, units
from proconsul.host import system as host
from proconsul.host.setup.readiness import wait_until_ready
from proconsul.host.setup.spec import GATEWAY_PORT, HOST_DNS, MachineSpec
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port, reachable_host
from proconsul.util.command_errors import CommandError


def _commands(spec: MachineSpec) -> dict[str, list[str]]:
    """Returns the command lines by the names of their units, without the addresses of sockets."""
    program = host.program()
    commands = {texts.AGENT_UNIT: [program, "agent", "-config-dir", str(spec.config)]}
    if spec.wan_address:
        address = spec.machine.address
        lan = host_port((spec.address_template(), GATEWAY_PORT))
        wan = lan if spec.wan_address == (address, GATEWAY_PORT) else host_port(spec.wan_address)
        commands[texts.GATEWAY_UNIT] = [
            program, "connect", "envoy", "-gateway=mesh", "-register", "-expose-servers",
            "-address", lan,
            "-wan-address", wan,
            "-token-file", str(spec.config / texts.GATEWAY_TOKEN_FILE),
        ]  # fmt: skip
    return commands


def write_units(spec: MachineSpec, config: AgentConfig) -> None:
    """Installs the units that the machine needs, and removes the others."""
    units.install(texts.AGENT_UNIT, texts.AGENT_DROP_IN)
    for name in added_services(spec.config):
        units.install(texts.SIDECAR_UNIT + name, texts.sidecar_drop_in(name))
    if command := _commands(spec).get(texts.GATEWAY_UNIT):
        units.install(texts.GATEWAY_UNIT, texts.gateway_drop_in(command))
    else:
        units.remove(texts.GATEWAY_UNIT)
    if HOST_DNS in spec.declined or not config.addresses.dns:
        units.remove(texts.DNS_UNIT)
    elif units.state("systemd-resolved") == "active":
        address, port = config.addresses.dns[0]
        server = host_port((reachable_host(address), port))
        units.install(texts.DNS_UNIT, texts.dns_drop_in(server, config.domain))


def added_services(config: Path) -> list[str]:
    """Returns the IDs of the instances whose sidecar has a unit."""
    files = sorted(config.glob(f"{texts.SERVICE_TOKEN_PREFIX}*"))
    names = (path.name.partition("-")[2] for path in files)
    return [name for name in names if units.drop_in(texts.SIDECAR_UNIT + name).exists()]


def _start_host_dns(config: AgentConfig) -> None:
    """The agent works without it, so a failure only causes a warning."""
    try:
        host.run("systemctl", "enable", "--now", texts.DNS_UNIT)
    except CommandError:
        out(
            f"==> Warning: systemd-resolved was not configured. See `journalctl -u {texts.DNS_UNIT}`"
        )
    else:
        out(
            "==> Programs on this machine can look up the services of"
            f" {config.datacenter} as NAME.service.{config.domain.rstrip('.')}"
        )


def print_commands(spec: MachineSpec, config: AgentConfig) -> None:
    """Prints what a service manager has to run."""
    user = "" if spec.directory else f" as the user {texts.USER}"
    out(f"==> Nothing was started. Run this{user}, and keep it running:\n")
    for name, command in _commands(spec).items():
        if name == texts.GATEWAY_UNIT:
            command.extend(sockets.envoy_flags(config, spec.directory, GATEWAY_SERVICE))
        if name == texts.GATEWAY_UNIT and spec.directory is None:
            at = command.index("-token-file")
            del command[at : at + 2]
            out(f"\n{texts.GATEWAY_BY_HAND}:\n")
        out(f"    {shlex.join(command)}")


def start(spec: MachineSpec, config: AgentConfig, wait_s: float) -> bool:
    """Starts the units. Returns True if they work, and False if it did not wait. Raises `CommandError`."""
    names = list(_commands(spec))
    sidecars = [texts.SIDECAR_UNIT + name for name in added_services(spec.config)]
    for unit in (texts.GATEWAY_UNIT, *sidecars) if spec.wan_address else sidecars:
        with suppress(ApiError):  # `status` reports an Envoy that does not respond
            if not sockets.is_protected(unit):
                units.stop(unit)
    units.start(*names, *sidecars)
    out(f"==> Started {' and '.join(names)}")
    if units.drop_in(texts.DNS_UNIT).exists():
        _start_host_dns(config)
    if config.bootstrap_expect or not (config.server or config.join_lan.retry_join):
        out(
            f"==> {config.node_name} will be ready when the servers of {spec.datacenter} are set up"
        )
        return False
    if wait_s <= 0:
        return False
    return wait_until_ready(spec, config, wait_s, out)
