"""Federations by the chart's own secret: the cluster in either role, with machines, Consul or a cluster."""

from pathlib import Path

import pytest

from tests.e2e.typed_machines import Machine
from tests.kubernetes import machines
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.kube_api import Object
from tests.kubernetes.release import UPSTREAM, Release, application, intentions, resource
from tests.support import peers

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.given("CHART", "CONSUL_K8S", "DATAPLANE", "KUBE_BIN"),
    pytest.mark.xdist_group("kubernetes"),
]

SETTINGS = (
    resource("ProxyDefaults", "global", meshGateway={"mode": "local"}),
    intentions("api", {"billing": "allow"}),
    intentions("billing", {"api": "allow"}),
)


@pytest.fixture(params=["proconsul", pytest.param("consul", marks=pytest.mark.given("CONSUL"))])
def program(request: pytest.FixtureRequest) -> str:
    if request.param == "proconsul":
        return "proconsul"
    return peers.current_consul()


def check_calls(
    release: Release, cluster_datacenter: str, machine: Machine, machine_datacenter: str
) -> None:
    release.configure(*SETTINGS)
    machines.start_billing(machine, cluster_datacenter)
    release.deploy(*application("api", f"billing.{machine_datacenter}"))
    release.wait_for_call("api", UPSTREAM, "billing")
    assert machines.call(machine) == "api"
    print(release.wait_for_command("federation status"))


def check_terminating_gateway_object(release: Release) -> None:
    """Only in a primary does consul-k8s give the gateway its permissions. The target is a host name."""
    release.deploy(*application("legacy", is_meshed=False))
    node = {"Node": "outside", "Address": "legacy.default.svc.cluster.local"}
    release.api().put("/v1/catalog/register", node | {"Service": {"Service": "legacy", "Port": 80}})
    gateway = resource("TerminatingGateway", "terminating-gateway", services=[{"name": "legacy"}])
    release.configure(gateway, intentions("legacy", {"api": "allow"}))
    release.wait_for_call("api", "legacy.virtual.consul", "legacy")


def test_a_cluster_is_the_primary_of_a_machine(
    tmp_path: Path, images: Object, program: str
) -> None:
    with (
        machines.isolated(tmp_path, 2, program) as (machine, node),
        Cluster(node).running(images) as cluster,
    ):
        release = Release(cluster)
        secret = release.install_primary("terminatingGateways.enabled=true")
        machines.start_secondary(machine, release.token, secret)
        check_calls(release, "dc1", machine, "dc2")
        check_terminating_gateway_object(release)


def test_a_cluster_is_a_secondary_of_a_machine(
    tmp_path: Path, images: Object, program: str
) -> None:
    with (
        machines.isolated(tmp_path, 2, program) as (machine, node),
        Cluster(node).running(images) as cluster,
    ):
        token, secret = machines.start_primary(machine)
        release = Release(cluster, token)
        release.install_secondary(secret)
        check_calls(release, "dc2", machine, "dc1")


def test_two_clusters_with_the_same_pod_addresses_federate(tmp_path: Path, images: Object) -> None:
    with (
        machines.isolated(tmp_path, 2) as nodes,
        Cluster(nodes[0]).running(images) as first,
        Cluster(nodes[1]).running(images) as second,
    ):
        primary = Release(first)
        secret = primary.install_primary()
        secondary = Release(second, primary.token)
        secondary.install_secondary(secret)
        primary.configure(*SETTINGS)
        primary.deploy(*application("billing", "api.dc2"))
        secondary.deploy(*application("api", "billing.dc1"))
        primary.wait_for_call("billing", UPSTREAM, "api")
        secondary.wait_for_call("api", UPSTREAM, "billing")
        print(primary.wait_for_command("federation status"))
        print(secondary.wait_for_command("federation status"))
