"""`setup` for this machine: observes it, plans its changes, and hands them to the executor."""

from collections.abc import Callable, Iterable
from contextlib import nullcontext
from typing import NamedTuple

from proconsul.domain.enrolment.machines import (
    EDGE_SERVICE,
    GATEWAY_SERVICE,
)
from proconsul.host import sockets, texts
from proconsul.host import system as host
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.setup import entrance
from proconsul.host.setup.agent_file import AgentFile
from proconsul.host.setup.observation import MachineState, observe_machine
from proconsul.host.setup.options import SetupOptions, resolve_spec
from proconsul.host.setup.planner import plan_changes
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.setup.startup import edge_command, gateway_command
from proconsul.host.setup.wan_listeners import with_listeners
from proconsul.settings.agent import AgentConfig
from proconsul.util.command_errors import CommandError


class SetupResult(NamedTuple):
    spec: MachineSpec
    config: AgentConfig
    is_first_run: bool

    def agent_command(self) -> list[str]:
        """Returns the agent's command for another service manager."""
        return [host.program(), "agent", "-config-dir", str(self.spec.config)]

    def gateway_command(self) -> list[str] | None:
        """Returns the gateway's command for another service manager, or None for other machines."""
        command = gateway_command(self.spec, host.program())
        return command and command + self._envoy_flags(GATEWAY_SERVICE, texts.GATEWAY_TOKEN_FILE)

    def edge_command(self) -> list[str] | None:
        """Returns the edge's command for another service manager, or None for other machines."""
        command = edge_command(self.spec, host.program())
        return command and command + self._envoy_flags(EDGE_SERVICE, texts.EDGE_TOKEN_FILE)

    def ssh_command(self) -> list[str] | None:
        """Returns the entrance's command for another service manager, or None for other machines."""
        command = entrance.command(self.spec, host.program())
        return command and command + self._token_flags(texts.SSH_TOKEN_FILE)

    def _envoy_flags(self, service: str, token_file: str) -> list[str]:
        addresses = sockets.envoy_flags(self.config, self.spec.directory, service)
        return self._token_flags(token_file) + addresses

    def _token_flags(self, token_file: str) -> list[str]:
        """The system's units have users that cannot enter that directory."""
        return ["-token-file", str(self.spec.config / token_file)] if self.spec.directory else []


type Planner = Callable[[MachineState, MachineSpec], Iterable[HostAction]]


def set_up(
    options: SetupOptions, executor: Executor, plan_last: Planner = lambda *_: ()
) -> SetupResult | None:
    """Makes this machine an agent, or changes it. Returns None after a dry run.

    `plan_last` adds steps for the running agent. Raises `CommandError`, `ProconsulError`, `OSError`.
    """
    if options.directory is None:
        host.check_system(needs_systemd=options.starts_units)
    config = texts.config_directory(options.directory)
    host.check_directories(config, options.directory)
    earlier = AgentFile.observe(config)
    desired = resolve_spec(options, earlier)
    with nullcontext() if executor.is_dry_run else host.locked(config, executor.report):
        # The operator may have taken long to paste the invitation.
        host.check_directories(config, options.directory)
        if AgentFile.observe(config) != earlier:
            raise CommandError(f"{config / texts.AGENT_FILE} has just changed: repeat the command")
        installed = observe_machine(desired, earlier, is_dry_run=executor.is_dry_run)
        desired = with_listeners(
            desired,
            earlier.stamp if earlier else None,
            installed.preview.ports,
            is_given=bool(options.wan_address),
        )
        executor.run([*plan_changes(installed, desired), *plan_last(installed, desired)])
    if executor.is_dry_run:
        return None
    return SetupResult(desired, executor.config, is_first_run=earlier is None)
