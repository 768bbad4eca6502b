"""The journal of test results. Several processes append to it, one line of JSON for each test."""

import json
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Result:
    """One run of one test, with its set-up and teardown."""

    test: str
    outcome: str
    """It is "passed", "failed" or "skipped". An expected failure counts as skipped."""
    reason: str = ""
    seconds: float = 0.0
    cpu_s: float = 0.0
    """A process that the test has started counts once it has ended, so only a file's sum is exact."""
    revision: str = ""
    log: str = ""
    """The path of the file with pytest's output."""


def append(journal: Path, result: Result) -> None:
    """Writes the line with one system call, so that concurrent writers do not mix their lines."""
    with journal.open("ab", buffering=0) as file:
        file.write(json.dumps(asdict(result)).encode() + b"\n")


def read(journal: Path) -> list[Result]:
    """Returns the results, oldest first. It leaves out a line that a crash has cut off."""
    results = []
    for line in journal.read_bytes().splitlines() if journal.exists() else []:
        try:
            results.append(Result(**json.loads(line)))
        except json.JSONDecodeError:
            continue
    return results


def format_counts(results: Iterable[Result]) -> str:
    """Returns a string such as "10 passed, 1 failed, 0 skipped"."""
    outcomes = Counter(result.outcome for result in results)
    return ", ".join(f"{outcomes[name]} {name}" for name in ("passed", "failed", "skipped"))
