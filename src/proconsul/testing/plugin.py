"""The pytest plugin: the fixtures of docs/how-to/python.md, and agents' logs in the reports of failures.

pytest loads it in every run where proconsul is installed. So it imports nothing of ours until a test uses
a fixture. PYTEST_DONT_REWRITE: `worlds.py` may import it before pytest does, which would cause a warning.
"""

import sys
from collections.abc import Generator, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from proconsul.testing.agent import DevAgent
    from proconsul.testing.world_runner import Worlds


@pytest.fixture
def proconsul_agent_config() -> Mapping[str, Any]:
    """The settings of `proconsul_agent`, as in a configuration file. Override or parametrize it."""
    return {}


@pytest.fixture
def proconsul_agent(proconsul_agent_config: Mapping[str, Any]) -> Iterator[DevAgent]:
    """A new agent for each test, with its `client`, `url` and `environment`."""
    from proconsul.testing.agent import running_agent

    with running_agent(proconsul_agent_config) as agent:
        yield agent


@pytest.fixture(scope="session")
def worlds() -> Worlds:
    """Starts worlds: `with worlds(world_spec(2)) as world`. The parameters are those of `running_world`."""
    from proconsul.testing.world_runner import running_world

    return running_world


def pytest_addhooks(pluginmanager: pytest.PytestPluginManager) -> None:
    """Keeps pytest from rewriting the assertions of the whole package, as it does for every plugin's.

    That would compile each module again, and tests would run other code than agents do. pytest has no public
    way to opt out, so this has no effect if its internals change.
    """
    marked = getattr(getattr(pluginmanager, "rewrite_hook", None), "_must_rewrite", None)
    if isinstance(marked, set):
        marked.discard("proconsul")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Adds the logs of the agents in a test's fixtures to the report of its failure.

    It also keeps the logs of all worlds that still run, since a fixture never learns of the failure.
    """
    report = (yield).get_result()
    if not report.failed or report.when == "teardown":
        return
    fixtures = list((getattr(item, "funcargs", None) or {}).values())
    # No fixture can hold an agent or a world unless its module is loaded.
    for name in ("proconsul.testing.agent", "proconsul.testing.world_runner"):
        if module := sys.modules.get(name):
            report.sections.extend(module.log_sections(fixtures))
    if world := sys.modules.get("proconsul.dev.world"):
        from proconsul.dev.kept_logs import keep_logs

        if notice := keep_logs(world.temporary_directories()):
            report.sections.append(("kept logs of worlds", notice))
