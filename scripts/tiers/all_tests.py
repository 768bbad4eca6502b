"""`make test-all`: runs the tests that have not passed yet. Its files are in build/test-all."""

import argparse
import fcntl
import json
import os
import shlex
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from scripts.tiers import plan, results
from scripts.tiers.admission import CpuAdmission
from scripts.tiers.estimate import estimate_s
from scripts.tiers.plan import Batch, Case, Durations, Lane
from scripts.tiers.processes import PYTEST, Command, LoggedProcess, Stopwatch, run_queues
from scripts.tiers.summary import Summary, commits_since, present_revision
from tests.support.tiers import REAL_PROCESSES

DIRECTORY = Path("build/test-all")
JOURNAL = DIRECTORY / "results.jsonl"
type Phase = Mapping[Lane, Sequence[Batch]]


def main(options: argparse.Namespace, selection: Sequence[str]) -> int:
    """`selection` has arguments of pytest that select tests. Returns the exit status."""
    durations = plan.load_durations()
    if options.save_durations:
        plan.save_durations(plan.renew_durations(durations, collect([]), results.read(JOURNAL)))
        return 0
    revision = present_revision()
    since = commits_since(options.since) if options.since else []
    cases = collect(selection)
    first_result = len(results.read(JOURNAL)) if options.again else 0

    def summarise() -> Summary:
        journal = results.read(JOURNAL)[first_result:]
        return Summary([case.test for case in cases], journal, revision, since)

    if not options.summary:
        passed = set(summarise().with_outcome("passed"))
        remaining = [case for case in cases if case.test not in passed]
        phases = [
            {lane: plan.batches_of(lane, remaining, durations) for lane in lanes}
            for lanes in plan.PHASES
        ]
        where = f"since {options.since}" if since else f"on {revision}"
        print(
            f"test-all: {len(passed)} of {len(cases)} tests have passed {where}, and are left out"
        )
        _print_estimate(phases, remaining, durations, options.jobs)
        if options.estimate:
            return 0
        with tempfile.TemporaryDirectory(prefix="proconsul-packages-") as packages:
            # Otherwise each of about twenty batches would build the same packages, in a minute of CPU.
            os.environ.setdefault("PROCONSUL_PACKAGES", packages)
            BatchRunner(revision, len(remaining)).run(phases, options.jobs)
    summary = summarise()
    print(summary.as_markdown(shlex.join(selection)))
    return 0 if summary.has_passed else 1


def collect(selection: Sequence[str]) -> list[Case]:
    """Returns the selected tests. If collection fails or finds none, this exits with pytest's output."""
    with tempfile.NamedTemporaryFile("r") as listing:
        options = ["--collect-only", "-qq", "-p", "no:randomly", f"--list-to={listing.name}"]
        process = subprocess.run(
            [*PYTEST, *options, *selection],
            env={**os.environ, "PYTHONHASHSEED": "1"},
            capture_output=True,
            text=True,
            check=False,
        )
        rows = [] if process.returncode else json.load(listing)
    if not rows:
        raise SystemExit(f"{process.stdout}{process.stderr}test-all: no tests could be collected")
    return [Case(test, Lane(lane), group, is_skipped) for test, lane, group, is_skipped in rows]


def _print_estimate(
    phases: Sequence[Phase], cases: Sequence[Case], durations: Durations, jobs: int
) -> None:
    for phase in phases:
        lanes = [
            f"{sum(len(batch.cases) for batch in batches)} {lane}"
            f" ({sum(batch.seconds for batch in batches) / 60:.0f} min in all,"
            f" {sum(batch.cpu_s for batch in batches) / 60:.0f} of CPU)"
            for lane, batches in phase.items()
        ]
        print(f"test-all: {estimate_s(phase, jobs) / 60:3.0f} min for {', '.join(lanes)}")
    minutes = sum(estimate_s(phase, jobs) for phase in phases) / 60
    sources = Counter(plan.duration_of(case, durations).source for case in cases)
    basis = ", ".join(f"{source} {count}" for source, count in sources.most_common()) or "none"
    print(
        f"test-all: the estimate is {minutes:.0f} min on {plan.CORES} cores. Its sources: {basis}"
    )


