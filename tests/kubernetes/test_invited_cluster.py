"""The mesh in an invited cluster. Each test can run alone, but the last one removes the cluster."""

import json
import os
import re
import signal
from pathlib import Path

import pytest

from tests.e2e.typed_machines import Machine
from tests.kubernetes import disruptions, machines
from tests.kubernetes.cluster import eventually
from tests.kubernetes.invited import CLOSED, deny_and_allow, wait_for_calls
from tests.kubernetes.kube_api import Object, has_condition
from tests.kubernetes.release import NAMESPACE, UPSTREAM, Release, application, intentions, resource

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.given("CHART", "CONSUL_K8S", "DATAPLANE", "KUBE_BIN"),
    pytest.mark.xdist_group("kubernetes"),
]


def test_three_agents_vote_and_run_without_privileges(release: Release) -> None:
    release.wait_for_three_voters()
    for server in release.servers():
        process = Path(f"/proc/{disruptions.agent_pid(release, server)}")
        status = dict(re.findall(r"(\w+):\s+(.*)", (process / "status").read_text()))
        assert "python" in (process / "exe").readlink().name
        assert re.search(r" / overlay ro,", (process / "mounts").read_text())
        assert (status["Uid"].split()[0], int(status["CapEff"], 16)) == ("100", 0)
        print(f"[measured] {server['metadata']['name']}: {status['VmRSS']} resident")


@pytest.mark.parametrize("name", ["api", "api.default.svc.cluster.local", "api.virtual.consul"])
def test_a_pod_calls_a_pod_through_its_transparent_proxy(release: Release, name: str) -> None:
    assert release.call("web", name) == "api"


def test_a_pod_outside_the_mesh_cannot_bypass_the_sidecar(release: Release) -> None:
    assert release.call("legacy", "api").startswith(CLOSED)


def test_pods_and_machines_call_each_other_only_through_mesh_gateways(
    release: Release, machine: Machine
) -> None:
    assert release.call("web", UPSTREAM) == "billing"
    assert machines.call(machine) == "api"
    (api,) = release.cluster.ready_pods("app=api")
    assert "unreachable" in machine.tries(f"ip route get {api['status']['podIP']}")[0]
    assert release.call("legacy", f"-m 2 {machine.address}:21000").startswith("curl: (28)")


def test_a_service_intentions_object_denies_a_call(release: Release) -> None:
    deny_and_allow(release)


def test_an_ingress_gateway_admits_calls_from_outside(release: Release, machine: Machine) -> None:
    listener = {"port": 8080, "protocol": "tcp", "services": [{"name": "api"}]}
    release.configure(resource("IngressGateway", "ingress-gateway", listeners=[listener]))
    assert machines.call(machine, f"{release.cluster.machine.address}:8080") == "api"


def test_the_catalog_is_synced_in_both_directions(release: Release) -> None:
    (legacy,) = release.cluster.ready_pods("app=legacy")
    instance = eventually(lambda: release.api().get("/v1/catalog/service/legacy")[0])
    assert (instance["ServiceAddress"], instance["ServicePort"]) == (
        legacy["status"]["podIP"],
        8080,
    )
    external = {"Node": "mainframe", "Address": "192.0.2.1", "Service": {"Service": "ledger"}}
    release.api().put("/v1/catalog/register", external)
    path = f"/api/v1/namespaces/{NAMESPACE}/services/synced-ledger"
    service = eventually(lambda: release.cluster.api.get(path))
    assert service["spec"]["externalName"] == "ledger.service.consul"


def test_a_terminating_gateway_leads_to_a_service_outside_the_mesh(release: Release) -> None:
    """In a secondary, consul-k8s 1.9 cannot apply a TerminatingGateway: it overlooks the role's suffix."""
    role = release.api().get("/v1/acl/role/name/consul-terminating-gateway-acl-role-dc2")
    release.wait_for_command(f"acl role update -id {role['ID']} -service-identity legacy:dc2")
    entry = dict.fromkeys(("Kind", "Name"), "terminating-gateway")
    release.api().put("/v1/config", entry | {"Services": [{"Name": "legacy"}]})
    release.configure(intentions("legacy", {"web": "allow"}))
    release.wait_for_call("web", "legacy.virtual.consul", "legacy")
    assert release.call("api", "legacy.virtual.consul").startswith(CLOSED)


