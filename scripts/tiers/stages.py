"""The stages of `make test` and `make ci`. A failure stops nothing, so that it hides no later failure."""

import json
import re
import tempfile
from collections.abc import Sequence
from itertools import chain
from pathlib import Path

from scripts.tiers import results
from scripts.tiers.processes import (
    PYTEST,
    SIMULATIONS,
    Command,
    LoggedProcess,
    Queue,
    Stopwatch,
    run_queues,
)
from tests.support.tiers import REAL_PROCESSES

type Stage = Sequence[Queue]
"""The queues of a stage run concurrently. The next stage starts when all have ended."""

IN_TEST = "not ci and not nightly"
IN_CI = "ci and not nightly"
FEDERATIONS = "tests/sim/federation"
SHARDS = {
    "servers": ["server", "federation", "enrolment", "state", "cluster", "reads", "audit"],
    "protocols": ["raft", "rpc", "peering", "mesh", "gossip", "net", "interfaces"],
}
"""Folders of tests/unit. Each shard is one process, since each worker of xdist would import all tests."""
_BY_FILE = ("--dist", "loadfile", "--no-loadscope-reorder", "--timeout=300")
_DOTS = re.compile(r"(?m)^[.sxXFE]+ *\[ *\d+%\]\n")
_NO_TESTS_COLLECTED = 5


def of_test(extra: Sequence[str]) -> list[Stage]:
    """Returns the stages of `make test`. Each run of pytest also gets the arguments `extra`."""

    def shard(name: str, paths: Sequence[str], niceness: int) -> Queue:
        arguments = ["nice", f"-n{niceness}", *_without_peers(IN_TEST, "-n0", *paths, *extra)]
        return Queue([Command(name, arguments, is_reproducible=True)])

    units = {name: [f"tests/unit/{part}" for part in parts] for name, parts in SHARDS.items()}
    others = _ignoring([FEDERATIONS, *chain.from_iterable(units.values())])
    # The federations compute longest. With an equal share, they would end alone, on one core.
    shorter = [shard(name, paths, 2) for name, paths in (units | {"others": others}).items()]
    return [[Queue([_lint("ruff")]), shard("federations", [FEDERATIONS], 0), *shorter]]


def of_ci(extra: Sequence[str]) -> list[Stage]:
    """Returns the stages that `make ci` adds. Linters and simulations use the time that the others leave."""

    def with_peers(name: str, marks: str, *arguments: str) -> Command:
        return Command(name, [*PYTEST, "-p", "no:randomly", "-m", marks, *arguments, *extra])

    # A test of tests/interop needs a fifth of a core on average, and a whole federation needs more.
    waiting = [
        with_peers("interop", IN_CI, "-n4", *_BY_FILE, "tests/interop"),
        with_peers("e2e", f"{IN_CI} and not alone", "-n3", *_BY_FILE, "tests/e2e"),
    ]
    units = _without_peers(IN_CI, "-n0", *_ignoring(SIMULATIONS), *extra)
    simulations = _without_peers(IN_CI, "-n2", "--timeout=900", *SIMULATIONS, *extra)
    computing = [
        Command("units", units, is_reproducible=True),
        Command("simulations", ["nice", *simulations], is_reproducible=True),
    ]
    alone = with_peers("e2e-alone", f"{IN_CI} and alone", "-p", "no:xdist", "tests/e2e")
    return [
        [Queue([_lint("console")])],  # It installs tools that tests of the console need.
        [Queue(waiting), Queue(computing), Queue([_lint("python"), _lint("types")])],
        [Queue([alone])],
    ]


def _lint(name: str) -> Command:
    return Command(f"lint-{name}", ["nice", "scripts/lint", name])


def _ignoring(folders: Sequence[str]) -> list[str]:
    return [f"--ignore={folder}" for folder in folders]


def _without_peers(marks: str, *arguments: str) -> list[str]:
    options = ["--dist", "worksteal", "--timeout=300", "-m", marks]
    return [*PYTEST, *options, *_ignoring(REAL_PROCESSES), *arguments]


def run(target: str, stages: Sequence[Stage]) -> int:
    """Prints progress, each command's output when it ends, and one last line. Returns the exit status."""
    with tempfile.TemporaryDirectory() as directory:
        report = StageReport(target, Path(directory))
        try:
            for stage in stages:
                run_queues(stage, report.start, report.finish, report.show_progress)
        finally:
            report.show_failures()
        return report.conclude()


class StageReport:
    """Starts the commands of one make target, and prints what becomes of them."""

    def __init__(self, target: str, directory: Path) -> None:
        self._target = target
        self._directory = directory
        self._journal = directory / "results.jsonl"
        self._stopwatch = Stopwatch(10 if target == "test" else 30)
        self._failed: list[str] = []

    def start(self, command: Command) -> LoggedProcess:
        log = self._directory / command.name
        options = [f"--journal={self._journal}", f"--list-to={log.with_suffix('.json')}"]
        return LoggedProcess(command, log, options if "pytest" in command.arguments else [])

    def finish(self, process: LoggedProcess, status: int) -> None:
        """Prints a command's output. A run of pytest without tests passes, since `-k` may select none."""
        name = process.command.name
        is_pytest = "pytest" in process.command.arguments
        problem = self._incompleteness(process.log.with_suffix(".json")) if is_pytest else None
        is_empty = is_pytest and status == _NO_TESTS_COLLECTED
        has_passed = is_empty or (status == 0 and problem is None)
        print(_DOTS.sub("", process.log.read_text(errors="replace")), end="")
        if problem and not is_empty:
            print(f"\n{self._target}: {name} ended with status {status}, {problem}")
        print(f"{self._target}: {name} {'passed' if has_passed else 'FAILED'}")
        if not has_passed:
            self._failed.append(name)

    def _incompleteness(self, listing: Path) -> str | None:
        """Says which selected tests lack a result. The status 0 proves nothing, as `os._exit(0)` shows."""
        try:
            selected = json.loads(listing.read_text())
        except FileNotFoundError, json.JSONDecodeError:
            return "before it had collected its tests"
        recorded = {result.test for result in results.read(self._journal)}
        missing = [test for test, *_ in selected if test not in recorded]
        if not missing:
            return None
        return f"and {len(missing)} of its tests have no result. The first is {missing[0]}"

    def show_progress(self, running: list[str]) -> None:
        if self._stopwatch.is_due():
            counts = results.format_counts(results.read(self._journal))
            print(f"{self._target}: {counts} after {self._stopwatch}; running {', '.join(running)}")

    def show_failures(self) -> None:
        """Names the failed tests. After an interrupt, nothing else does."""
        for result in results.read(self._journal):
            if result.outcome == "failed":
                print(f"{self._target}: failed: {result.test}")

    def conclude(self) -> int:
        recorded = results.read(self._journal)
        verdict = f"FAILED in {', '.join(self._failed)}" if self._failed else "passed"
        if not recorded and not self._failed:
            verdict = "FAILED, because no test was selected"
        print(f"{self._target}: {verdict}: {results.format_counts(recorded)} in {self._stopwatch}")
        return 0 if verdict == "passed" else 1
