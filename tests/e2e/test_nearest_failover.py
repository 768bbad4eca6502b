"""One `service-failover` entry lets sidecars, ingress gateways and DNS use the nearest healthy datacenter.

ACLs deny by default. The callers are in `dc2`, `dc1` is far away, and the near `dc3` joins later.
"""

import pytest

from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, DatacenterSpec, Worlds, WorldSpec
from tests.e2e.nearest_deployment import PORTS, Deployment

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(360), pytest.mark.nightly]


def test_one_name_leads_to_the_nearest_healthy_datacenter(worlds: Worlds) -> None:
    datacenters = tuple(DatacenterSpec(f"dc{n}", joins_later=n == 3) for n in (1, 2, 3))
    spec = WorldSpec(datacenters, acl=AclSpec(open_reads=True), agent_config=PORTS)
    with worlds(spec) as world:
        deployment = Deployment(world)
        _a_service_without_local_instances_is_found(deployment)
        _a_nearer_datacenter_joins(deployment)
        _the_reports_agree(deployment)
        _local_instances_are_preferred(deployment)
        with deployment.partitioned("dc3"):
            deployment.is_served_by("dc1")
            until(deployment.order, accept=equals(["dc1"]))
        deployment.is_served_by("dc3")
        deployment.mesh.primary.put("/v1/operator/federation/remove/dc3")
        until(
            lambda: "default.dc3" in str(deployment.api.get("/v1/discovery-chain/api")),
            accept=equals(False),
        )
        deployment.is_served_by("dc1")
        _intentions_and_opting_out_hold(deployment)


def _a_service_without_local_instances_is_found(deployment: Deployment) -> None:
    far = deployment.start_api("dc1")
    until(lambda: deployment.resolve("api.service.dc1"), accept=equals("dc1"))
    assert deployment.resolve("api.service") == "NXDOMAIN"
    deployment.mesh.configure("service-failover", "*", Mode="nearest")
    deployment.is_served_by("dc1")
    until(lambda: deployment.resolve("api.service", "A"), accept=equals(far.host.lan))
    assert deployment.resolve("api.service.dc2") == "NXDOMAIN"


def _a_nearer_datacenter_joins(deployment: Deployment) -> None:
    deployment.network.add_distance(deployment.world.gateways("dc1"), 0.1)
    deployment.world.add_datacenter("dc3")
    deployment.start_api("dc3")
    until(deployment.order, accept=equals(["dc3", "dc1"]))
    deployment.is_served_by("dc3")
    until(lambda: deployment.resolve("_api._tcp.service"), accept=equals("dc3"))
    until(lambda: deployment.resolve("in.dc1.api.service"), accept=equals("dc1"))
    until(lambda: deployment.resolve("dc1.api.service"), accept=equals("NOERROR"))
    until(lambda: deployment.resolve("missing.service"), accept=equals("NXDOMAIN"))


def _the_reports_agree(deployment: Deployment) -> None:
    def paths() -> list[tuple[str, str]]:
        why = deployment.api.get("/v1/internal/mesh/why", source="web", destination="api")
        is_explained = "by round-trip time: dc3 " in str(why)
        return [(path["Role"], path["Verdict"]) for path in why["Paths"] if is_explained]

    def without_dc3() -> set[tuple[str, ...]]:
        routes = deployment.api.get("/v1/internal/federation/what-if", datacenter="dc3")["Routes"]
        routes = [row for row in routes if row["After"]]
        return {(row["Via"], *row["Callers"], row["After"]["Datacenter"]) for row in routes}

    until(paths, accept=equals([("absent", "fails"), ("used", "works"), ("standby", "works")]))
    until(
        without_dc3,
        accept=equals({("chain", "web", "dc1"), ("chain", "edge", "dc1"), ("dns", "dc1")}),
    )


def _local_instances_are_preferred(deployment: Deployment) -> None:
    deployment.start_api("dc2")
    deployment.is_served_by("dc2")
    deployment.set_maintenance("dc2", "true")
    deployment.is_served_by("dc3")


def _intentions_and_opting_out_hold(deployment: Deployment) -> None:
    deployment.mesh.primary.delete(deployment.intention)
    deployment.web.is_refused("api")
    deployment.mesh.configure("service-failover", "api", Mode="none")
    until(deployment.order, accept=equals([]))
    until(lambda: deployment.resolve("api.service"), accept=equals("NXDOMAIN"))
