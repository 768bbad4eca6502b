"""The optional steps that `federation invite -kubernetes` prints, in a cluster with one server."""

import json
from collections.abc import Iterator

import pytest
from dnslib import DNSRecord

from proconsul.dev import netns
from tests.e2e.typed_machines import Machine
from tests.kubernetes import machines
from tests.kubernetes.cluster import Cluster, eventually, given
from tests.kubernetes.kube_api import Object
from tests.kubernetes.release import NAMESPACE, Release, resource

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.given("CHART", "CONSUL_K8S", "DATAPLANE", "KUBE_BIN"),
    pytest.mark.xdist_group("kubernetes"),
]

USUAL = resource("ProxyDefaults", "global", meshGateway={"mode": "local"})
PRINTED = "--filename=dc2-proxy-defaults.yaml"
MIGRATE = "consul.hashicorp.com/migrate-entry"
READ = "proconsul config read -kind proxy-defaults -name global"
DNS_PORT = 8053
"""For a port below 1024, the chart runs a privileged copy of consul-dataplane, which our image lacks."""
DISCOVERY = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'


@pytest.fixture(scope="module")
def release(hosts: list[Machine], machine: Machine, images: Object) -> Iterator[Release]:
    with Cluster(hosts[1]).running(images) as cluster:
        release = Release(cluster)
        release.install_invited(machine, 1)
        yield release


def apply_printed_object(cluster: Cluster) -> None:
    eventually(lambda: cluster.kubectl("apply", PRINTED))
    cluster.kubectl("wait", "--for=condition=Synced", "--timeout=3m", PRINTED)


def wait_for_addresses(cluster: Cluster, name: str, *addresses: str) -> None:
    def dns_proxy_returns_them() -> None:
        proxy = cluster.ready_pods("component=dns-proxy")[0]["status"]["podIP"]
        with netns.entered(cluster.machine.namespace):
            response = DNSRecord.question(name).send(proxy, DNS_PORT, timeout=20)
        assert tuple(str(record.rdata) for record in DNSRecord.parse(response).rr) == addresses

    eventually(dns_proxy_returns_them)


def test_the_printed_proxy_defaults_sync_and_their_deletion_keeps_the_entry(
    release: Release, machine: Machine
) -> None:
    def usual_object_is_refused() -> None:
        assert "ExternallyManagedConfigError" in str(release.stored(USUAL)["status"])

    before = machine.types(READ)
    release.cluster.apply(USUAL)
    eventually(usual_object_is_refused)
    release.remove(USUAL)
    apply_printed_object(release.cluster)
    release.cluster.kubectl("delete", "--timeout=3m", PRINTED)
    assert machine.types(READ) == before


def test_the_dns_proxy_logs_in_by_the_printed_binding_rule(
    release: Release, machine: Machine
) -> None:
    cluster = release.cluster

    def upgrade() -> None:
        settings = f"--set=dns.proxy.enabled=true,dns.proxy.port={DNS_PORT}"
        chart = str(given("CHART"))
        cluster.helm("upgrade", "consul", chart, "-n", NAMESPACE, "--reuse-values", settings)

    def login_is_refused() -> None:
        (pod,) = cluster.pods("component=dns-proxy")
        logs = "".join(path.read_text() for path in cluster.files_of(pod).glob("*.log"))
        assert "PermissionDenied" in logs, logs

    upgrade()
    eventually(login_is_refused)
    machine.types(
        release.instructions[release.instructions.index("proconsul acl") :].split("==>")[0]
    )
    wait_for_addresses(cluster, "consul.service.consul", release.servers()[0]["status"]["podIP"])
    wait_for_addresses(cluster, "consul.service.dc1.consul")

    role = release.api().get("/v1/acl/role/name/consul-dns-proxy-acl-role-dc2")
    machine.types(f"proconsul acl policy create -name discovery -rules '{DISCOVERY}'")
    machine.types(f"proconsul acl role update -id {role['ID']} -policy-name discovery")
    wait_for_addresses(cluster, "consul.service.dc1.consul", machine.address)
    upgrade()
    release.replace_pods("component=dns-proxy")
    wait_for_addresses(cluster, "consul.service.dc1.consul", machine.address)


def test_a_cluster_takes_the_entry_over_by_the_annotation(
    release: Release, machine: Machine
) -> None:
    cluster = release.cluster
    apply_printed_object(cluster)
    cluster.kubectl("annotate", PRINTED, f"{MIGRATE}=true")
    machines.succeeds(machine, f"{READ} | grep dc2")
    cluster.kubectl("annotate", PRINTED, f"{MIGRATE}-")
    change = json.dumps({"spec": {"meshGateway": {"mode": "remote"}}})
    cluster.kubectl("patch", PRINTED, "--type=merge", f"--patch={change}")
    machines.succeeds(machine, f"{READ} | grep remote")
    cluster.kubectl("delete", "--timeout=3m", PRINTED)
    assert machine.types("proconsul config list -kind proxy-defaults") == ""
