"""Federated datacenters of real agents, for tests of programs that use them.

    def test_greeting(worlds):
        with worlds(world_spec(2)) as world:
            world.api(world.servers("dc1")[0]).kv_put("greeting", "hello")

PYTEST_DONT_REWRITE: tests import names from here before pytest loads it as a plugin, and would be warned.

docs/how-to/python.md#test-your-program is its manual. The names in `__all__` are public: they stay, and so do
their parameters.
"""

from proconsul.dev.api import Api, HttpStatusError
from proconsul.dev.loopback import LoopbackNetwork
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import (
    AclSpec,
    DatacenterSpec,
    Host,
    Software,
    WanLink,
    WorldError,
    WorldSpec,
    world_spec,
)
from proconsul.dev.world import World
from proconsul.testing.plugin import worlds
from proconsul.testing.world_runner import Worlds, running_world

__all__ = [
    "AclSpec",
    "Api",
    "ApiError",
    "DatacenterSpec",
    "Host",
    "LoopbackNetwork",
    "NetnsNetwork",
    "Software",
    "WanLink",
    "World",
    "WorldError",
    "WorldSpec",
    "Worlds",
    "running_world",
    "world_spec",
    "worlds",
]

pytest_plugins = ("proconsul.testing.plugin",)
"""Projects may name this module as a plugin."""

ApiError = HttpStatusError
"""The public name of the error that `Api` raises."""
