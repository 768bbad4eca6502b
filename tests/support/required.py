"""pytest plugin: turns a skip into a failure where everything that a test needs has to exist.

`PROCONSUL_REQUIRE_PEERS` applies to tests marked `peer`, and `CI` to those marked `netns`. `.ci/run` sets
both, the former only if the registry of the peers is reachable. A test may still be skipped for a program
that only the user can provide.
"""

import os
from collections.abc import Iterator

import pytest

from tests.support.tiers import missing_paths

_REQUIRED_BY = {"peer": "PROCONSUL_REQUIRE_PEERS", "netns": "CI"}


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Turns the skip of a test that CI requires into a failure with the same reason."""
    outcome = yield
    report: pytest.TestReport = outcome.get_result()  # type: ignore[attr-defined]
    if not report.skipped or hasattr(report, "wasxfail") or missing_paths(item):
        return
    for mark, variable in _REQUIRED_BY.items():
        if item.get_closest_marker(mark) and os.environ.get(variable):
            reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
            report.outcome = "failed"
            report.longrepr = f"{variable} is set, so this must not be left out: {reason}"
