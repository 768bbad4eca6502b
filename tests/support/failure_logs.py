"""A pytest plugin that keeps the logs in the temporary directories of a failed test, and says where.

These are its `tmp_path`, and the directories that its fixtures of a wider scope have made. Later runs of
pytest remove them. `proconsul.testing.plugin` does the same for worlds that have a directory of their own.
"""

import os
from collections.abc import Generator
from pathlib import Path

import pytest

from proconsul.dev.kept_logs import DESTINATION_VARIABLE, keep_logs

_MADE_BY_FIXTURE = pytest.StashKey[dict[str, set[Path]]]()


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_MADE_BY_FIXTURE] = {}
    os.environ.setdefault(DESTINATION_VARIABLE, str(config.rootpath / "build/test-logs"))


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[object], request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    """Notes the directories that a fixture makes, even if it then fails."""
    if fixturedef.argname == "tmp_path" or "tmp_path_factory" not in fixturedef.argnames:
        return (yield)
    base = request.getfixturevalue("tmp_path_factory").getbasetemp()
    before = set(base.iterdir())
    try:
        return (yield)
    finally:
        made = {path for path in set(base.iterdir()) - before if not path.is_symlink()}
        request.config.stash[_MADE_BY_FIXTURE][fixturedef.argname] = made


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        made = item.config.stash[_MADE_BY_FIXTURE]
        names = getattr(item, "fixturenames", ())
        directories = [path for name in names for path in made.get(name, ())]
        if own := (getattr(item, "funcargs", None) or {}).get("tmp_path"):
            directories.append(own)
        if notice := keep_logs(directories):
            report.sections.append(("kept logs", notice))
    return report
