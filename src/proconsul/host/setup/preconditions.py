"""The pure rules by which `setup` keeps a machine's key, or refuses to touch the machine."""

from collections.abc import Collection
from dataclasses import dataclass
from itertools import product
from typing import override

from proconsul.domain.enrolment.machines import (
    EDGE,
    EDGE_SERVICE,
    GATEWAY,
    SERVER,
    describe_roles,
)
from proconsul.host import system as host
from proconsul.host import unit_access
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.setup.observation import NODE_ID_FILE, RAFT_DIRECTORY, MachineState
from proconsul.host.setup.spec import EDGE_READY_PORT, WEB_PORTS, MachineSpec
from proconsul.host.stamp import Stamp
from proconsul.host.texts import AGENT_FILE
from proconsul.mesh.envoy_process.bootstrap import find_envoy
from proconsul.settings.agent import AgentConfig
from proconsul.util import defaults
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import GATEWAY_PORT


def is_enrolled(installed: MachineState, desired: MachineSpec, saved: Stamp) -> bool:
    """Returns True if the enrolment stays. A new invitation for the same roles replaces it."""
    has_key = desired.data / defaults.AGENT_CERT_FILE in installed.paths
    if not (has_key and _has_same_name(saved, desired)):
        return False
    is_repeated = saved.origin == desired.origin
    if desired.snapshot:
        return is_repeated and installed.has_raft_state
    keeps_key = saved.roles != desired.roles or is_readmission(installed, desired)
    return is_repeated or (keeps_key and not desired.starts_empty)


def is_readmission(installed: MachineState, desired: MachineSpec) -> bool:
    """Returns True if the invitation only brings current roots to a machine that was away for years.

    Its key is still listed, so it keeps that, and with it the tokens of its services. The primary refuses a
    key that it does not list. `-force` then enrols a new one.
    """
    return installed.has_expired_roots and not desired.is_forced


def _has_same_name(saved: Stamp, desired: MachineSpec) -> bool:
    return (saved.datacenter, saved.node) == (desired.datacenter, desired.machine.name)


def check_former_agent(installed: MachineState, desired: MachineSpec) -> None:
    """Raises `CommandError` unless the machine is new, or the same agent is invited or rebuilt."""
    raft = desired.data / RAFT_DIRECTORY
    if (desired.snapshot or desired.starts_empty) and installed.has_raft_state:
        raise CommandError(
            f"This server has state. If {desired.datacenter} has a leader, use `proconsul snapshot restore`."
            f" Otherwise follow docs/how-to/runbooks/lost-quorum.md, or move {raft} away"
        )
    if not installed.paths & {raft, desired.config / AGENT_FILE, desired.data / NODE_ID_FILE}:
        if desired.via and not (desired.invitation or desired.snapshot):
            raise CommandError("-via has no effect on a first server: add -join, or leave it out")
        return
    if installed.agent_file is None:
        raise CommandError(
            "This machine has an agent that was set up in another way. To start anew, stop the agent and"
            f" its proxies, and move {desired.config} and {desired.data} away"
        )
    option = f" -dir {desired.directory}" if desired.directory else ""
    anew = f"To start anew, first run `proconsul reset{option}`"
    saved = installed.agent_file.stamp
    if desired.invitation and saved.datacenter != desired.datacenter:
        raise CommandError(
            f"The invitation is for {desired.datacenter}, but this is {saved.node} in {saved.datacenter}."
            " Paste it on the machine that should join. A machine cannot change its datacenter and keep"
            f" its data. {anew}"
        )
    if not _has_same_name(saved, desired):
        raise CommandError(
            f"This machine was set up with other options: {saved.options}. Its name and its datacenter"
            f" cannot change. {anew}"
        )
    if saved.origin == desired.origin and not desired.snapshot:
        raise CommandError(
            f"This machine was set up before, but has lost its certificate in {desired.data}. Bring it back"
            f" into {desired.datacenter} with -join and a new invitation, or with -from-snapshot if no"
            f" server has its state. {anew}"
        )
    if desired.invitation and installed.system and installed.system.agent_is_active:
        raise CommandError(
            f"{saved.node} already runs as {describe_roles(saved.roles)}. To change that, name all its new"
            " roles with -role. To replace its key, first run `systemctl stop proconsul proconsul-gateway`"
        )
    if raft in installed.paths and not (
        desired.is_forced or desired.snapshot or installed.trusts_invitation
    ):
        raise CommandError(
            f"The invitation has another CA than this server, so {desired.data} may hold the state of another"
            f" cluster. {anew}. If the server only missed a rotation of the CA, add -force"
        )


