"""A cluster with three servers, TLS and ACLs, in a federation that `proconsul setup` has made.

The first machine (dc1) runs `billing`. The second is the cluster (dc2), with `web` and `api` in the mesh and
`legacy` outside. The third is spare. The tests of a file share them.
"""

from collections.abc import Iterator

import pytest

from tests.e2e.typed_machines import Machine
from tests.kubernetes import machines
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.kube_api import Object
from tests.kubernetes.release import UPSTREAM, Release, application, intentions

SETTINGS = (
    "ingressGateways.enabled=true",
    "ingressGateways.defaults.service.type=LoadBalancer",
    "terminatingGateways.enabled=true",
    "syncCatalog.enabled=true",
    "syncCatalog.consulWriteInterval=10s",
    "syncCatalog.default=false",
    "syncCatalog.addK8SNamespaceSuffix=false",
    "syncCatalog.k8sPrefix=synced-",
)
CALLERS_OF_API = dict.fromkeys(("web", "billing", "ingress-gateway"), "allow")
CLOSED = ("curl: (52)", "curl: (56)")
"""curl's errors for a connection that a proxy has closed or reset."""


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    with machines.isolated(tmp_path_factory.mktemp("invited"), 3) as three:
        yield three


@pytest.fixture(scope="module")
def machine(hosts: list[Machine]) -> Machine:
    machines.set_up(hosts[0], "dc1")
    return hosts[0]


@pytest.fixture(scope="module")
def release(hosts: list[Machine], machine: Machine, images: Object) -> Iterator[Release]:
    with Cluster(hosts[1]).running(images) as cluster:
        release = Release(cluster)
        release.install_invited(machine, 3, *SETTINGS)
        start_services(release, machine)
        yield release


def start_services(release: Release, machine: Machine) -> None:
    machines.start_billing(machine, "dc2")
    release.configure(intentions("api", CALLERS_OF_API), intentions("billing", {"web": "allow"}))
    release.deploy(
        *application("web", "billing.dc1"),
        *application("api"),
        *application("legacy", is_meshed=False),
    )
    wait_for_calls(release, machine)


def wait_for_calls(release: Release, machine: Machine) -> None:
    release.wait_for_call("web", "api", "api")
    release.wait_for_call("web", UPSTREAM, "billing")
    assert machines.call(machine) == "api"


def deny_and_allow(release: Release) -> None:
    release.configure(intentions("api", CALLERS_OF_API | {"web": "deny"}))
    try:
        release.wait_for_call("web", "api", *CLOSED)
        release.wait_for_command("mesh why web api", "(?i)intention.*exit 1")
    finally:
        release.configure(intentions("api", CALLERS_OF_API))
    release.wait_for_call("web", "api", "api")
