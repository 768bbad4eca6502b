"""The result of a history."""

from dataclasses import dataclass, field

from tests.support.histories.generator import History


@dataclass
class Outcome:
    history: History
    failure: str = ""
    """Empty if all invariants hold."""
    transcript: list[str] = field(default_factory=list)
    warnings: str = ""
    refused: int = 0
    """The number of steps that were refused."""
    impossible: int = 0
    counts: dict[str, int] = field(default_factory=dict)
    """Completed operations on keys, all calls, those that were due to pass, and those that failed."""
    excuses: list[str] = field(default_factory=list)
    remedies: list[str] = field(default_factory=list)
    switches: int = 0
    """How many failures of links hit a working federation, so that their detours were timed."""
    lasting: int = 0
    """How many directions of links were still broken when all invariants held."""

    def report(self) -> str:
        replay = f"Replay: python -m tests.support.histories '{self.history}'"
        return "\n".join((self.failure, "", *self.transcript, "", self.warnings, "", replay))
