"""One line of `status`."""

from dataclasses import dataclass
from typing import Self

from proconsul.domain.diagnosis.causes import machine as causes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.remedies import Clause
from proconsul.host import texts
from proconsul.host.status.observations import LocalMachine, Unobserved
from proconsul.util.quoting import without_marks


@dataclass(frozen=True, slots=True)
class StatusRow:
    subject: str
    state: str
    finding: Finding | None = None
    is_tolerated: bool = False
    """True for a finding that leaves `federation status` green, and therefore `status`, too."""

    @classmethod
    def of(cls, subject: str, finding: Finding) -> Self:
        """Returns the row whose state is the reason of the finding."""
        return cls(subject, finding.reason, finding)

    @classmethod
    def unchecked(cls, subject: str, machine: LocalMachine, gap: Unobserved) -> Self:
        """Returns the row of a part that could not be observed, which counts as a problem."""
        error = Clause(without_marks(gap.error))
        finding = machine.found(
            causes.NOT_CHECKED, "not checked", error=error, unit=texts.AGENT_UNIT
        )
        return cls.of(subject, finding)

    @property
    def is_problem(self) -> bool:
        return self.finding is not None and not self.is_tolerated
