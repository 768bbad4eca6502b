"""Runs parts on a clean checkout. File locks let several processes share the work."""

from __future__ import annotations

import fcntl
import json
import os
import random
import re
import shlex
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from scripts.release_check.parts import Part
from scripts.release_check.results import PUBLISHED, PartRun, Verdict, load_runs, render

NOT_INHERITED = {
    *("MAKEFLAGS", "MAKEOVERRIDES", "ARGS", "FEATURE", "MARKS", "EXPLORE", "SECONDS"),
    *("CONSUL", "PYTEST_ADDOPTS"),
}
"""These variables would change what a part runs, and the page would not show it."""


@dataclass(frozen=True, slots=True)
class ReleaseCheck:
    """One invocation in the checkout `root`. `mode` is "resume", "missing", "failed" or "again"."""

    root: Path
    mode: str = "resume"
    is_busy: bool = False
    """True if timed parts may run beside others."""
    started_s: float = field(default_factory=time.time)

    @property
    def directory(self) -> Path:
        return self.root / "build/release-check"

    def runs(self, part: Part) -> list[PartRun]:
        return load_runs(self.directory / part.name)

    def write_page(self, parts: list[Part]) -> Path:
        """Writes the page of results, and returns its path."""
        path = self.directory / "results.md"
        runs = {part.name: self.runs(part) for part in parts}
        gates, published = (
            source.read_text() if source.exists() else ""
            for source in (self.directory / "gate.log", self.root / PUBLISHED)
        )
        with self._lock("page"):
            path.write_text(render(runs, gates.splitlines(), published))
        return path

    def log_gate(self, outcome: str) -> None:
        """Adds a sentence about one attempt at the gate. The page shows all of them."""
        print(f"gate: {outcome}", flush=True)
        with self._lock("page"), (self.directory / "gate.log").open("a") as log:
            print(outcome, file=log)

    def run(self, part: Part, sizes: Mapping[str, str] | None = None) -> bool:
        """Runs a part if it is due, and returns True if it did. Raises SystemExit if the tree is dirty.

        `sizes` has values for those of the part's sizes that the user has not set.
        """
        with ExitStack() as locks:
            try:
                locks.enter_context(self._lock(part.name, fcntl.LOCK_EX | fcntl.LOCK_NB))
            except BlockingIOError:
                return False
            if not self._is_due(self.runs(part), self._require_commit()):
                return False
            if missing := missing_inputs(part):
                print(f"{part.name}: not run; give an existing path as {'=, '.join(missing)}=")
                return False
            if part.is_timed:  # Even on a busy machine, because benchmarks use the same addresses.
                locks.enter_context(self._lock("timed"))
            is_alone = part.is_timed and not self.is_busy
            locks.enter_context(self._lock("machine", fcntl.LOCK_EX if is_alone else fcntl.LOCK_SH))
            self._execute(part, self._prepare(part, sizes or {}))
            return True

    def _is_due(self, runs: list[PartRun], commit: str) -> bool:
        if not runs:
            return self.mode != "failed"
        last = runs[-1]
        if last.started_s + last.seconds > self.started_s:
            return False  # Another shell has just run it.
        is_missing = last.verdict in (Verdict.UNFINISHED, Verdict.INVALID, Verdict.NOT_RUN)
        return {
            "resume": is_missing or last.commit != commit,
            "missing": is_missing,
            "failed": last.verdict in (Verdict.FAILED, Verdict.UNFINISHED),
            "again": True,
        }[self.mode]

    def _continues(self, last: PartRun, commit: str) -> bool:
        if self.mode == "again" or last.verdict == Verdict.INVALID:
            return False
        return self.mode != "resume" or last.commit == commit

    def _prepare(self, part: Part, sizes: Mapping[str, str]) -> PartRun:
        commit = self._require_commit()
        runs = self.runs(part)
        conditions = _conditions(part, sizes)
        passed = []
        if runs and self._continues(last := runs[-1], commit):
            # A new seed or a smaller size could hide the failure.
            conditions = {key: value for key, value in conditions.items() if key not in part.sizes}
            conditions |= {
                key: value for key, value in last.conditions.items() if key in part.sizes
            }
            passed = [*last.passed_before(), *last.tests("passed")]
        if part.is_timed and self.is_busy:
            conditions["machine"] = "busy"
        directory = self.directory / part.name / f"{len(runs) + 1:03}"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "plan.json").write_text(json.dumps({"files": part.files, "passed": passed}))
        (directory / "tests.jsonl").write_text("")
        return PartRun(directory, commit, time.time(), conditions)

    def _execute(self, part: Part, run: PartRun) -> None:
        command = ["make", *shlex.split(part.arguments), f"RELEASE_RUN={run.directory}"]
        command += [
            f"{key}={Path(os.environ[name]).absolute()}" for key, name in part.inputs.items()
        ]
        command += [f"{key}={value}" for key, value in run.conditions.items() if key in part.sizes]
        inherited = os.environ.keys() - NOT_INHERITED - {*part.sizes}
        environment = {name: os.environ[name] for name in inherited}
        print(f"{part.name}: started, see {run.directory}/log", flush=True)
        run.save()
        try:
            with (run.directory / "log").open("w") as log:
                status = subprocess.call(
                    command,
                    cwd=self.root,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
            if status >= 0:  # Otherwise, a signal has interrupted it.
                run.verdict = run.evaluate(status)
        finally:
            if self._clean_commit() != run.commit:
                run.verdict = Verdict.INVALID
            run.seconds = time.time() - run.started_s
            run.save()
            print(f"{part.name}: {run.verdict} ({run.seconds:.0f} s)", flush=True)

    def _clean_commit(self) -> str | None:
        git = ["git", "--no-optional-locks", "-C", self.root]
        if subprocess.check_output([*git, "status", "--porcelain"]):
            return None
        return subprocess.check_output([*git, "rev-parse", "HEAD"], text=True)[:10]

    def _require_commit(self) -> str:
        if commit := self._clean_commit():
            return commit
        raise SystemExit("release-check: commit or remove the changes that `git status` shows")

    @contextmanager
    def _lock(self, name: str, operation: int = fcntl.LOCK_EX) -> Iterator[None]:
        path = self.directory / f"{name}.lock"
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("w") as file:
            fcntl.flock(file, operation)
            yield


def missing_inputs(part: Part) -> list[str]:
    """Returns the variables that the part needs, and that do not name an existing path."""
    paths = {name: os.environ.get(name) for name in part.inputs.values()}
    return [name for name, path in paths.items() if not (path and Path(path).exists())]


def _conditions(part: Part, sizes: Mapping[str, str]) -> dict[str, str]:
    given = {"SEED": str(random.randrange(1, 1 << 24)), **sizes, **os.environ}
    conditions = {name: given[name] for name in part.sizes if name in given}
    if name := part.inputs.get("CONSUL"):
        output = subprocess.check_output([Path(given[name]).absolute(), "version"], text=True)
        conditions["Consul"] = output.split()[1]
    if name := part.inputs.get("CHART"):
        chart = Path(given[name], "Chart.yaml").read_text()
        conditions["chart"] = re.findall(r"(?m)^version: *(\S+)", chart)[0]
    return conditions
