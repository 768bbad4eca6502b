"""The response of `mesh why`. Its JSON is public."""

from collections.abc import Iterable, Sequence
from copy import replace
from enum import StrEnum
from typing import Self, override

from msgspec import Struct, structs
from msgspec.structs import force_setattr

from proconsul.domain.diagnosis.findings import Cause, Finding, FindingRow, Severity, sentence

DETAILS_MAX = 10
TEXT_CHARS_MAX = 400


class Verdict(StrEnum):
    """What happens to calls, from the best case to the worst."""

    WORKS = "works"
    DEPENDS = "depends"
    """The request, a split or the calling instance decides."""
    UNKNOWN = "unknown"
    FAILS = "fails"

    @property
    def severity(self) -> Severity | None:
        """The severity of a finding that has this effect."""
        return {
            Verdict.DEPENDS: Severity.WARNING,
            Verdict.UNKNOWN: Severity.UNKNOWN,
            Verdict.FAILS: Severity.CRITICAL,
        }.get(self)


class Hop(FindingRow, frozen=True):
    """One step of a call. It is a finding unless it works."""

    hop: str
    datacenter: str
    verdict: Verdict = Verdict.WORKS
    details: tuple[str, ...] = ()

    @override
    def __post_init__(self) -> None:
        FindingRow.__post_init__(self)
        force_setattr(self, "severity", self.verdict.severity)

    def works(self, reason: str) -> Self:
        return structs.replace(self, reason=reason)

    def depends(self, finding: Finding) -> Self:
        return self._with(Verdict.DEPENDS, finding)

    def unknown(self, finding: Finding) -> Self:
        return self._with(Verdict.UNKNOWN, finding)

    def fails(self, finding: Finding) -> Self:
        return self._with(Verdict.FAILS, finding)

    def _with(self, verdict: Verdict, finding: Finding) -> Self:
        return structs.replace(
            self.with_steps(finding.remedy),
            verdict=verdict,
            node=finding.node,
            part=finding.cause.component.value,
            cause=finding.cause.code,
            reason=finding.reason,
        )

    def has_cause(self, *causes: Cause) -> bool:
        """Returns True if the hop reports the code of one of these causes."""
        return any(self.cause == cause.code for cause in causes)

    def with_details(self, first: Sequence[str], total: int) -> Self:
        """Adds the first few of `total` lines."""
        rest = [f"and {total - DETAILS_MAX} more"] if total > DETAILS_MAX else []
        return structs.replace(self, details=(*map(shortened, first[:DETAILS_MAX]), *rest))


class Path(Struct, frozen=True, rename="pascal"):
    """The hops from one upstream to one target of its chain."""

    target: str
    verdict: Verdict
    hops: tuple[Hop, ...]
    role: str = "used"
    """`used`, `skipped` if calls fail over to a later path, or `standby` if an earlier one takes them.
    A path that is unused on purpose is `absent` or `drained`."""


class Report(Struct, frozen=True, rename="pascal"):
    """All paths, and the hop to look at first. `problem` is None exactly if calls work."""

    source: str
    destination: str
    datacenter: str
    verdict: Verdict
    problem: Hop | None
    paths: tuple[Path, ...]
    caveat: str = ""
    """Why real calls do not confirm the verdict `works`. It is empty for the other verdicts."""
    assumption: str = ""
    """A sentence that limits any verdict to calls that the user may not have meant. Show it first."""


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """Returns the verdict of steps that a call has to pass one after the other."""
    return max(verdicts, key=list(Verdict).index, default=Verdict.WORKS)


def mixed(verdicts: Iterable[Verdict]) -> Verdict:
    """Returns the verdict of alternatives, each of which gets some of the calls."""
    found = set(verdicts)
    if len(found) == 1:
        return found.pop()
    return Verdict.UNKNOWN if Verdict.UNKNOWN in found else Verdict.DEPENDS


def as_sentence(finding: Finding) -> Finding:
    """Returns a finding of another report, whose reason is a clause, with a reason that suits a hop."""
    return replace(finding, reason=sentence(finding.reason))


def shortened(text: str) -> str:
    """Returns the beginning of a text on one line."""
    return " ".join(text[:TEXT_CHARS_MAX].split()) + ("..." if len(text) > TEXT_CHARS_MAX else "")
