"""A Nomad in each of two federated datacenters runs sidecars and all three gateways.

The datacenters have TLS, ACLs that deny by default, and the documented firewall.
"""

import sys
from collections.abc import Iterator

import pytest

from proconsul.dev import application
from proconsul.dev.spec import GATEWAY_PORT, GATEWAY_SERVICE
from proconsul.dev.waiting import until
from proconsul.testing.worlds import AclSpec, NetnsNetwork, World, Worlds, world_spec
from tests.e2e.nomad_support import (
    AUTH_METHOD,
    PORTS,
    Nomad,
    allow,
    expect,
    mesh_service,
    template,
    with_sidecar,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.nightly]

EXPOSED_CHECK = """check {
  type     = "http"
  path     = "/health"
  expose   = true
  interval = "1s"
  timeout  = "5s"
}"""
INGRESS = """gateway {
  ingress {
    listener {
      port     = 9010
      protocol = "tcp"
      service { name = "shop" }
    }
  }
}"""
TERMINATING = """gateway {
  terminating {
    service { name = "legacy" }
  }
}"""


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    network = NetnsNetwork()
    with worlds(world_spec(2, acl=AclSpec(), agent_config=PORTS), network) as world:
        network.close_firewall()
        yield world


@pytest.fixture(scope="module")
def nomads(world: World) -> list[Nomad]:
    ca = str(world.pki.ca_file)
    started = [Nomad(world, host, 'mesh = "write"', grpc_ca_file=ca) for host in world.gateways()]
    for nomad in started:
        nomad.set_up()
    return started


def test_an_ingress_gateway_reaches_a_job_only_with_an_intention(nomads: list[Nomad]) -> None:
    nomad = nomads[0]
    nomad.run("shop", with_sidecar("shop", 9000, more=EXPOSED_CHECK))
    nomad.run("ingress", mesh_service("ingress", 9010, INGRESS))
    nomad.allocation("shop")
    nomad.allocation("ingress")
    healthy = "/v1/health/connect/shop?passing"
    until(lambda: expect(len(nomad.consul.get(healthy)), 1), "the exposed check passes")
    address = (nomad.host.lan, 9010)
    until(lambda: nomad.world.network.connect(nomad.host, address, 5).close(), "the listener")
    with pytest.raises(OSError, match=r"reset|no answer|Broken pipe"):
        nomad.at(9010).get("/")
    allow(nomad.consul, "ingress", "shop")
    nomad.reaches(9010, "shop")
    nomad.stop_jobs()


def test_a_job_leaves_the_mesh_through_a_terminating_gateway(
    world: World, nomads: list[Nomad]
) -> None:
    nomad = nomads[0]
    outside = world.servers("dc1")[0]
    argv = [sys.executable, "-I", application.__file__, "legacy", outside.lan, "8080"]
    world.run(outside, "legacy", argv)
    world.api(outside).put("/v1/agent/service/register", {"Name": "legacy", "Port": 8080})
    rule = {
        "BindType": "service",
        "BindName": "legacy",
        "Selector": 'value.nomad_service == "egress"',
    }
    nomad.consul.put("/v1/acl/binding-rule", {"AuthMethod": AUTH_METHOD, **rule})
    allow(nomad.consul, "billing", "legacy")
    nomad.run("egress", mesh_service("egress", 9020, TERMINATING, label=""))
    nomad.run("billing", with_sidecar("billing", 9021, 'destination_name = "legacy"'))
    nomad.allocation("egress")
    nomad.reaches(9021, "legacy")
    nomad.stop_jobs()


def test_a_call_reaches_the_other_datacenter_through_a_mesh_gateway_of_nomad(
    world: World, nomads: list[Nomad]
) -> None:
    here, there = nomads
    allow(here.consul, "web", "api")
    there.consul.kv_put("place", "dc2")
    there.run("api", with_sidecar("api", 9030, task=template('{{ key "place" }}')))
    there.renders("api", "dc2")

    world.envoy(there.host).kill()  # from now on, the servers need Nomad's gateway, too
    more = f"""meta {{ consul-wan-federation = "1" }}
    tagged_addresses {{ wan = "{there.host.wan}:{GATEWAY_PORT}" }}"""
    there.run("mesh", mesh_service(GATEWAY_SERVICE, GATEWAY_PORT, "gateway {\nmesh {}\n}", more))
    there.allocation("mesh")
    there.consul.put(f"/v1/agent/service/deregister/{GATEWAY_SERVICE}")

    upstream = 'destination_name = "api"\ndatacenter = "dc2"\nmesh_gateway { mode = "local" }'
    here.run("web", with_sidecar("web", 9031, upstream))
    here.reaches(9031, "api")
    until(lambda: there.consul.kv_put("from", "dc2", dc="dc1"), "dc2 writes to dc1")
    here.stop_jobs()
    there.stop_jobs()
