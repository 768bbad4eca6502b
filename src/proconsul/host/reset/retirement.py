"""Asks the leader whether this machine may go, and has its access ended."""

from collections.abc import Sequence
from copy import replace
from dataclasses import dataclass
from pathlib import Path
from typing import override

import msgspec

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError
from proconsul.cluster.copies.files import has_moved
from proconsul.domain.enrolment.retirement import RetireRequest
from proconsul.host import system as host
from proconsul.host import units
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.credentials import read_identity
from proconsul.host.installed import Installed
from proconsul.host.reset.dependents import own_agent
from proconsul.pki.token_claims import sign_retirement
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal

_CANNOT_DECIDE = 403, 404
"""The agent or the leader lacks the method, or the token for it. Only our own check applies then."""


@dataclass(eq=False, repr=False)
class Retirement:
    """The requests of one `reset`, and their outcome."""

    machine: Installed
    is_forced: bool
    is_last_server: bool
    is_retired: bool = False
    is_copy: bool = False

    def request(self, *, is_dry_run: bool) -> Refusal | None:
        """Returns why the machine has to stay, unless it is forced. A server needs the leader's consent."""
        request = RetireRequest(
            dry_run=is_dry_run, force=self.is_forced, may_be_last=self.is_last_server
        )
        try:
            reason = self._send(request)
        except (CommandError, ProconsulError, OSError) as error:
            is_unasked = isinstance(error, ApiError) and error.status in _CANNOT_DECIDE
            if is_unasked or not self.machine.config.server:
                return None
            reason = f"no leader has agreed that this server may go ({error}): repeat the command"
        return Refusal(reason) if reason and not self.is_forced else None

    def _send(self, request: RetireRequest) -> str:
        """Returns the leader's objection, or ""."""
        machine = self.machine
        if machine.config.agent_ca.enabled:
            with host.as_owner(machine.directory):
                certificate, key = read_identity(Path(machine.config.data_dir))
                request = replace(request, may_be_copy=has_moved(Path(machine.config.data_dir)))
            request = sign_retirement(request, certificate, key)
            agent = own_agent(machine)
        else:
            agent = machine.agent(AgentTokenKind.REPLICATION)
        result = agent.machine.retire(body=msgspec.to_builtins(request))
        self.is_retired = result.is_retired
        self.is_copy = result.is_copy
        return result.refusal


def refusal_error(refusal: Refusal) -> CommandError:
    """Returns the error for a `reset` that has to leave the machine as it is."""
    return CommandError(f"Nothing was changed, because {refusal.reason}. -force overrides this")


@dataclass(frozen=True, repr=False)
class RetireMachine(HostAction):
    """Runs after the sidecars have drained, for which they need their tokens."""

    retirement: Retirement
    stopped: Sequence[str] = ()
    """The units that earlier steps stop. They start again if the leader refuses."""

    @override
    def describe(self) -> str:
        return f"Ask the leader to retire {self.retirement.machine.name}"

    @override
    def apply(self, executor: Executor) -> None:
        if refusal := self.retirement.request(is_dry_run=False):
            if self.stopped:
                units.start(*self.stopped)
            raise refusal_error(refusal)
