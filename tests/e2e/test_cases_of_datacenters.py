"""Consul's cases with two datacenters.

There, the datacenters have routes to each other. Cases that can do without these also run in a federation
through gateways, whose ACLs deny by default.
"""

from collections.abc import Iterator

import pytest

from proconsul.dev import proof
from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import WAIT_TIMEOUT_S, Mesh, upstream
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, DatacenterSpec, Worlds, WorldSpec
from tests.e2e.mesh_cases import CENTRAL, Case, assert_served_by, connections, has_endpoints

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]

NAMES = ("primary", "secondary")
type Gateways = dict[str, EnvoyAdmin]
in_both_worlds = pytest.mark.parametrize("federation", ["routed", "isolated"])


@pytest.fixture(scope="module")
def routed(worlds: Worlds) -> Iterator[tuple[Mesh, Gateways]]:
    """Each datacenter is one host. The certificate authority uses RSA."""
    datacenters = tuple(DatacenterSpec(name, gateways=0, routed=True) for name in NAMES)
    connect = {"enabled": True, "ca_config": {"private_key_type": "rsa", "private_key_bits": 2048}}
    with worlds(WorldSpec(datacenters, agent_config={**CENTRAL, "connect": connect})) as world:
        proof.ready(world, WAIT_TIMEOUT_S)
        mesh = Mesh(world)
        gateways = {}
        for host in world.servers():
            mesh.register(host, {"Kind": "mesh-gateway", "Name": "mesh-gateway", "Port": 4431})
            gateways[host.datacenter.name] = mesh.envoy(host, "gateway", "-gateway=mesh")[1]
        yield mesh, gateways


@pytest.fixture(scope="module")
def isolated(worlds: Worlds) -> Iterator[tuple[Mesh, Gateways]]:
    datacenters = tuple(DatacenterSpec(name) for name in NAMES)
    with worlds(WorldSpec(datacenters, acl=AclSpec(), agent_config=CENTRAL)) as world:
        proof.whole(world, WAIT_TIMEOUT_S)
        gateways = {name: EnvoyAdmin(world.envoy_admin(world.gateways(name)[0])) for name in NAMES}
        yield Mesh(world), gateways
        proof.isolated(world)


@pytest.fixture
def case(request: pytest.FixtureRequest, federation: str) -> Iterator[Case]:
    with Case(request.getfixturevalue(federation)[0]) as case:
        yield case


@pytest.fixture
def gateways(request: pytest.FixtureRequest, federation: str) -> Gateways:
    """Returns the mesh gateways, which know each other and have counted nothing yet."""
    admins: Gateways = request.getfixturevalue(federation)[1]
    for here, there in (NAMES, NAMES[::-1]):
        has_endpoints(admins[here], there, 1)
        admins[here].api.post("/reset_counters", None)
    return admins


def _calls_secondary(case: Case, mode: str, cluster: str) -> None:
    s1 = case.service(case.s1, upstream(case.s2, "secondary", mode))
    case.are_up(s1, case.service(case.s2, datacenter="secondary"))
    has_endpoints(s1.admin, cluster, 1)
    assert_served_by(s1.upstreams[case.s2], case.s2)
    assert connections(s1.admin, cluster) >= 1


@in_both_worlds
def test_case_gateways_local(case: Case, gateways: Gateways) -> None:
    _calls_secondary(case, "local", f"c225dc1c~{case.s2}.default.secondary")
    has_endpoints(gateways["secondary"], f"{case.s2}.default.secondary", 1)
    assert connections(gateways["primary"], "secondary") >= 1
    assert connections(gateways["secondary"], f"{case.s2}.default.secondary") >= 1


@in_both_worlds
def test_case_gateways_remote(case: Case, gateways: Gateways) -> None:
    _calls_secondary(case, "remote", f"dd412229~{case.s2}.default.secondary")
    assert connections(gateways["primary"], "secondary") == 0
    assert connections(gateways["secondary"], f"{case.s2}.default.secondary") >= 1


