"""Runs the parts that have waited longest, within a budget of time.

A fresh checkout knows earlier runs only from the published page, so all runs are read as its rows.
"""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from scripts.release_check.parts import Part
from scripts.release_check.results import PUBLISHED, ROW, TABLE_HEAD, Verdict, render_row
from scripts.release_check.runner import ReleaseCheck

_LATER_RUNS = "## Later runs"


@dataclass(frozen=True, slots=True)
class LastRun:
    """A part's last finished run, including the runs that it continued. The default means none."""

    start: str = ""
    """The time as "YYYY-MM-DD HH:MM"."""
    minutes: float = 0.0
    """The expected duration. A failure never lowers it, because it may have ended the run early."""
    sizes: dict[str, str] = field(default_factory=dict)
    """The conditions for which that duration holds, without the seed."""


def last_runs(page: str) -> dict[str, LastRun]:
    """Returns the last run of each part that has finished one, by name."""
    finished: dict[str, LastRun] = {}
    begun: dict[str, LastRun] = {}
    for row in sorted(ROW.finditer(page), key=lambda row: row["start"]):
        name = row["part"]
        earlier = begun.get(name, LastRun()) if "passed earlier" in row["details"] else LastRun()
        minutes = earlier.minutes + float(row["minutes"])
        sizes = dict(re.findall(r"\b(?!SEED=)(\w+)=([^, ]+)", row["details"]))
        begun[name] = run = LastRun(earlier.start or row["start"], minutes, sizes)
        if row["verdict"] in (Verdict.PASSED, Verdict.SKIPS):
            finished[name] = run
        elif row["verdict"] == Verdict.FAILED:
            minutes = max(minutes, finished.get(name, run).minutes)
            finished[name] = LastRun(run.start, minutes, sizes)
    return finished


def extended_page(check: ReleaseCheck, parts: list[Part]) -> str:
    """Returns the published page, followed by the runs of this checkout that it lacks."""
    page = (check.root / PUBLISHED).read_text()
    rows = (render_row(part.name, run) for part in parts for run in check.runs(part))
    lines = [row for row in rows if row not in page]
    if lines and _LATER_RUNS not in page:
        note = "The summary and the lists above do not include these runs."
        lines = ["", _LATER_RUNS, "", note, "", *TABLE_HEAD, *lines]
    return page + "".join(f"{line}\n" for line in lines)


def write_extended_page(check: ReleaseCheck, parts: list[Part]) -> Path:
    """Writes that page beside the logs, since a change of the checkout would invalidate running parts."""
    path = check.directory / Path(PUBLISHED).name
    path.write_text(extended_page(check, parts))
    return path


def run_oldest(
    check: ReleaseCheck,
    parts: list[Part],
    minutes: float,
    clock: Callable[[], float] = time.monotonic,
) -> list[Part]:
    """Runs the oldest parts that are expected to end within `minutes`, and returns them.

    No part is interrupted. `clock` returns seconds.
    """
    deadline = clock() + 60 * minutes
    known = last_runs(extended_page(check, parts))
    executed = []
    for part in sorted(parts, key=lambda part: known.get(part.name, LastRun()).start):
        last = known.get(part.name, LastRun())
        if 60 * last.minutes < deadline - clock():
            if check.run(part, last.sizes):
                executed.append(part)
        elif last.minutes >= minutes:
            needed = math.floor(last.minutes) + 1
            print(f"{part.name}: left out, needs {needed} minutes; it last ran on {last.start}")
    return executed
