"""The pytest plugin for others, as docs/how-to/python.md#test-your-program describes it."""

import inspect

import pytest

from proconsul.testing import worlds
from tests.support import peers
from tests.support.plugin_users import PAGE, example, run_as_user

pytestmark = pytest.mark.ci


def test_the_plugins_public_names_and_parameters_stay() -> None:
    """Programs of others use these. Names may be added, none may go or change its meaning."""
    assert set(worlds.__all__) >= {
        "AclSpec", "Api", "ApiError", "DatacenterSpec", "Host", "LoopbackNetwork", "NetnsNetwork",
        "Software", "World", "WorldError", "WorldSpec", "Worlds", "running_world", "world_spec",
        "worlds",
    }  # fmt: skip
    for function, parameters in (
        (worlds.running_world, ["spec", "network", "ready_s"]),
        (worlds.world_spec, ["datacenters", "servers", "gateways", "software"]),
    ):
        assert list(inspect.signature(function).parameters)[: len(parameters)] == parameters
    assert {name for name in vars(worlds.World) if not name.startswith("_")} >= {
        "add_gateway", "add_server", "agent", "api", "clients", "envoy", "gateways", "host",
        "kill_host", "processes", "retire", "servers", "start_agent", "start_envoy", "url",
    }  # fmt: skip
    page = PAGE.read_text(encoding="utf-8")
    assert [name for name in worlds.__all__ if f"`{name}" not in page] == ["Worlds"]


@pytest.mark.peer
def test_the_example_of_the_page(pytester: pytest.Pytester) -> None:
    peers.envoy()
    pytester.makepyfile(example("test_world.py"))
    run_as_user(pytester).assert_outcomes(passed=2)