@pytest.mark.parametrize("federation", ["routed"])
def test_case_multidc_rsa_ca(case: Case) -> None:
    _calls_secondary(case, "", f"{case.s2}.default.secondary")
    assert case.mesh.primary.get("/v1/connect/ca/roots")["Roots"][0]["PrivateKeyType"] == "rsa"


def _fails_over(case: Case, mode: str) -> None:
    """Without gateways, both targets share a cluster."""
    case.configure("service-defaults", case.s2, Protocol="http", MeshGateway={"Mode": mode})
    case.configure("service-resolver", case.s2, Failover={"*": {"Datacenters": ["secondary"]}})
    s1 = case.service(case.s1, upstream(case.s2))
    near = case.service(case.s2, instance="near")
    case.are_up(s1, near, case.service(case.s2, datacenter="secondary", instance="far"))
    cluster = f"{case.s2}.default.primary"
    is_shared = mode == "none"
    far_cluster = cluster if is_shared else f"failover-target~1~{cluster}"

    def is_counted(instance: str, name: str) -> bool:
        # Connections cannot be counted, since an early call may have failed over and left one open.
        requests = rf"^cluster\.{name}\..*upstream_rq_total"
        return s1.call(case.s2) == instance and any(s1.admin.stats(requests).values())

    has_endpoints(s1.admin, cluster, 2 if is_shared else 1)
    until(lambda: is_counted("near", cluster), accept=equals(True))
    near.envoy.kill()
    until(lambda: case.passing(case.s2), accept=equals([]))
    has_endpoints(s1.admin, cluster, 1 if is_shared else 0, 1)
    s1.admin.api.post("/reset_counters", None)
    until(lambda: is_counted("far", far_cluster), accept=equals(True))


@pytest.mark.parametrize("federation", ["routed"])
def test_case_cfg_resolver_dc_failover_gateways_none(case: Case, gateways: Gateways) -> None:
    _fails_over(case, "none")
    has_endpoints(gateways["secondary"], f"{case.s2}.default.secondary", 1)
    assert connections(gateways["secondary"], f"{case.s2}.default.secondary") == 0


@in_both_worlds
def test_case_cfg_resolver_dc_failover_gateways_remote(case: Case, gateways: Gateways) -> None:
    _fails_over(case, "remote")
    assert connections(gateways["secondary"], f"{case.s2}.default.secondary") >= 1


@in_both_worlds
def test_case_ingress_mesh_gateways_resolver(case: Case, gateways: Gateways) -> None:
    ports = {case.s1: 10000, case.s2: 9999}
    listeners = [{"Port": port, "Services": [{"Name": name}]} for name, port in ports.items()]
    case.configure("ingress-gateway", case.gateway_name, Listeners=listeners)
    case.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
    case.configure("service-defaults", case.s1, MeshGateway={"Mode": "remote"})
    for name in ports:
        case.configure(
            "service-resolver", name, Redirect={"Service": name, "Datacenter": "secondary"}
        )
    ingress = case.gateway("ingress")
    case.are_up(*(case.service(name, datacenter="secondary") for name in ports))
    for name, uses_local_gateway in ((case.s1, False), (case.s2, True)):
        cluster = f"{name}.default.secondary"
        has_endpoints(ingress, cluster, 1)
        has_endpoints(gateways["secondary"], cluster, 1)
        assert_served_by(case.client(ports[name]), name)
        assert connections(ingress, cluster) >= 1
        assert connections(gateways["secondary"], cluster) >= 1
        assert bool(connections(gateways["primary"], "secondary")) == uses_local_gateway


@pytest.mark.parametrize("federation", ["isolated"])
def test_case_wanfed_gw(case: Case, gateways: Gateways) -> None:
    for here, there in (NAMES, NAMES[::-1]):
        has_endpoints(gateways[here], there, 1)
        case.world.api(case.host(here)).kv_put("writer", here, dc=there)
        assert case.world.api(case.host(there)).kv_get("writer") == here
    proof.wan_alive(case.world, WAIT_TIMEOUT_S)
