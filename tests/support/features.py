"""A pytest plugin that selects tests by the features in `tests/features.toml`."""

import tomllib
from pathlib import Path

import pytest

FEATURES: dict[str, list[str]] = tomllib.loads(
    (Path(__file__).parents[1] / "features.toml").read_text(encoding="utf-8")
)


def features_of(path: str) -> set[str]:
    """Returns the features of a test file, whose path is relative to the checkout."""
    return {name for name, parts in FEATURES.items() if any(part in path for part in parts)}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--feature",
        action="append",
        default=[],
        choices=sorted(FEATURES),
        help="run only the tests of this feature; may be repeated",
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if wanted := set(config.getoption("feature")):
        others = {
            item for item in items if wanted.isdisjoint(features_of(item.nodeid.partition("::")[0]))
        }
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]


def pytest_sessionfinish(session: pytest.Session) -> None:
    """A target runs pytest several times, and a feature need not have tests in each run."""
    is_empty = session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED
    if is_empty and session.config.getoption("feature"):
        session.exitstatus = pytest.ExitCode.OK
