"""The steps that only `reset` takes."""

import shutil
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import override

from proconsul.client import AgentAbsentError, ApiError
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.firewall import tables
from proconsul.host.installed import Installed
from proconsul.host.privileges import as_user
from proconsul.host.reset.dependents import own_agent
from proconsul.host.services import hosts_file
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError

SET_ASIDE = "set-aside-"
EXIT_S = 45.0
"""As long as the agent's unit waits for it to stop."""
POLL_S = 0.2


@dataclass(frozen=True, repr=False)
class LeaveDatacenter(HostAction):
    """Lets a running agent leave gossip and Raft, and waits until it has stopped serving."""

    machine: Installed

    @override
    def describe(self) -> str:
        return f"Let the agent leave {self.machine.config.datacenter}, if it runs"

    @override
    def apply(self, executor: Executor) -> None:
        with suppress(AgentAbsentError):
            agent = own_agent(self.machine)
            try:
                agent.agent.leave()
            except AgentAbsentError:
                return
            except ApiError as error:
                raise CommandError(
                    f"The agent has not left ({error}): stop it, and repeat the command with -force"
                ) from None
            deadline = time.monotonic() + EXIT_S
            while time.monotonic() < deadline:
                try:
                    agent.status.leader()
                except AgentAbsentError:
                    return
                except ApiError:  # It is shutting down.
                    pass
                time.sleep(POLL_S)
            raise CommandError("The agent has left, but still runs: stop it, and add -force")


@dataclass(frozen=True)
class ReloadUnits(HostAction):
    @override
    def describe(self) -> str:
        return "Let systemd read its units again"

    @override
    def apply(self, executor: Executor) -> None:
        host.run("systemctl", "daemon-reload")


@dataclass(frozen=True)
class RemoveTables(HostAction):
    names: Sequence[str]

    @override
    def describe(self) -> str:
        return f"Remove the tables {', '.join(self.names)} from nftables"

    @override
    def apply(self, executor: Executor) -> None:
        for name in self.names:
            tables.remove(name)


@dataclass(frozen=True)
class WithdrawHostNames(HostAction):
    directory: Path | None

    @override
    def describe(self) -> str:
        return f"Remove the names of upstreams from {hosts_file.path_of(self.directory)}"

    @override
    def apply(self, executor: Executor) -> None:
        hosts_file.withdraw(self.directory)


@dataclass(frozen=True)
class MoveFile(HostAction):
    """Moves a file into a private directory, which may be on another file system."""

    path: Path
    target: Path

    @override
    def describe(self) -> str:
        return f"Move {self.path} to {self.target}"

    @override
    def apply(self, executor: Executor) -> None:
        shutil.move(self.path, self.target)


@dataclass(frozen=True)
class SetAside(HostAction):
    """Moves the content of a directory into a new private one inside it, since it may be a mount point."""

    target: Path

    @override
    def describe(self) -> str:
        return f"Move the content of {self.target.parent} into {self.target}"

    @override
    def apply(self, executor: Executor) -> None:
        parent = self.target.parent
        owner = parent.stat()
        with as_user(owner.st_uid, owner.st_gid):  # The owner could plant a link for root.
            self.target.mkdir(mode=0o700, exist_ok=True)
            # While the agent's file is in place, a repeated command finishes an interrupted one.
            for path in sorted(parent.iterdir(), key=lambda path: path.name == texts.AGENT_FILE):
                if not path.name.startswith((SET_ASIDE, "lost+found")):
                    path.rename(self.target / path.name)
            for directory in (self.target, parent):
                atomic_file.sync_directory(directory)
