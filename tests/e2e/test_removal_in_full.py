"""`federation remove` with three servers and a managed CA, while the primary's leader dies."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from proconsul.dev import proof
from proconsul.testing.worlds import AclSpec, ApiError, DatacenterSpec, Worlds, WorldSpec
from tests.e2e.e2e_support import command, leader_of, settles

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


def test_a_new_leader_finishes_the_removal_and_the_secrets_can_be_rotated(
    worlds: Worlds, monkeypatch: pytest.MonkeyPatch
) -> None:
    acl = AclSpec()
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", acl.master)
    datacenters = DatacenterSpec("dc1", 3), DatacenterSpec("dc2"), DatacenterSpec("dc3")
    with worlds(WorldSpec(datacenters, acl=acl, managed_ca=True)) as world:
        proof.ready(world, 120)
        leader = leader_of(world, "dc1")
        operator = world.servers("dc2")[0]
        with ThreadPoolExecutor() as pool, world.agent(leader).log.open() as log:
            removal = pool.submit(command, world, operator, "federation", "remove", "dc3")
            while "an operator removed" not in (line := log.readline()):
                assert line or not removal.done(), removal.result()
            world.agent(leader).kill()
        world.start_agent(leader)

        def is_forgotten() -> None:
            for server in world.servers("dc1") + world.servers("dc2"):
                assert "dc3" not in str(proof.wan_members(world, server))
                states = world.api(server).get("/v1/internal/federation-states")
                assert [state["Datacenter"] for state in states] == ["dc1", "dc2"]
            code, status = command(world, operator, "federation", "status")
            assert (code, "dc3" in status) == (0, False), status

        settles(is_forgotten)
        with pytest.raises(ApiError):
            world.api(world.servers("dc3")[0], 60).get("/v1/status/leader", dc="dc1")
        key = command(world, operator, "keygen")[1].strip()
        for arguments in (
            ("tls", "ca", "rotate"),
            ("keyring", "-install", key),
            ("keyring", "-use", key),
        ):
            code, output = command(world, operator, *arguments)
            assert code == 0, output
        settles(is_forgotten)
