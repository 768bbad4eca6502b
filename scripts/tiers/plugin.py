"""The pytest plugin through which `scripts.tiers` lists and selects tests, and learns their results."""

import json
import os
import time
from pathlib import Path

import pytest

from scripts.tiers import results
from scripts.tiers.plan import Case, Lane
from scripts.tiers.processes import SIMULATIONS
from tests.support.tiers import tier_of

COMPUTING_TIMEOUT_S = 3600
"""Simulations have a low priority, so on a busy machine they outlast the timeouts that they state."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--list-to", type=Path, help="write the selected tests to this file")
    parser.addoption("--only-listed", type=Path, help="run only the tests that this file lists")
    parser.addoption("--repetitions", action="store_true", help="select the mark `explore`")
    parser.addoption("--journal", type=Path, help="append each result to this file")
    parser.addoption("--journal-revision", default="", help="the revision for these results")
    parser.addoption("--journal-log", default="", help="the path of the log for these results")


def pytest_configure(config: pytest.Config) -> None:
    # Workers of xdist send their reports to the controller.
    if config.option.journal and not hasattr(config, "workerinput"):
        config.pluginmanager.register(ResultRecorder(config))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not config.option.only_listed:
        wanted = config.option.repetitions
        items[:] = [item for item in items if (tier_of(item) == "explore") == wanted]
        return
    listed = set(json.loads(config.option.only_listed.read_text()))
    items[:] = [item for item in items if item.nodeid in listed]
    for item in items:
        if _lane_of(item) is Lane.COMPUTING:
            item.add_marker(pytest.mark.timeout(COMPUTING_TIMEOUT_S), append=False)


def pytest_collection_finish(session: pytest.Session) -> None:
    if path := session.config.option.list_to:
        path.write_text(json.dumps([_describe(item) for item in session.items]))


def _describe(item: pytest.Item) -> Case:
    group = item.get_closest_marker("xdist_group")
    is_skipped = item.get_closest_marker("skip") is not None
    return Case(item.nodeid, _lane_of(item), group.args[0] if group else "", is_skipped)


def _lane_of(item: pytest.Item) -> Lane:
    if item.get_closest_marker("alone") or item.get_closest_marker("timed"):
        return Lane.ALONE
    if tier_of(item) == "test":
        return Lane.QUICK
    return Lane.COMPUTING if item.nodeid.startswith(SIMULATIONS) else Lane.WAITING


class ResultRecorder:
    """Records a test when its teardown has ended, so an interrupted test has no result."""

    def __init__(self, config: pytest.Config) -> None:
        self._options = config.option
        self._reports: dict[str, list[pytest.TestReport]] = {}
        self._recorded_cpu_s = 0.0
        self._recorded_at_s = time.monotonic()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports.setdefault(report.nodeid, []).append(report)
        if report.failed and self._options.journal_log:
            # pytest's own report comes only after the batch, which may take an hour.
            print(f"\n{report.nodeid} has failed:\n{report.longreprtext}", flush=True)

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        """Records one test. The first one's times include the start of the process and the collection."""
        reports = self._reports.pop(nodeid)
        worst = max(reports, key=lambda report: (report.failed, report.skipped))
        cpu_s = sum(os.times()[:4])
        now_s = time.monotonic()
        result = results.Result(
            nodeid,
            worst.outcome,
            _reason_of(worst),
            seconds=round(now_s - self._recorded_at_s, 3),
            cpu_s=round(cpu_s - self._recorded_cpu_s, 3),
            revision=self._options.journal_revision,
            log=self._options.journal_log,
        )
        results.append(self._options.journal, result)
        self._recorded_cpu_s = cpu_s
        self._recorded_at_s = now_s


def _reason_of(report: pytest.TestReport) -> str:
    if report.passed:
        return ""
    if hasattr(report, "wasxfail"):
        return f"expected to fail: {report.wasxfail}"
    if report.skipped:
        return report.longrepr[2].removeprefix("Skipped: ")
    crash = getattr(report.longrepr, "reprcrash", None)
    return (crash.message if crash else report.longreprtext).strip().partition("\n")[0][:300]