def test_a_deleted_pod_leaves_no_token_or_instance_and_its_calls_fail_over(
    release: Release,
) -> None:
    def traces() -> tuple[int, ...]:
        paths = ("acl/tokens", "catalog/service/stock", "catalog/service/stock-sidecar-proxy")
        listings = (release.api().get(f"/v1/{path}") for path in paths)
        return tuple(sum(pod["metadata"]["name"] in str(row) for row in rows) for rows in listings)

    def nothing_is_left() -> None:
        assert not release.cluster.pods("app=stock")
        assert traces() == (0, 0, 0)

    failover = {"*": {"targets": [{"service": "billing", "datacenter": "dc1"}]}}
    resolver = resource("ServiceResolver", "stock", failover=failover)
    release.deploy(*application("stock"))
    release.configure(resolver, intentions("stock", {"web": "allow"}))
    release.wait_for_call("web", "stock.virtual.consul", "stock")
    (pod,) = release.cluster.pods("app=stock")
    assert traces() == (1, 1, 1)

    release.cluster.kubectl("scale", "deployment/stock", "--replicas=0")
    eventually(nothing_is_left)
    release.wait_for_call("web", "stock.virtual.consul", "billing")


def test_an_unsupported_object_is_refused_by_name(release: Release) -> None:
    name = "builtin/aws/lambda"
    extension = {"name": name, "arguments": {"ARN": "arn:aws:lambda:us-east-1:1:function:pay"}}
    item = resource("ServiceDefaults", "pay", envoyExtensions=[extension])

    def status_has_the_reason() -> Object:
        stored = release.stored(item)
        assert name in str(stored["status"]), stored["status"]
        assert not has_condition(stored, "Synced")
        return stored["status"]

    release.cluster.apply(item)
    try:
        print(eventually(status_has_the_reason))
    finally:
        release.remove(item)


def test_no_call_fails_while_the_leader_is_killed(release: Release, machine: Machine) -> None:
    disruptions.wait_for_spread(release, release.servers())
    victim = disruptions.leader(release)
    print(f"[measured] streams of the leader: {disruptions.streams(release, victim)}")

    def has_restarted() -> None:
        statuses = [server["status"]["containerStatuses"][0] for server in release.servers()]
        assert sorted(status["restartCount"] for status in statuses) == [0, 0, 1]

    # No .consul name is called: consul-dataplane drops DNS queries until it has found another server.
    with disruptions.no_call_fails(release, machine, "api"):
        os.kill(disruptions.agent_pid(release, victim), signal.SIGKILL)
        eventually(has_restarted)
        disruptions.wait_for_spread(release, release.servers())
    deny_and_allow(release)


def test_no_call_fails_while_all_servers_are_upgraded_in_turn(
    release: Release, machine: Machine
) -> None:
    before = release.servers()
    with disruptions.no_call_fails(release, machine, "api", "api.virtual.consul"):
        release.upgrade("global.image=proconsul:2")
        release.wait_for_three_voters()
        disruptions.wait_for_spread(release, release.servers())
    assert [pod["spec"]["containers"][0]["image"] for pod in release.servers()] == [
        "proconsul:2"
    ] * 3
    for server in before:
        stopped = json.loads((release.cluster.files_of(server) / "stopped.json").read_text())
        print(f"[measured] {server['metadata']['name']} stopped in {stopped['seconds']:.1f} s")
        assert stopped["exit_codes"] == {"consul": 0}, "it must stop within the grace period"
    deny_and_allow(release)


def test_the_only_mesh_gateway_is_replaced_and_leaves_no_token(
    release: Release, machine: Machine
) -> None:
    (old,) = release.cluster.pods("component=mesh-gateway")
    name = old["metadata"]["name"]
    assert name in machine.types("proconsul acl token list")
    release.replace_pods("component=mesh-gateway")
    wait_for_calls(release, machine)
    machines.succeeds(machine, f"proconsul acl token list > listed && ! grep {name} listed")
    assert name not in str(release.api().get("/v1/catalog/service/mesh-gateway"))


def test_status_is_healthy_and_mesh_why_follows_calls_of_pods(
    release: Release, machine: Machine
) -> None:
    for command in ("federation status", "mesh why web api", "mesh why web billing"):
        print(release.wait_for_command(command))
    for command in ("federation status", "mesh why billing api"):
        print(machines.succeeds(machine, f"proconsul {command}"))


def test_federation_remove_shuts_the_cluster_out(release: Release, machine: Machine) -> None:
    print(machines.succeeds(machine, "proconsul federation remove dc2"))
    release.wait_for_call("web", UPSTREAM, *CLOSED)
    machines.succeeds(machine, f"! curl -fsS -m 20 --noproxy '*' {UPSTREAM}")
    machines.succeeds(machine, 'test "$(proconsul catalog datacenters)" = dc1')
    release.wait_for_command("kv put -datacenter dc1 from dc2", "exit 1")
    for kind in ("auth-method", "token"):
        machines.succeeds(machine, f"proconsul acl {kind} list > listed && ! grep dc2 listed")
