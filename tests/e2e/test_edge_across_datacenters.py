"""An API gateway reaches a service in another datacenter through mesh gateways."""

from pathlib import Path

import pytest

from proconsul.dev import proof
from proconsul.dev.api import Api
from proconsul.dev.mesh import WAIT_TIMEOUT_S, Mesh
from proconsul.dev.spec import AclSpec, DatacenterSpec, WorldSpec
from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import GATEWAY, HTTP_PORT, EdgeSite, listener
from tests.e2e.mesh_cases import CENTRAL, assert_served_by

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


def test_resolvers_and_failover_lead_to_another_datacenter(worlds: Worlds, tmp_path: Path) -> None:
    datacenters = DatacenterSpec("dc1", clients=1), DatacenterSpec("dc2")
    with worlds(WorldSpec(datacenters, acl=AclSpec(), agent_config=CENTRAL)) as world:
        proof.ready(world, WAIT_TIMEOUT_S)
        edge = EdgeSite(Mesh(world), world.host("dc1-c1"), tmp_path)
        defaults = {"Config": {"protocol": "http"}, "MeshGateway": {"Mode": "local"}}
        edge.configure("proxy-defaults", "global", **defaults)
        edge.configure("service-intentions", "web", Sources=[{"Name": GATEWAY, "Action": "allow"}])
        edge.configure("service-failover", "web", Mode="nearest")
        edge.configure("service-resolver", "far", Redirect={"Service": "web", "Datacenter": "dc2"})
        edge.mesh.service(world.host("dc2-s1"), "web")
        edge.listen(listener("http", HTTP_PORT))
        address = edge.address, HTTP_PORT
        client = Api(lambda limit: world.network.connect(edge.host, address, limit))
        for backend in ("web", "far"):
            edge.route(backend, backend, Hostnames=[f"{backend}.test"])
            assert_served_by(client, "web", Host=f"{backend}.test")
