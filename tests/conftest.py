"""What all tests share: worlds of agents, who goes first, and the rule that CI leaves nothing out."""

import gc
import logging
import math
import os
import sys
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager

import pytest
from hypothesis import HealthCheck, settings

from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import budget_s
from proconsul.testing.worlds import NetnsNetwork, running_world
from tests.support import peers
lazy from proconsul.dev.network import Network
lazy from proconsul.dev.spec import WorldSpec
lazy from proconsul.dev.world import World
lazy from proconsul.testing.worlds import Worlds

pytest_plugins = (
    "pytester",
    "proconsul.testing.plugin",
    "tests.support.tiers",
    "tests.support.required",
    "tests.support.event_loops",
    "tests.support.features",
    "tests.support.failure_logs",
)

# Agents that tests start would compile half a second's worth of modules each time.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

TEST_TIMEOUT_S = 120.0
"""The timeout of tests that state none (pyproject.toml)."""


def pytest_configure(config: pytest.Config) -> None:
    """Hypothesis tries the same examples in every run, unless it is given a seed."""
    is_fixed = config.getoption("hypothesis_seed") is None
    if is_fixed:
        # It would parse all imported modules for constants, which takes seconds and changes the examples.
        patch = pytest.MonkeyPatch()
        patch.setattr(
            "hypothesis.internal.conjecture.providers.is_local_module_file", lambda _: False
        )
        config.add_cleanup(patch.undo)
    settings.register_profile(
        "proconsul",
        derandomize=is_fixed,
        database=None,
        # How long an example takes says more about the machine than about the code.
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("proconsul")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Importing the tests creates millions of objects that stay, so collecting garbage is wasted time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_sessionfinish() -> None:
    """Saves the data of `make coverage` early, because xdist kills a worker that needs 10 s to exit."""
    if "COVERAGE_PROCESS_START" in os.environ:
        sys.modules["coverage"].Coverage.current().save()


@pytest.fixture(scope="module", autouse=True)
def _short_collections() -> None:
    """Hides older objects from the garbage collector, whose pauses would otherwise outlast timeouts."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def _same_log_level() -> Iterator[None]:
    """Monitors change the level of our loggers, which would hide lines from the tests that follow."""
    logger = logging.getLogger("proconsul")
    level = logger.level
    yield
    logger.setLevel(level)


@pytest.fixture(autouse=True)
def _no_current_request() -> None:
    """A handler that an earlier test called outside of a task has left its client and its time limit."""
    client.set("")
    budget_s.set(math.inf)


@pytest.fixture(scope="session")
def worlds() -> Worlds:
    """Worlds that are still starting: these tests measure how long a federation needs."""

    def start(spec: WorldSpec, network: Network | None = None) -> AbstractContextManager[World]:
        if network is None:
            peers.namespaces()
        return running_world(spec, network or NetnsNetwork(), ready_s=0)

    return start


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Files that state a longer timeout go first, that no worker is left with one at the end."""
    items.sort(key=_timeout_s, reverse=True)


def _timeout_s(item: pytest.Item) -> float:
    stated = item.get_closest_marker("timeout")
    return max(TEST_TIMEOUT_S, stated.args[0]) if stated and stated.args else TEST_TIMEOUT_S
