"""What an invited cluster needs after a rotation, a lost volume or a promotion."""

import shutil

import pytest

from tests.e2e.typed_machines import Machine
from tests.kubernetes import disruptions, machines
from tests.kubernetes.cluster import TIMEOUT_S
from tests.kubernetes.invited import deny_and_allow, wait_for_calls
from tests.kubernetes.release import NAMESPACE, Release

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.given("CHART", "CONSUL_K8S", "DATAPLANE", "KUBE_BIN"),
    pytest.mark.xdist_group("kubernetes"),
]


def check_new_pods(release: Release, machine: Machine) -> None:
    """A new gateway, injector and sidecar log in, carry calls, and follow a change of intentions."""
    release.replace_pods("component=mesh-gateway")
    release.replace_pods("component=connect-injector")
    release.replace_pods("app=web")
    wait_for_calls(release, machine)
    deny_and_allow(release)
    print(release.wait_for_command("federation status"))


def scale_servers(release: Release, count: int) -> None:
    release.cluster.kubectl(
        "scale", "-n", NAMESPACE, "statefulset/consul-server", f"--replicas={count}"
    )
    release.cluster.wait_for_rollouts()


def test_rotations_of_the_agents_ca_and_the_gossip_key_need_nothing(
    release: Release, machine: Machine
) -> None:
    machines.succeeds(machine, "proconsul federation status")
    with disruptions.no_call_fails(release, machine, "api", "api.virtual.consul"):
        print(machine.types("proconsul tls ca rotate", TIMEOUT_S))
        print(machine.types("proconsul keyring -rotate", TIMEOUT_S))
    release.replace_pods("statefulset.kubernetes.io/pod-name=consul-server-0")
    release.wait_for_three_voters()
    check_new_pods(release, machine)


def test_a_server_that_has_lost_its_volume_rejoins_by_itself(
    release: Release, machine: Machine
) -> None:
    """The rotation in the previous test has voided the invitation in the Secret."""
    scale_servers(release, 2)
    shutil.rmtree(release.cluster.directory / "claims/data-consul-consul-server-2")
    scale_servers(release, 3)
    release.wait_for_three_voters()
    print(machines.succeeds(machine, "proconsul federation status && proconsul machines list"))


def test_scaling_to_five_servers_and_back_leaves_status_green(
    release: Release, machine: Machine
) -> None:
    scale_servers(release, 5)
    release.wait_for_command("operator raft list-peers", "( true .*){5}exit 0")
    machines.succeeds(machine, "proconsul machines list | grep consul-server-4")
    scale_servers(release, 3)
    release.wait_for_three_voters()
    machines.succeeds(machine, "proconsul federation status")


def test_after_a_promotion_of_another_datacenter_helm_is_given_its_name(
    release: Release, machine: Machine, hosts: list[Machine]
) -> None:
    machines.set_up(hosts[2], "dc3", machine)
    with disruptions.no_call_fails(release, machine, "api"):
        print(machines.succeeds(machine, "proconsul federation promote dc3"))
    release.upgrade(
        "global.federation.primaryDatacenter=dc3",
        f"global.federation.primaryGateways={{{hosts[2].address}:8443}}",
    )
    check_new_pods(release, machine)


def test_after_a_promotion_of_the_cluster_helm_is_given_no_primary(
    release: Release, machine: Machine
) -> None:
    with disruptions.no_call_fails(release, machine, "api"):
        print(machines.succeeds(machine, "proconsul federation promote dc2"))
    release.upgrade("global.federation.primaryDatacenter=", "global.federation.primaryGateways=[]")
    check_new_pods(release, machine)
