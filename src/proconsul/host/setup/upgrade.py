"""`setup -upgrade`: corrects what an earlier version's `setup` has written. The package runs it, too.

Version 0.1.0 put the gateway's user into the agent's group, which may read the agent's secrets. Its
Envoys used TCP ports for xDS and for the admin interface (ADR 47).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from typing_extensions import override

from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.changes.actions import (
    Announce,
    CheckPrivate,
    CreateSocketDirectories,
    RunProgram,
    ShareGatewayToken,
    WriteFile,
)
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.setup.observation import SystemState, observe_system
from proconsul.host.stamp import Stamp
from proconsul.host.texts import GATEWAY_UNIT, GATEWAY_USER, USER

_RELOAD = RunProgram(("systemctl", "daemon-reload"))


def upgrade(executor: Executor) -> None:
    """Corrects this machine, unless it is up to date. Raises `CommandError`, `OSError`."""
    host.check_system(needs_systemd=False)
    system = observe_system()
    config = texts.CONFIG_DIRECTORY
    outdated = None if (config / texts.SOCKETS_FILE).exists() else Stamp.read(config)
    agent_command = units.show(texts.AGENT_UNIT, "ExecStart")
    executor.run(list(plan_upgrade(system, outdated, agent_command)))


def plan_upgrade(
    system: SystemState, outdated: Stamp | None, agent_command: str
) -> Iterator[HostAction]:
    """Yields the corrections. It does no I/O.

    `outdated` is the stamp of a machine without `sockets.hcl`. `agent_command` is the agent's
    `ExecStart`, as `systemctl show` prints it.
    """
    yield from plan_separate_users(system)
    if outdated is None:
        return
    # Other files of settings are not read here, so their owners must not keep Envoys on TCP.
    config = texts.CONFIG_DIRECTORY
    yield CheckPrivate((config, config / "tokens", config / texts.AGENT_FILE))
    # Another installation of the program may not know the setting.
    if f"path={system.unit_files.program} " in agent_command:
        yield from _move_to_sockets(system, has_gateway=GATEWAY in outdated.roles)
    else:
        yield Announce(
            "Local users can take over this machine's Envoys until you run `proconsul setup`",
            is_warning=True,
            in_dry_run=True,
        )


def _move_to_sockets(system: SystemState, *, has_gateway: bool) -> Iterator[HostAction]:
    """Plans the sockets. Envoys keep their connections, and use the sockets from their next start on."""
    yield CreateSocketDirectories(has_gateway)
    envoys = {texts.SIDECAR_UNIT + name: texts.sidecar_drop_in(name) for name in system.services}
    if earlier := system.unit_files.drop_in(GATEWAY_UNIT):
        envoys[GATEWAY_UNIT] = _with_sockets(earlier)
    for unit, text in {texts.AGENT_UNIT: texts.AGENT_DROP_IN, **envoys}.items():
        yield WriteFile(units.drop_in(unit), text)
    setting = texts.sockets_config(texts.AGENT_SOCKETS)
    yield WriteFile(texts.CONFIG_DIRECTORY / texts.SOCKETS_FILE, setting, 0o640)
    yield _RELOAD
    yield RunProgram(("systemctl", "try-restart", "--no-block", texts.AGENT_UNIT))
    if envoys:
        yield Announce(
            "Local users can take over the running Envoys until you restart them, which cuts"
            f" their connections: systemctl try-restart {' '.join(envoys)}",
            is_warning=True,
        )


def _with_sockets(drop_in: str) -> str:
    """Changes only the local addresses of the gateway, because operators were told to edit this file."""
    settings = texts.GATEWAY_RUNTIME + texts.ENVOY_SOCKETS
    for line in settings.splitlines(keepends=True):
        drop_in = drop_in.replace(line, "")
    drop_in = re.sub(r" -(http|grpc)-addr[ =]\S+", "", drop_in)
    admin = f"-admin-bind unix://{texts.admin_socket(GATEWAY_UNIT)}"
    drop_in = re.sub(r"-admin-bind[ =]\S+", admin, drop_in)
    return drop_in.replace("[Service]\n", f"[Service]\n{settings}", 1)


def plan_separate_users(system: SystemState) -> Iterator[HostAction]:
    """Yields the actions that take the gateway's user out of the agent's group."""
    if system.gateway_shares_group:
        yield from _isolate_gateway(system)
    if system.gateway_runs_as_agent:
        yield Announce(
            f"The gateway runs as {USER}, and can read the agent's keys. Set"
            f" User={GATEWAY_USER} with `systemctl edit {GATEWAY_UNIT}`",
            is_warning=True,
            in_dry_run=True,
        )


def _isolate_gateway(system: SystemState) -> Iterator[HostAction]:
    yield RunProgram(("groupadd", "--system", "--force", GATEWAY_USER))
    if system.has_gateway_token:
        yield ShareGatewayToken()
        # A drop-in also covers a unit that no package replaces, and outlasts a downgrade.
        drop_in = units.drop_in(GATEWAY_UNIT).with_name("10-isolation.conf")
        yield WriteFile(drop_in, f"[Service]\n{texts.GATEWAY_ISOLATION}")
        if not system.unit_files.runs_systemd:
            yield Announce(f"{texts.GATEWAY_BY_HAND}, and without -token-file", is_warning=True)
    if system.unit_files.runs_systemd:
        yield _RELOAD
    yield ChangeGatewayGroup()
    yield Announce(f"Moved the user {GATEWAY_USER} out of the group {USER}")


@dataclass(frozen=True)
class ChangeGatewayGroup(HostAction):
    """Gives the gateway's user its own group. The gateway starts again even if that fails."""

    @override
    def describe(self) -> str:
        return f"Move the user {GATEWAY_USER} out of the group {USER}, and restart the gateway if it runs"

    @override
    def apply(self, executor: Executor) -> None:
        # A running process keeps its group.
        if is_running := units.state(GATEWAY_UNIT) in ("active", "activating"):
            host.run("systemctl", "stop", GATEWAY_UNIT)
        try:
            # The home was /, and usermod changes the group of the files in a home.
            host.run("usermod", f"--gid={GATEWAY_USER}", "--home=/nonexistent", GATEWAY_USER)
        finally:
            if is_running:
                host.run("systemctl", "start", "--no-block", GATEWAY_UNIT)
