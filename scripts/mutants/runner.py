"""A pytest plugin that collects the tests once, and then runs some of them in a fork for each mutant."""

import gc
import json
import os
import select
import signal
import sys
import time
import zlib
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from scripts.mutants.switches import Mutant, Switchboard

TRACES = Path("build/mutants/traces.jsonl")
"""One line per test. A test is traced again when its file changes."""
HANG_S = 45.0
"""Tests hang if they take this much longer than three times their traced duration."""
LAYOUT_S = 2.0
"""A fork has to build the simulated federation that the traced tests have shared."""


class Trace(NamedTuple):
    test: str
    checksum: int
    duration_s: float
    reached: list[str]
    """The names of the mutants that the test might notice. It is empty for a test that fails anyway."""


class MutantOutcome(NamedTuple):
    is_noticed: bool
    detail: str


class MutantRunner:
    """Calls `work` instead of pytest's own loop. `work` then calls `run` for each mutant."""

    def __init__(self, board: Switchboard, work: Callable[[MutantRunner], None]) -> None:
        self._board = board
        self._work = work
        self._items: dict[str, pytest.Item] = {}
        self._traces = defaultdict[str, list[Trace]](list)
        """By the name of the mutant."""
        self._proven: set[str] = set()
        """The tests that have noticed a mutant, and that pass in a fork without one."""

    def pytest_report_teststatus(self) -> tuple[str, str, str]:
        """Keeps pytest from printing a dot for each test."""
        return "", "", ""

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("some tests could not be collected")
        self._items = {item.nodeid: item for item in session.items}
        gc.freeze()
        if missing := sorted(self._items.keys() - self._read_traces().keys()):
            print(f"Tracing {len(missing)} tests", flush=True)
            _in_fork(lambda: self._trace(missing), timeout_s=None)
        for trace in self._read_traces().values():
            for name in trace.reached:
                self._traces[name].append(trace)
        self._work(self)
        return True

    def run(self, mutant: Mutant, cap_s: float) -> MutantOutcome:
        """Runs the tests that reach a mutant until one fails, as far as their durations fit into `cap_s`."""
        traces = self._in_order(self._traces[mutant.name])
        if not traces:
            return MutantOutcome(False, "no test reaches it")
        tests, total_s = self._fitting(traces, cap_s)
        timeout_s = HANG_S + 3 * total_s
        failed = self._first_failure(tests, mutant.number, timeout_s) if tests else ""
        if failed is None:
            return MutantOutcome(True, "the tests hang")
        if not failed:
            return MutantOutcome(False, f"{len(tests)} of {len(traces)} tests pass")
        if failed not in self._proven and self._first_failure([failed], None, timeout_s) != "":
            return MutantOutcome(False, f"{failed} also fails without it")
        self._proven.add(failed)
        return MutantOutcome(True, failed)

    def _fitting(self, traces: Sequence[Trace], cap_s: float) -> tuple[list[str], float]:
        """Returns the tests that fit into `cap_s`, and their duration."""
        tests: list[str] = []
        total_s = 0.0
        built: set[object] = {None}
        for trace in traces:
            layout = self._layout_of(trace)
            cost_s = trace.duration_s + (0 if layout in built else LAYOUT_S)
            if total_s + cost_s <= cap_s:
                tests.append(trace.test)
                total_s += cost_s
                built.add(layout)
        return tests, total_s

    def _layout_of(self, trace: Trace) -> object:
        mark = self._items[trace.test].get_closest_marker("starts_from")
        return mark.args[0] if mark else None

    def _in_order(self, traces: Sequence[Trace]) -> list[Trace]:
        """Prefers fast tests, those that noticed other mutants, and those from files not yet tried."""
        earlier = Counter[str]()
        costs = {}
        for trace in sorted(traces, key=lambda trace: trace.duration_s):
            file = trace.test.partition("::")[0]
            earlier[file] += 1
            cost_s = trace.duration_s + (LAYOUT_S if self._layout_of(trace) else 0)
            weight = 0.2 if trace.test in self._proven else earlier[file] ** 0.5
            costs[trace.test] = cost_s * weight
        return sorted(traces, key=lambda trace: costs[trace.test])

    def _first_failure(self, tests: list[str], mutant: int | None, timeout_s: float) -> str | None:
        """Runs tests in a fork. Returns the first that fails, "" if all pass, and None if they hang."""

        def run_tests() -> str:
            self._board.active = mutant
            # With this option, pytest closes all fixtures after a failure.
            self._items[tests[0]].config.option.maxfail = 1
            pairs = pairwise([*tests, ""])
            return next(
                (test for test, following in pairs if not self._passes(test, following)), ""
            )

        return _in_fork(run_tests, timeout_s)

    def _trace(self, tests: Sequence[str]) -> str:
        TRACES.parent.mkdir(parents=True, exist_ok=True)
        with TRACES.open("a", encoding="utf-8") as file:
            for test, following in pairwise([*tests, ""]):
                started = time.monotonic()
                has_passed = self._passes(test, following)
                duration_s = time.monotonic() - started
                reached = [mutant.name for mutant in self._board.take_reached() if has_passed]
                if not has_passed:
                    print(f"Ignoring {test}, which fails without a mutant", flush=True)
                trace = Trace(test, _checksum(self._items[test].path), duration_s, reached)
                print(json.dumps(trace), file=file, flush=True)
        return ""

    def _passes(self, test: str, following: str) -> bool:
        item = self._items[test]
        failures = item.session.testsfailed
        item.ihook.pytest_runtest_protocol(item=item, nextitem=self._items.get(following))
        return item.session.testsfailed == failures

    def _read_traces(self) -> dict[str, Trace]:
        lines = TRACES.read_text(encoding="utf-8").splitlines() if TRACES.exists() else []
        traces = (Trace(*json.loads(line)) for line in lines)
        return {
            trace.test: trace._replace(reached=list(map(sys.intern, trace.reached)))
            for trace in traces
            if trace.test in self._items
            and trace.checksum == _checksum(self._items[trace.test].path)
        }


@cache
def _checksum(path: Path) -> int:
    return zlib.crc32(path.read_bytes())


def _in_fork(call: Callable[[], str], timeout_s: float | None) -> str | None:
    """Returns the result of `call`, or None after the timeout. No process of the fork outlives this call."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        result = "the fork crashed"
        try:
            os.setpgid(0, 0)
            result = call()
        finally:
            os.write(writer, f"{result}\n".encode())
            os._exit(0)
    os.close(writer)
    with open(reader, encoding="utf-8") as pipe:
        try:
            is_ready = select.select([pipe], [], [], timeout_s)[0]
            return pipe.readline().rstrip("\n") if is_ready else None
        finally:
            os.killpg(child, signal.SIGKILL)
            os.waitpid(child, 0)
