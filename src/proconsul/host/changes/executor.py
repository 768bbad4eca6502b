"""Applies a plan, which is a list of actions from a pure function, or only describes it.

The executor undoes nothing. A planner orders its actions so that a repeated command finishes an
interrupted one.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.host.credentials import Credentials
from proconsul.host.progress import Progress
from proconsul.settings.agent import AgentConfig


class HostAction(ABC):
    """One step of a plan. Its methods may raise `CommandError`, `ProconsulError` and `OSError`."""

    @abstractmethod
    def describe(self) -> str | None:
        """Returns its line in a dry run, which must have no secret. Returns None for a message."""

    @abstractmethod
    def apply(self, executor: Executor) -> None:
        """Makes the change."""

    def check(self, executor: Executor) -> None:  # noqa: B027 - most actions have nothing to check
        """Runs the part of `apply` that changes nothing, so that a dry run finds the same errors."""


@dataclass(eq=False, repr=False)
class Executor:
    """Runs one plan, and holds the results that its actions pass to later ones."""

    report: Progress
    warn: Progress
    is_dry_run: bool = False
    confirms: Callable[[str], bool] = lambda _question: False
    """Asks the operator, and returns True for a yes. Without a terminal it returns False."""
    own_invitation: InvitationLine = field(init=False)
    """Set by `InviteSelf`."""
    credentials: Credentials = field(init=False)
    """Set by the action that creates them or enrols the machine. A plan never contains them."""
    config: AgentConfig = field(init=False)
    """Set by `LoadSettings`."""
    steps: list[str] = field(init=False, default_factory=list)
    """Set by a dry run: the descriptions of the actions, in order. They have no secret."""

    def run(self, plan: Sequence[HostAction]) -> None:
        """Applies the actions in order until one raises. A dry run checks and reports them instead."""
        if not self.is_dry_run:
            for action in plan:
                action.apply(self)
            return
        for action in plan:
            action.check(self)
        self.steps = list(filter(None, (action.describe() for action in plan)))
        outlook = "take these steps:" if self.steps else "do nothing."
        self.report(f"==> Nothing was changed. Without -dry-run, the command would {outlook}")
        for number, step in enumerate(self.steps, 1):
            self.report(f"{number:>3}. {step}")
