"""Plans the sockets, the units and the start of a machine whose credentials are written."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import override

from proconsul.config.load import load_config
from proconsul.domain.enrolment.machines import (
    EDGE,
    EDGE_SERVICE,
    GATEWAY,
)
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host import sockets, texts
from proconsul.host import system as host
from proconsul.host.changes.actions import Announce, CreateSocketDirectories, WriteFile
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.changes.unit_files import StartUnits, StopUnit
from proconsul.host.setup import entrance
from proconsul.host.setup.devices import PrepareDevices
from proconsul.host.setup.observation import MachineState, SystemState
from proconsul.host.setup.readiness import wait_until_ready
from proconsul.host.setup.spec import EDGE_READY_PORT, HOST_DNS, MachineSpec
from proconsul.host.texts import AGENT_UNIT, DNS_UNIT, GATEWAY_UNIT
from proconsul.host.unit_roles import UNIT_ROLES, units_of
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port, reachable_host
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import GATEWAY_PORT


def plan_startup(
    installed: MachineState, desired: MachineSpec, config: AgentConfig
) -> Iterator[HostAction]:
    """Yields the last actions of `setup`. `config` has the agent's future ports and domain."""
    yield from _plan_sockets(installed, desired)
    yield from entrance.plan_files(installed, desired)
    yield LoadSettings(desired.config)
    yield PrepareDevices(desired)
    if (system := installed.system) is None:
        return
    yield from _plan_units(system, desired)
    wants_dns = HOST_DNS not in desired.declined and config.addresses.dns
    if not wants_dns:
        yield from system.unit_files.plan_removal(DNS_UNIT)
    elif system.resolved_is_active:
        address, port = config.addresses.dns[0]
        drop_in = texts.dns_drop_in(host_port((reachable_host(address), port)), config.domain)
        yield from system.unit_files.plan_install({DNS_UNIT: drop_in})
    if not desired.starts_units:
        return
    own = (AGENT_UNIT, *(role.unit for role in units_of(desired.roles)))
    names = (*own, *(texts.SIDECAR_UNIT + name for name in system.services))
    yield from (StopUnit(unit) for unit in names if unit in installed.unprotected_units)
    yield StartUnits(names)
    if desired.proxy_url and not installed.proxy_url and system.unit_files.drop_in(GATEWAY_UNIT):
        yield RestartGateway()
    yield Announce(f"Started {' and '.join(own)}")
    if wants_dns and (system.resolved_is_active or system.unit_files.drop_in(DNS_UNIT)):
        yield StartHostDns()
    yield WaitUntilReady(desired)


def _plan_sockets(installed: MachineState, desired: MachineSpec) -> Iterator[HostAction]:
    if installed.system:
        yield CreateSocketDirectories(has_gateway=GATEWAY in desired.roles)
    text = texts.sockets_config(sockets.agent_directory(desired.directory))
    if installed.sockets_text == text:
        return
    yield WriteFile(desired.config / texts.SOCKETS_FILE, text, desired.config_mode)
    if installed.agent_file is None:
        return
    if installed.system and installed.system.unit_files.runs_systemd:
        yield StopUnit(AGENT_UNIT)
    else:
        yield Announce(
            "Envoys now use Unix sockets. Restart the agent, and then each Envoy with its new"
            " command. `proconsul services add NAME` prints that of a sidecar"
        )


def _plan_units(system: SystemState, desired: MachineSpec) -> list[HostAction]:
    files = system.unit_files
    drop_ins = {AGENT_UNIT: texts.AGENT_DROP_IN}
    for name in (*system.services, SHARED_ID):
        drop_ins[texts.SIDECAR_UNIT + name] = texts.sidecar_drop_in(name, files.program)
    if command := gateway_command(desired, files.program):
        command += ["-token-file", str(desired.config / texts.GATEWAY_TOKEN_FILE)]
        drop_ins[GATEWAY_UNIT] = texts.gateway_drop_in(command)
    if command := edge_command(desired, files.program):
        drop_ins[texts.EDGE_UNIT] = texts.edge_drop_in([*command, "-token-file", "-"])
    if command := entrance.command(desired, files.program):
        drop_ins[texts.SSH_UNIT] = texts.ssh_drop_in(
            [*command, "-token-file", "-"], desired.ssh_port
        )
    plan = files.plan_install(drop_ins)
    for role in UNIT_ROLES:
        if role.unit not in drop_ins:
            plan += files.plan_removal(role.unit)
    return plan


