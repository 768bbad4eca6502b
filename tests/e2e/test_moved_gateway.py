"""The primary's only gateway moves, and neither a file nor DNS tells the secondary."""

import pytest

from proconsul.dev import proof
from proconsul.testing.worlds import AclSpec, Worlds, world_spec
from tests.e2e.e2e_support import HEALED_S, settles

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


def test_the_secondary_learns_the_address_from_the_primarys_call(worlds: Worlds) -> None:
    with worlds(world_spec(2, acl=AclSpec())) as world:
        proof.ready(world, 120)
        (old,) = world.gateways("dc1")
        world.kill_host(old)
        world.retire(old)
        assert world.add_gateway("dc1").wan != old.wan
        denial = {"SourceName": "web", "DestinationName": "api", "Action": "deny"}
        world.api(world.servers("dc1")[0]).post("/v1/connect/intentions", denial)
        proof.kv(world, HEALED_S)
        secondary = world.api(world.servers("dc2")[0])

        def has_the_denial() -> None:
            assert [row["Action"] for row in secondary.get("/v1/connect/intentions")] == ["deny"]

        settles(has_the_denial)
