"""Stores the runs of each part in numbered directories, and renders them as a page. No run is overwritten."""

from __future__ import annotations

import json
import re
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path

PUBLISHED = "docs/reference/release-check.md"
ROW = re.compile(
    r"(?m)^\| `(?P<part>[^`]+)` \| \w+ \| (?P<start>[-\d :]+) \| (?P<minutes>[\d.]+)"
    r" \| (?P<verdict>[^|]+) \|(?P<details>.*)\|$"
)
TABLE_HEAD = (
    "| Part | Commit | Start (UTC) | Minutes | Result | Details |",
    "|---|---|---|---|---|---|",
)
_OLDER = "These parts were not run again. Their results say nothing about later changes."


class Verdict(StrEnum):
    PASSED = "passed"
    SKIPS = "passed with skips"
    FAILED = "failed"
    UNFINISHED = "unfinished"
    INVALID = "invalid, because the checkout changed"
    NOT_RUN = "not run"


@dataclass(slots=True)
class PartRun:
    """One execution of a part."""

    directory: Path
    commit: str
    started_s: float
    """Seconds since the epoch."""
    conditions: dict[str, str]
    """Sizes, seeds and the versions of other programs."""
    seconds: float = 0.0
    verdict: str = Verdict.UNFINISHED

    def save(self) -> None:
        """Replaces `run.json` atomically, because another shell may be reading it."""
        fields = asdict(self)
        del fields["directory"]
        temporary = self.directory / "run.new"
        temporary.write_text(json.dumps(fields))
        temporary.replace(self.directory / "run.json")

    def tests(self, wanted: str) -> dict[str, str]:
        """Returns the tests that "passed", "failed" or were "skipped", each with the reason for a skip."""
        *lines, _incomplete = (self.directory / "tests.jsonl").read_text().split("\n")
        return {
            test: reason for test, outcome, reason in map(json.loads, lines) if outcome == wanted
        }

    def passed_before(self) -> list[str]:
        """Returns the tests that this run left out, because they passed in the runs that it continues."""
        return json.loads((self.directory / "plan.json").read_text())["passed"]

    def evaluate(self, status: int) -> Verdict:
        """Returns the verdict for the exit status of make."""
        if status or self.tests("failed"):
            return Verdict.FAILED
        if not self.tests("skipped"):
            return Verdict.PASSED
        return Verdict.SKIPS if self.tests("passed") or self.passed_before() else Verdict.NOT_RUN


def load_runs(directory: Path) -> list[PartRun]:
    """Returns the runs in the directory of a part, oldest first."""
    paths = sorted(directory.glob("*/run.json"))
    return [PartRun(path.parent, **json.loads(path.read_text())) for path in paths]


def verdict_of(runs: list[PartRun]) -> str:
    """Returns the verdict of a part, which is that of its last run."""
    return runs[-1].verdict if runs else Verdict.NOT_RUN


def render(parts: Mapping[str, list[PartRun]], gates: Sequence[str], published: str) -> str:
    """Returns the page in Markdown, for the runs of all parts by name and the attempts at the gate.

    A part without runs keeps its rows of the `published` page, and counts as older.
    """
    older = [row for row in ROW.finditer(published) if parts.get(row["part"]) == []]
    older_names = {row["part"] for row in older}
    verdicts = {name: verdict_of(runs) for name, runs in parts.items() if name not in older_names}
    counts = Counter(verdicts.values())
    totals = [f"{counts[verdict]} {verdict}" for verdict in Verdict if counts[verdict]]
    summary = "; ".join([*totals, f"{len(older_names)} older"] if older else totals)
    not_run = [f"- `{name}`" for name, verdict in verdicts.items() if verdict == Verdict.NOT_RUN]
    table = [
        *TABLE_HEAD,
        *(render_row(name, run) for name, runs in parts.items() for run in runs),
    ]
    sections = {
        "The gate": [f"- {outcome}" for outcome in gates] or ["It has not run."],
        "Parts that were not run": not_run,
        "Failures": [line for part in parts.items() for line in _failures(*part)],
        "Skipped tests": [line for part in parts.items() for line in _skips(*part)],
        "Runs": table,
        "Older parts": older and [_OLDER, "", *TABLE_HEAD, *(row[0] for row in older)],
    }
    blocks = [
        "# Results of the release check",
        f"`make release-check` wrote this page. It has {len(parts)} parts: {summary}.\n"
        "The last run of a part decides its result, which holds only for the commits in its rows.",
    ]
    for title, lines in sections.items():
        blocks += [f"## {title}", "\n".join(lines) or "None."]
    return "\n\n".join(blocks) + "\n"


def render_row(name: str, run: PartRun) -> str:
    """Returns the line of the table for one run of the part `name`."""
    counts = {outcome: len(run.tests(outcome)) for outcome in ("passed", "failed", "skipped")}
    counts["passed earlier"] = len(run.passed_before())
    details = [f"{count} {outcome}" for outcome, count in counts.items() if count]
    details += [f"{key}={value}" for key, value in run.conditions.items()]
    date = time.strftime("%Y-%m-%d %H:%M", time.gmtime(run.started_s))
    cells = (
        f"`{name}`",
        run.commit,
        date,
        f"{run.seconds / 60:.1f}",
        run.verdict,
        ", ".join(details),
    )
    return f"| {' | '.join(cells)} |"


def _failures(name: str, runs: list[PartRun]) -> Iterator[str]:
    for number, run in enumerate(runs, 1):
        if run.verdict == Verdict.FAILED and not run.tests("failed"):
            yield f"- `{name}`: the command failed on {run.commit}."
        valid = [later for later in runs[number:] if later.verdict != Verdict.INVALID]
        for test in run.tests("failed"):
            commit = next((later.commit for later in valid if test in later.tests("passed")), None)
            sequel = f", and then passed on {commit}" if commit else ""
            yield f"- `{name}`: `{test}` failed on {run.commit}{sequel}."


def _skips(name: str, runs: list[PartRun]) -> Iterator[str]:
    if runs:
        for test, reason in runs[-1].tests("skipped").items():
            yield f"- `{name}`: `{test}` ({' '.join(reason.split())})"