class BatchRunner:
    """Runs batches, and keeps the log of each."""

    def __init__(self, revision: str, total: int) -> None:
        self._revision = revision
        self._total = total
        self._logs = DIRECTORY / f"{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
        self._batches: dict[str, Batch] = {}
        self._stopwatch = Stopwatch(interval_s=60)

    def run(self, phases: Sequence[Phase], jobs: int) -> None:
        """Returns after an interrupt too, so that the summary follows."""
        self._logs.mkdir(parents=True)
        with (DIRECTORY / "lock").open("w") as lock, suppress(KeyboardInterrupt):
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise SystemExit(
                    "test-all: it runs in this checkout already; wait for it"
                ) from None
            for phase in phases:
                queues = []
                for lane, batches in phase.items():
                    commands = [self._command(lane, batch) for batch in batches]
                    queues.append(plan.queue_of(lane, commands, jobs, CpuAdmission()))
                run_queues(queues, self._start, self._finish, self._show_progress)

    def _command(self, lane: Lane, batch: Batch) -> Command:
        name = f"{len(self._batches) + 1}-{Path(batch.files[0]).stem.removeprefix('test_')}"
        self._batches[name] = batch
        timeout = f"--timeout={300 if lane is Lane.QUICK else 1800}"
        arguments = [*PYTEST, timeout, "-raP" if lane is Lane.ALONE else "-ra", *batch.files]
        is_real = batch.files[0].startswith(REAL_PROCESSES)
        if is_real:
            arguments += ["-p", "no:randomly"]
        if lane is Lane.COMPUTING:
            arguments.insert(0, "nice")
        environment = {"PROCONSUL_QUIET_MACHINE": "1" if lane is Lane.ALONE else ""}
        return Command(name, arguments, environment, is_reproducible=not is_real)

    def _start(self, command: Command) -> LoggedProcess:
        if present_revision() != self._revision:
            print(
                "test-all: the checkout has changed, so this run stops. Make fixes in another one"
            )
            raise KeyboardInterrupt
        log = self._logs / f"{command.name}.log"
        listing = log.with_suffix(".json")
        listing.write_text(json.dumps([case.test for case in self._batches[command.name].cases]))
        options = [
            f"--only-listed={listing}",
            f"--journal={JOURNAL.absolute()}",
            f"--journal-revision={self._revision}",
            f"--journal-log={log}",
        ]
        return LoggedProcess(command, log, options)

    def _finish(self, process: LoggedProcess, status: int) -> None:
        """Prints the failures of a batch, and records those that pytest could not record.

        A test without a result counts as failed, as after a crash. If pytest has failed although each test
        has a result and none has failed, all tests of the batch count as failed.
        """
        log = str(process.log)
        recorded = [result for result in results.read(JOURNAL) if result.log == log]
        failed = [result for result in recorded if result.outcome == "failed"]
        for result in failed:
            print(f"test-all: failed: {result.test}: {result.reason} (see {log})")
        tests = {case.test for case in self._batches[process.command.name].cases}
        blamed = tests - {result.test for result in recorded}
        if not blamed and status and not failed:
            blamed = tests
        reason = f"pytest ended with status {status} in or after this test's batch"
        for test in sorted(blamed):
            results.append(
                JOURNAL, results.Result(test, "failed", reason, revision=self._revision, log=log)
            )

    def _show_progress(self, running: list[str]) -> None:
        if self._stopwatch.is_due():
            recorded = [r for r in results.read(JOURNAL) if r.log.startswith(str(self._logs))]
            progress = f"{results.format_counts(recorded)} of {self._total} after {self._stopwatch}"
            print(f"test-all: {progress}; running {', '.join(running)}")
