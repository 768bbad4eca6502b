"""A pytest plugin that runs the remaining tests of a part, and records each outcome as soon as it is known.

It reads `plan.json` in the directory of the run, and appends `[test, outcome, reason]` to `tests.jsonl`.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--release-run", type=Path, help="the directory of a run of release-check")


def pytest_configure(config: pytest.Config) -> None:
    directory = config.getoption("release_run")
    config.pluginmanager.register(
        TestSelection(**json.loads((directory / "plan.json").read_text()))
    )
    if not hasattr(config, "workerinput"):  # Workers of xdist send their reports to the controller.
        config.pluginmanager.register(OutcomeLog(directory / "tests.jsonl"))


class TestSelection:
    """Leaves out the files of other parts, and the tests that have passed."""

    def __init__(self, files: list[str], passed: list[str]) -> None:
        self._files = set(files)
        self._passed = set(passed)

    @pytest.hookimpl(tryfirst=True)
    def pytest_make_collect_report(
        self, collector: pytest.Collector
    ) -> pytest.CollectReport | None:
        """Unlike `pytest_ignore_collect`, this also applies to files on the command line."""
        if (
            self._files
            and isinstance(collector, pytest.Module)
            and collector.nodeid not in self._files
        ):
            return pytest.CollectReport(collector.nodeid, "passed", None, [])
        return None

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.nodeid not in self._passed]

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """A part may have been interrupted after its last test."""
        if self._passed and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK


class OutcomeLog:
    """Records outcomes. A test has passed only if its teardown has passed too."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._called: set[str] = set()

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._append(report)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed or (report.when == "teardown" and report.nodeid in self._called):
            self._append(report)
        elif report.when == "call":
            self._called.add(report.nodeid)

    def _append(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        reason = ""
        if hasattr(report, "wasxfail"):
            reason = f"expected failure: {report.wasxfail}"
        elif report.skipped:
            reason = report.longrepr[2].removeprefix("Skipped: ")
        with self._path.open("a") as file:
            print(json.dumps([report.nodeid, report.outcome, reason]), file=file)
