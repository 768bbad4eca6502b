"""A forced promotion through gateways, with ACLs, and the return of the former primary."""

import json

import pytest

from proconsul.testing.worlds import AclSpec, Worlds, world_spec
from tests.e2e.e2e_support import command, gateways_pass, measured, settles, status_shows
from tests.e2e.role_changes import hosts_of

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]


def test_the_former_primary_is_fenced_and_reports_what_it_accepted(worlds: Worlds) -> None:
    acl = AclSpec()
    with worlds(world_spec(2, acl=acl, agent_config={"ui": True})) as world:
        old, new, client = map(world.host, ("dc1-s1", "dc2-s1", "dc2-g1"))

        def federation(*arguments: str, code: int = 0) -> str:
            found, text = command(world, client, "federation", *arguments, f"-token={acl.master}")
            assert found == code, text
            print(text)
            return text

        gateways_pass(world)
        assert "Nothing was changed" in settles(lambda: federation("promote", "dc2", "-dry-run"))
        world.envoy(world.host("dc1-g1")).kill()
        lost = json.loads(world.api(old).put("/v1/acl/token", {"Description": "unreplicated"}))
        for host in hosts_of(world, "dc1"):
            world.kill_host(host)

        assert "use -force" in federation("promote", "dc2", code=1)
        assert (
            "Permission denied"
            in command(world, client, "federation", "promote", "-force", "dc2")[1]
        )
        text = federation("promote", "dc2", "-force")
        assert text.index("acl-tokens: changes after") < text.index("dc2 is the primary (epoch 1)")
        assert world.api(client, token="").request("PUT", "/v1/acl/bootstrap")[0] == 403
        created = json.loads(world.api(client).put("/v1/acl/token", {}))

        world.kill_host(new)
        for host in (new, *hosts_of(world, "dc1")):
            world.start_host(host)
        returned = world.api(old, token=created["SecretID"])
        measured("dc1 copies from dc2", lambda: returned.get("/v1/acl/token/self"))
        status_shows(world, old, 1, "secondary", "Primary: dc2 (epoch 1)", "number of conflicts is")

        def all_agents_follow() -> None:
            for host in world.hosts:
                assert world.api(host).get("/v1/internal/console")["PrimaryDatacenter"] == "dc2"

        settles(all_agents_follow)
        listed = settles(lambda: federation("conflicts", "-datacenter=dc1"))
        assert "unreplicated" in listed
        assert lost["SecretID"] not in listed
        (conflict,) = json.loads(
            federation("conflicts", "-datacenter=dc1", "-format=json", "-discard")
        )
        restored = json.loads(world.api(old).put("/v1/acl/token", conflict["Row"]))
        assert restored["SecretID"] == lost["SecretID"]
        assert "no conflicts" in federation("conflicts", "-datacenter=dc1")
        assert "dc1 is the primary (epoch 2)" in settles(lambda: federation("promote", "dc1"))
