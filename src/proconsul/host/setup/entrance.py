"""The steps of `setup` that concern the SSH entrance, and the Unix accounts that it replaces."""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import override

from proconsul.domain.enrolment.machines import EDGE, GATEWAY
from proconsul.host import sockets, texts
from proconsul.host import system as host
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.changes.unit_files import StopUnit
from proconsul.host.entrance import host_key
from proconsul.host.setup.observation import MachineState
from proconsul.host.setup.spec import EDGE_READY_PORT, WEB_PORTS, MachineSpec
from proconsul.host.ssh_accounts.ending import LockAccounts
from proconsul.util import socket_paths
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import GATEWAY_PORT

_OTHER_PORT = "Give the SSH entrance another port with -ssh-port"


def command(spec: MachineSpec, program: str) -> list[str] | None:
    """Returns the entrance's command without its token, or None for other machines."""
    if not spec.ssh_port:
        return None
    return [
        program, "connect", "entrance", "-listen", f":{spec.ssh_port}",
        "-host-key-file", str(spec.ssh_host_key_file), "-data-dir", str(spec.ssh_data),
        "-http-addr", f"unix://{sockets.agent_directory(spec.directory) / socket_paths.HTTP}",
    ]  # fmt: skip


def plan_check(installed: MachineState, desired: MachineSpec) -> Iterator[HostAction]:
    """Plans to check a port that the entrance does not have yet. Raises `CommandError`."""
    if not desired.ssh_port:
        return
    for owner, ports in _ports_of_other_units(installed, desired):
        if desired.ssh_port in ports:
            raise CommandError(f"The {owner} needs port {desired.ssh_port}. {_OTHER_PORT}")
    if not (installed.agent_file and installed.agent_file.stamp.ssh_port == desired.ssh_port):
        yield CheckSshPort(desired.wildcard_hosts, desired.ssh_port)


def _ports_of_other_units(
    installed: MachineState, desired: MachineSpec
) -> Iterator[tuple[str, tuple[int, ...]]]:
    """These may not run yet, so a free port proves nothing."""
    ports = installed.preview.ports
    of_clients = (ports.http, ports.https, ports.grpc, ports.grpc_tls, ports.dns)
    yield "agent", (ports.server, ports.serf_lan, ports.serf_wan, *of_clients)
    if GATEWAY in desired.roles:
        yield GATEWAY, (GATEWAY_PORT, *(port for _, port in desired.wan_listeners))
    if EDGE in desired.roles:
        yield EDGE, (*WEB_PORTS, EDGE_READY_PORT)


def plan_files(installed: MachineState, desired: MachineSpec) -> Iterator[HostAction]:
    """Plans the user and the host key. The key stays when the role goes, so that the role can return."""
    if not desired.ssh_port:
        return
    path = desired.ssh_host_key_file
    if path not in installed.paths:
        if installed.system:
            yield StopUnit(texts.SSH_UNIT)  # It would keep serving with a deleted key.
        yield CreateHostKey(path)
    if installed.system:
        yield CreateSshUser()
    yield AnnounceHostKey(path)


def plan_lock(installed: MachineState) -> Iterator[HostAction]:
    """Plans to lock the old accounts. It needs no server, so it comes before any that could refuse."""
    if installed.old_accounts:
        yield LockAccounts(installed.old_accounts)


@dataclass(frozen=True)
class CheckSshPort(HostAction):
    hosts: tuple[str, ...]
    port: int

    @override
    def describe(self) -> str:
        return f"Check that nothing listens at port {self.port}"

    @override
    def apply(self, executor: Executor) -> None:
        self.check(executor)

    @override
    def check(self, executor: Executor) -> None:
        remedy = f"{_OTHER_PORT}. `ss -ltnp sport {self.port}` names a program that has this one"
        for address in self.hosts:
            host.check_port((address, self.port), remedy)


@dataclass(frozen=True)
class CreateHostKey(HostAction):
    path: Path

    @override
    def describe(self) -> str:
        return f"Create the host key of the SSH entrance in {self.path}"

    @override
    def apply(self, executor: Executor) -> None:
        host_key.create(self.path)


@dataclass(frozen=True)
class CreateSshUser(HostAction):
    @override
    def describe(self) -> str:
        return (
            f"Ensure that the user {texts.SSH_USER} exists, and can read {texts.SSH_HOST_KEY_FILE}"
        )

    @override
    def apply(self, executor: Executor) -> None:
        host.create_ssh_user()
        shutil.chown(texts.SSH_HOST_KEY_FILE, "root", texts.SSH_USER)
        texts.SSH_HOST_KEY_FILE.chmod(0o640)


@dataclass(frozen=True)
class AnnounceHostKey(HostAction):
    """It also finds a damaged key before the entrance starts."""

    path: Path

    @override
    def describe(self) -> None:
        return None

    @override
    def apply(self, executor: Executor) -> None:
        executor.report(
            f"==> The host key of the SSH entrance is {host_key.fingerprint(self.path)}"
        )