def check_overrides(preview: AgentConfig, desired: MachineSpec) -> None:
    """Raises `CommandError` if one of the operator's files changes the identity of the agent."""
    machine = desired.machine
    identity = (desired.datacenter, machine.name, machine.is_server, str(desired.data))
    if (preview.datacenter, preview.node_name, preview.server, preview.data_dir) != identity:
        raise CommandError(
            f"A file in {desired.config} changes datacenter, node_name, server or data_dir: remove that"
            " setting, and use the options of this command"
        )


def plan_checks(
    preview: AgentConfig, desired: MachineSpec, running: Collection[str], held: Collection[int] = ()
) -> list[HostAction]:
    """Plans to look for the usual reasons of a failed start. Raises `CommandError`.

    The ports of the `running` roles may be in use, and so may those `held` by the gateway until its restart.
    """
    listeners = preview.addresses
    if not (listeners.http and listeners.grpc):
        raise CommandError(
            f"A file in {desired.config} disables ports.http or ports.grpc: remove that setting"
        )
    ports = [] if running else [preview.ports.serf_lan]
    if preview.server and SERVER not in running:
        ports += [preview.ports.server, preview.ports.serf_wan]
    if adds_gateway := GATEWAY in desired.roles and GATEWAY not in running:
        ports.append(GATEWAY_PORT)
    if adds_edge := EDGE in desired.roles and EDGE not in running:
        ports.append(EDGE_READY_PORT)
    addresses = [(desired.machine.address, port) for port in ports]
    if not running:
        local = (*listeners.http, *listeners.grpc, *listeners.dns)
        addresses += [address for address in local if not isinstance(address, str)]
    plan: list[HostAction] = []
    if addresses:
        needs_envoy = adds_gateway or adds_edge
        plan.append(CheckCanStart(tuple(addresses), needs_envoy, desired.starts_units))
    if adds_edge:
        plan.append(
            CheckWebPorts(
                desired.wildcard_hosts, tuple(port for port in WEB_PORTS if port not in held)
            )
        )
    return plan


def check_separate_users(installed: MachineState, desired: MachineSpec) -> None:
    """Raises `CommandError` if the gateway's user is still in the agent's group.

    Only release 0.2.0 separates the users that an earlier one has created.
    """
    if installed.system and installed.system.gateway_shares_group:
        raise CommandError(
            f"The gateway's user on this machine of {desired.datacenter} can read the agent's secrets:"
            " install proconsul 0.2.0, and run its `setup -upgrade` first"
        )


def check_edge_conflicts(installed: MachineState, desired: MachineSpec) -> None:
    """Raises `CommandError` if the machine's gateway or one of its services is in the way of its edge."""
    if EDGE not in desired.roles:
        return
    if desired.wan_address and desired.wan_address[1] in WEB_PORTS:
        raise CommandError(
            f"The edge needs the port of -wan-address {host_port(desired.wan_address)}: give the gateway"
            " another port, or set the edge up on another machine"
        )
    if installed.system and EDGE_SERVICE in installed.system.services:
        raise CommandError(
            f"A service of this machine has the ID {EDGE_SERVICE}: add it under another one, and run"
            f" `proconsul services remove {EDGE_SERVICE}`"
        )


@dataclass(frozen=True)
class CheckWebPorts(HostAction):
    hosts: tuple[str, ...]
    ports: tuple[int, ...] = WEB_PORTS

    @override
    def describe(self) -> str:
        return "Check that nothing listens at the ports 80 and 443"

    @override
    def apply(self, executor: Executor) -> None:
        self.check(executor)

    @override
    def check(self, executor: Executor) -> None:
        for address in product(self.hosts, self.ports):
            host.check_port(
                address,
                "The edge needs this port on all addresses, and root's permission to bind it."
                f" `ss -ltnp sport {address[1]}` names a program that has it, such as a web server or the"
                " sidecar of a named upstream: move that to another port, or use another machine",
            )


@dataclass(frozen=True)
class CheckCanStart(HostAction):
    addresses: tuple[Address, ...]
    needs_envoy: bool
    starts_units: bool

    @override
    def describe(self) -> str:
        envoy = "Envoy is installed, and that " if self.needs_envoy else ""
        return f"Check that {envoy}nothing listens at {', '.join(map(host_port, self.addresses))}"

    @override
    def apply(self, executor: Executor) -> None:
        self.check(executor)

    @override
    def check(self, executor: Executor) -> None:
        if self.needs_envoy:
            envoy = find_envoy()
            if self.starts_units:
                unit_access.check_envoy(envoy)
        for address in self.addresses:
            host.check_port(address)
