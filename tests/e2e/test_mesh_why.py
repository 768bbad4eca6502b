"""The verdict of `mesh why` agrees with real calls through sidecars and gateways."""

import json

import pytest

from proconsul.dev.mesh import WAIT_TIMEOUT_S, Mesh, upstream
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import AclSpec, Api, Worlds, world_spec
from tests.e2e.e2e_support import command

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]


def _says(agent: Api, verdict: str, cause: str = "") -> None:
    def check() -> None:
        report = agent.get("/v1/internal/mesh/why", source="web", destination="api", dc="dc1")
        if (report["Verdict"], (report["Problem"] or {}).get("Cause", "")) != (verdict, cause):
            raise Missing(str(report))

    until(check, f"the verdict is {verdict} {cause}", WAIT_TIMEOUT_S, 0.2)


def test_the_verdict_agrees_with_real_calls(worlds: Worlds) -> None:
    acl = AclSpec()
    with worlds(world_spec(2, acl=acl)) as world:
        mesh = Mesh(world)
        here = world.host("dc1-g1")
        there = world.host("dc2-g1")
        agent = world.api(here, 30.0)
        remote = mesh.service(there, "api", instance="remote")
        mesh.service(here, "api", instance="local")
        web = mesh.service(here, "web", upstream("api", "dc2", mode="local"))

        allowed = mesh.intention("web", "api", "allow")
        web.reaches("api", "remote")
        _says(agent, "works")
        _says(world.api(there), "works")
        _says(world.api(here, token=""), "unknown", "missing-rights")

        mesh.primary.delete(allowed)
        web.is_refused("api")
        _says(agent, "fails", "denied-by-default")
        mesh.intention("web", "api", "allow")
        web.reaches("api", "remote")

        remote.kill()
        web.is_refused("api")
        _says(agent, "fails", "unhealthy")

        world.kill_host(world.host("dc2-s1"))
        world.kill_host(there)
        _says(agent, "fails", "remote-gateway-unreachable")

        mesh.configure("service-resolver", "api", Failover={"*": {"Datacenters": ["dc1"]}})
        web.reaches("api", "local")

        def explained() -> str:
            arguments = ("mesh", "why", "web", "api", "-format=json", f"-token={acl.master}")
            status, text = command(world, here, *arguments)
            if status:
                raise Missing(text)
            return text

        last = json.loads(until(explained, "the command succeeds", WAIT_TIMEOUT_S))["Paths"][-1]
        assert (last["Target"], last["Role"]) == ("api in dc1", "used")
