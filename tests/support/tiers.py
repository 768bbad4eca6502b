"""A pytest plugin for the rules of the three tiers (scripts/tiers/__init__.py).

    mark        the test runs in
    none        `make test`, `make ci` and `make test-all`
    `ci`        `make ci` and `make test-all`
    `nightly`   `make test-all`
    `explore`   `make explore NAME=repetitions`, and no tier

The lowest of a test's marks in this table wins, so a module with `ci` can have cases that CI leaves out.
`explore` is for further seeds and parameters of a test that also has a case in a tier.
Other marks and the folder only say what a test needs. Collection fails if the tier cannot provide that,
because the test would otherwise be skipped or never be selected.

PYTEST_DONT_REWRITE, because other plugins import this module before pytest loads it.
"""

import os

import pytest

REAL_PROCESSES = ("tests/e2e", "tests/interop", "tests/current", "tests/kubernetes")
"""The folders whose tests need peers. They run in the order of their files."""
_NIGHTLY_FOLDERS = ("tests/current", "tests/kubernetes")


def tier_of(item: pytest.Item) -> str:
    """Returns the name of the first make target that runs the test."""
    if item.get_closest_marker("explore"):
        return "explore"
    if item.get_closest_marker("nightly"):
        return "test-all"
    return "ci" if item.get_closest_marker("ci") else "test"


def missing_paths(item: pytest.Item) -> list[str]:
    """Returns the names in the test's marks `given` for which the user has given no path."""
    names = [name for mark in item.iter_markers("given") for name in mark.args]
    return [name for name in names if not os.environ.get(_variable(name))]


def _variable(name: str) -> str:
    """The Makefile passes `NAME=path` on in this variable of the environment."""
    return "PROCONSUL_CURRENT_CONSUL_BIN" if name == "CONSUL" else f"PROCONSUL_{name}"


def _check_tier(item: pytest.Item) -> None:
    marks = {mark.name for mark in item.iter_markers()}
    tier = tier_of(item)
    needs_program = "given" in marks or item.nodeid.startswith(_NIGHTLY_FOLDERS)
    if tier in ("test", "ci") and needs_program:
        raise pytest.UsageError(f"{item.nodeid} needs a program that CI lacks; mark it `nightly`")
    if tier == "test" and (marks & {"peer", "netns"} or item.nodeid.startswith(REAL_PROCESSES)):
        raise pytest.UsageError(f"{item.nodeid} needs root or a peer; mark it `ci` or `nightly`")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Runs before `-m` deselects tests, so that every tier checks all tests that it collects."""
    for item in items:
        _check_tier(item)
        if tier_of(item) == "explore":
            item.add_marker(pytest.mark.nightly)  # Then `-m "not nightly"` leaves it out too.
        if missing := missing_paths(item):
            wanted = " ".join(f"{name}=path" for name in missing)
            item.add_marker(pytest.mark.skip(reason=f"needs `make test-all {wanted}`"))