def edge_command(spec: MachineSpec, program: str) -> list[str] | None:
    """Returns the edge's command without its token and its sockets, or None for other machines."""
    if EDGE not in spec.roles:
        return None
    command = [
        program, "connect", "envoy", "-gateway=api", "-register", "-service", EDGE_SERVICE,
        "-address", host_port((spec.address_template, EDGE_READY_PORT)),
        "-envoy-ready-bind-address", spec.address_template,
        "-envoy-ready-bind-port", str(EDGE_READY_PORT),
        # Visitors do not follow the check, so its failure must not end the sites.
        "-deregister-after-critical", "0s",
    ]  # fmt: skip
    for address in spec.wildcard_hosts:
        command += ["-bind-address", f"{'ipv6' if ':' in address else 'ipv4'}={address}"]
    return command


def gateway_command(spec: MachineSpec, program: str) -> list[str] | None:
    """Returns the gateway's command without its token and its sockets, or None for other machines."""
    if spec.wan_address is None:
        return None
    lan = host_port((spec.address_template, GATEWAY_PORT))
    is_direct = spec.wan_address == (spec.machine.address, GATEWAY_PORT)
    command = [
        program, "connect", "envoy", "-gateway=mesh", "-register", "-expose-servers",
        # A gateway can be critical while there is no leader, and a running Envoy never registers again.
        "-deregister-after-critical=0s",
        "-address", lan,
        "-wan-address", lan if is_direct else host_port(spec.wan_address),
    ]  # fmt: skip
    listeners = (("", GATEWAY_PORT), *spec.wan_listeners) if spec.wan_listeners else ()
    for number, (address, port) in enumerate(listeners):
        name = f"wan{number}" if number else "lan"
        command += [
            "-bind-address",
            f"{name}={host_port((address or spec.address_template, port))}",
        ]
    return command


@dataclass(frozen=True)
class LoadSettings(HostAction):
    config: Path

    @override
    def describe(self) -> str:
        return f"Validate the settings in {self.config}"

    @override
    def apply(self, executor: Executor) -> None:
        executor.config = load_config(["-config-dir", str(self.config)]).config


@dataclass(frozen=True)
class RestartGateway(HostAction):
    """Ends the direct connections. systemd finishes this even if it cuts the operator's SSH session."""

    @override
    def describe(self) -> str:
        return f"Restart {GATEWAY_UNIT}, so that all its connections pass the proxy"

    @override
    def apply(self, executor: Executor) -> None:
        host.run("systemctl", "try-restart", GATEWAY_UNIT)


@dataclass(frozen=True)
class StartHostDns(HostAction):
    """Starts the unit that configures systemd-resolved. The agent works without it, so it may fail."""

    @override
    def describe(self) -> str:
        return f"Enable and start {DNS_UNIT}, so that systemd-resolved asks the agent"

    @override
    def apply(self, executor: Executor) -> None:
        config = executor.config
        try:
            host.run("systemctl", "enable", "--now", DNS_UNIT)
        except CommandError:
            executor.report(
                f"==> Warning: systemd-resolved was not configured. See `journalctl -u {DNS_UNIT}`"
            )
        else:
            executor.report(
                "==> Programs on this machine can look up the services of"
                f" {config.datacenter} as NAME.service.{config.domain.rstrip('.')}"
            )


@dataclass(frozen=True)
class WaitUntilReady(HostAction):
    """Waits for the agent. The secrets of its first start are needed until it has created those tokens."""

    spec: MachineSpec

    @override
    def describe(self) -> str | None:
        if self.spec.wait_s <= 0:
            return None
        return (
            f"Wait up to {self.spec.wait_s:g} s until the machine works, and then delete any"
            f" {self.spec.config / texts.FIRST_START_FILE}"
        )

    @override
    def apply(self, executor: Executor) -> None:
        spec = self.spec
        config = executor.config
        if config.bootstrap_expect or not (config.server or config.join_lan.retry_join):
            executor.report(
                f"==> {config.node_name} will be ready when the servers of {spec.datacenter} are set up"
            )
        elif spec.wait_s > 0:
            wait_until_ready(spec, config, spec.wait_s, executor.report)
            (spec.config / texts.FIRST_START_FILE).unlink(missing_ok=True)
