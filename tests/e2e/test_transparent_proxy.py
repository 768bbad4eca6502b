"""An unmodified program calls a service by name. `test_transparent_proxy_in_full.py` tries each setting."""

import pytest

from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import DatacenterSpec, Worlds
from tests.e2e.transparent_deployment import REFUSED, TransparentServices, spec

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(360), pytest.mark.ci]


def test_curl_calls_a_service_by_name_and_fails_over_to_another_datacenter(worlds: Worlds) -> None:
    with worlds(spec(DatacenterSpec("dc1", clients=1), DatacenterSpec("dc2"))) as world:
        deployment = TransparentServices(world, Mode="transparent")
        mesh = deployment.mesh
        url = "http://api.virtual.consul"

        def verdicts() -> list[str]:
            why = mesh.primary.get("/v1/internal/mesh/why", source="web", destination="api")
            return [path["Verdict"] for path in why["Paths"]]

        near = mesh.service(world.host("dc1-g1"), "api", instance="near")
        mesh.service(world.host("dc2-g1"), "api", instance="far")
        mesh.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
        mesh.configure("service-resolver", "api", Failover={"*": {"Datacenters": ["dc2"]}})
        intention = mesh.intention("web", "api", "allow")
        deployment.gets("near", url)
        until(verdicts, accept=equals(["works", "works"]))
        mesh.remove(near)
        deployment.gets("far", url)
        mesh.primary.delete(intention)
        deployment.gets(REFUSED, url)
        until(lambda: "works" in verdicts(), accept=equals(False))
