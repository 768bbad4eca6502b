"""Divides the tests of `make test-all` into batches, by their recorded durations.

A test's marks and folder put it into a lane. The phases run one after another, and the lanes of a
phase run concurrently:

    phase   lane        has                                       processes on two cores
    1       quick       the tests of `make test`                  4
    2       waiting     other tests that run in real time         up to 10, while CPU time is spare
    2       computing   other simulations and generated tests     2, at a low priority
    3       alone       tests that measure time                   1
"""

import csv
import os
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from scripts.tiers.admission import CpuAdmission
from scripts.tiers.processes import Command, Queue
from scripts.tiers.results import Result
from tests.support.tiers import REAL_PROCESSES

CORES = len(os.sched_getaffinity(0))
DURATIONS = Path("tests/durations.tsv")
WAITING_JOBS = min(5 * CORES, 12)
"""A waiting test needs a fifth of a core on average. The upper limit bounds the memory that they use."""
BATCH_S = 180
"""Short files share a process up to this duration, because starting pytest costs seconds."""


class Lane(StrEnum):
    QUICK = "quick"
    WAITING = "waiting"
    COMPUTING = "computing"
    ALONE = "alone"


PHASES = ((Lane.QUICK,), (Lane.WAITING, Lane.COMPUTING), (Lane.ALONE,))


def queue_of(lane: Lane, commands: Sequence[Command], jobs: int, admission: CpuAdmission) -> Queue:
    """Returns the lane's queue. At most `jobs` waiting tests run concurrently, as `admission` allows."""
    if lane is Lane.WAITING:
        return Queue(commands, jobs, admission.admit)
    return Queue(commands, {Lane.QUICK: 2 * CORES, Lane.COMPUTING: CORES, Lane.ALONE: 1}[lane])


class Case(NamedTuple):
    """A collected test."""

    test: str
    lane: Lane
    group: str = ""
    """The name in its mark `xdist_group`. Tests share a process by group, and otherwise by file."""
    is_skipped: bool = False

    @property
    def file(self) -> str:
        return self.test.partition("::")[0]


class Duration(NamedTuple):
    """The sums over the tests that one file has in one lane."""

    tests: int
    seconds: float
    cpu_s: float
    source: str
    """It is "measured" for the results of a run, and "scaled" if those were adjusted because tests have
    left the file's lane. Without a row it is "guess", and for a skipped test "skipped"."""


type Durations = Mapping[tuple[str, Lane], Duration]
_UNKNOWN = {
    Lane.QUICK: Duration(1, 0.05, 0.03, "guess"),
    Lane.WAITING: Duration(1, 30, 10, "guess"),
    Lane.COMPUTING: Duration(1, 3, 3, "guess"),
    Lane.ALONE: Duration(1, 30, 10, "guess"),
}
_UNKNOWN_WITHOUT_PEERS = _UNKNOWN | {Lane.WAITING: Duration(1, 0.5, 0.2, "guess")}


def duration_of(case: Case, durations: Durations) -> Duration:
    """Returns the test's share of its file's duration."""
    if case.is_skipped:
        return Duration(1, 0, 0, "skipped")
    guesses = _UNKNOWN if case.file.startswith(REAL_PROCESSES) else _UNKNOWN_WITHOUT_PEERS
    whole = durations.get((case.file, case.lane), guesses[case.lane])
    return Duration(1, whole.seconds / whole.tests, whole.cpu_s / whole.tests, whole.source)


def load_durations() -> Durations:
    with DURATIONS.open(newline="") as file:
        rows = list(csv.reader(file, delimiter="\t"))[1:]
    return {
        (path, Lane(lane)): Duration(int(tests), float(seconds), float(cpu_s), source)
        for path, lane, tests, seconds, cpu_s, source in rows
    }


def save_durations(durations: Durations) -> None:
    with DURATIONS.open("w", newline="") as file:
        writer = csv.writer(file, delimiter="\t", lineterminator="\n")
        writer.writerow(["file", "lane", *Duration._fields])
        writer.writerows([*key, *duration] for key, duration in sorted(durations.items()))


def renew_durations(old: Durations, cases: Iterable[Case], results: Iterable[Result]) -> Durations:
    """Returns each file's last measured duration. A file keeps its old one until all its tests have run."""
    last = {result.test: result for result in results if result.outcome != "failed"}
    files = defaultdict(list)
    for case in cases:
        files[case.file, case.lane].append(last.get(case.test))
    renewed = {key: old[key] for key in files if key in old}
    for key, runs in files.items():
        if all(runs) and any(run.outcome == "passed" for run in runs):
            seconds = round(sum(run.seconds for run in runs), 1)
            cpu_s = round(sum(run.cpu_s for run in runs), 1)
            renewed[key] = Duration(len(runs), seconds, cpu_s, "measured")
    return renewed


@dataclass(slots=True)
class Batch:
    """Tests that one process of pytest runs. They have the same lane and the same folder in `tests`."""

    cases: list[Case] = field(default_factory=list)
    seconds: float = 0.0
    cpu_s: float = 0.0

    @property
    def files(self) -> list[str]:
        return sorted({case.file for case in self.cases})


def batches_of(lane: Lane, cases: Iterable[Case], durations: Durations) -> list[Batch]:
    """Returns the batches of a lane, the longest first, so that no long one is left for the end."""
    groups = defaultdict(list)
    for case in cases:
        if case.lane is lane:
            groups[Path(case.file).parts[1], case.group or case.file].append(case)
    folders: dict[str, list[Batch]] = defaultdict(list)
    for (folder, _), members in sorted(groups.items()):
        shares = [duration_of(case, durations) for case in members]
        seconds = sum(share.seconds for share in shares)
        batches = folders[folder]
        batch = next((batch for batch in batches if batch.seconds + seconds <= BATCH_S), None)
        if batch is None:
            batch = Batch()
            batches.append(batch)
        batch.cases += members
        batch.seconds += seconds
        batch.cpu_s += sum(share.cpu_s for share in shares)
    everything = [batch for batches in folders.values() for batch in batches]
    return sorted(everything, key=lambda batch: -batch.seconds)
