"""Consul's cases with gateways in one datacenter, whose ACLs deny by default."""

from collections.abc import Iterator

import pytest

from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import Instance, Json, Mesh, upstream
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, Api, Worlds
from tests.e2e.mesh_cases import (
    HTTP,
    VERSIONS,
    Case,
    assert_served_by,
    connections,
    has_endpoints,
    one_datacenter,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]


@pytest.fixture(scope="module")
def mesh(worlds: Worlds) -> Iterator[Mesh]:
    with one_datacenter(worlds, AclSpec()) as mesh:
        yield mesh


@pytest.fixture
def case(mesh: Mesh) -> Iterator[Case]:
    with Case(mesh) as case:
        yield case


def _listener(port: int, protocol: str, service: str, *hosts: str) -> Json:
    return {"Port": port, "Protocol": protocol, "Services": [{"Name": service, "Hosts": hosts}]}


def _ingress(case: Case, listeners: list[Json], *instances: Instance, **entry: object) -> None:
    case.configure("ingress-gateway", case.gateway_name, Listeners=listeners, **entry)
    gateway = case.gateway("ingress")
    case.are_up(*instances)
    for instance in instances:
        has_endpoints(gateway, f"{instance.name}.default.primary", 1)


def test_case_gateway_without_services(case: Case) -> None:
    case.gateway("mesh", Port=4431)
    case.connect(4431).close()


def test_case_ingress_gateway_simple(case: Case) -> None:
    _ingress(case, [_listener(9999, "tcp", case.s1)], case.service(case.s1))
    assert_served_by(case.client(9999), case.s1)


def test_case_ingress_gateway_grpc(case: Case) -> None:
    case.configure("service-defaults", case.s1, Protocol="grpc")
    _ingress(case, [_listener(9999, "grpc", case.s1, "localhost:9999")], case.grpc_service(case.s1))
    case.grpc_ping(9999)


def test_case_ingress_gateway_http(case: Case) -> None:
    case.configure("proxy-defaults", "global", **HTTP)
    routes = [
        {
            "Match": {"HTTP": {"PathPrefix": f"/{name}/"}},
            "Destination": {"Service": name, "PrefixRewrite": "/"},
        }
        for name in (case.s1, case.s2)
    ]
    case.configure("service-router", "router", Routes=routes)
    _ingress(
        case, [_listener(9999, "http", "router")], case.service(case.s1), case.service(case.s2)
    )
    for name in (case.s1, case.s2):
        response = assert_served_by(
            case.client(9999), name, f"/{name}/debug", Host="router.ingress.consul"
        )
        assert response["path"] == "/debug"


def test_case_ingress_gateway_multiple_services(case: Case) -> None:
    case.configure("proxy-defaults", "global", **HTTP)
    listeners = [_listener(9999, "http", "*"), _listener(9998, "http", case.s1, "test.example.com")]
    _ingress(case, listeners, case.service(case.s1), case.service(case.s2))
    assert_served_by(case.client(9999), case.s1, Host=f"{case.s1}.ingress.consul")
    assert_served_by(case.client(9999), case.s2, Host=f"{case.s2}.ingress.consul")
    assert_served_by(case.client(9998), case.s1, Host="test.example.com")


def test_case_ingress_gateway_tls(case: Case) -> None:
    def serves_https(host: str, port: int) -> None:
        context = case.tls_context()
        client = Api(lambda _: context.wrap_socket(case.connect(port), server_hostname=host))
        assert_served_by(client, case.s1, Host=f"{host}:{port}")

    case.configure("proxy-defaults", "global", **HTTP)
    listeners = [
        _listener(9998, "http", case.s1),
        _listener(9999, "http", case.s1, "test.example.com"),
    ]
    _ingress(case, listeners, case.service(case.s1), TLS={"Enabled": True})
    until(lambda: "*.ingress.consul" in case.certified_names(9998), accept=equals(True))
    serves_https(f"{case.s1}.ingress.consul", 9998)
    until(lambda: "test.example.com" in case.certified_names(9999), accept=equals(True))
    serves_https("test.example.com", 9999)


def _terminates(case: Case, cluster: str, instance: str) -> EnvoyAdmin:
    """Checks that s1 reaches an instance of s2 through a terminating gateway. Returns the gateway."""
    case.configure("terminating-gateway", case.gateway_name, Services=[{"Name": case.s2}])
    gateway = case.gateway("terminating", case.s2, Port=8443)
    s1 = case.service(case.s1, upstream(case.s2))
    case.are_up(s1)
    has_endpoints(gateway, cluster, 1)
    has_endpoints(s1.admin, cluster, 1)
    assert_served_by(s1.upstreams[case.s2], instance)
    assert connections(gateway, cluster) >= 1
    return gateway


def test_case_terminating_gateway_simple(case: Case) -> None:
    case.external(case.s2, "outside")
    _terminates(case, f"{case.s2}.default.primary", "outside")


def test_case_terminating_gateway_hostnames(case: Case) -> None:
    case.external(case.s2, "named", address="localhost")
    _terminates(case, f"{case.s2}.default.primary", "named")


def test_a_terminating_gateway_rewrites_the_host_unless_that_is_disabled(case: Case) -> None:
    """Consul #9042 and #20802."""

    def host() -> object:
        return assert_served_by(client, "named", Host="given")["headers"]["host"]

    case.configure("proxy-defaults", "global", **HTTP)
    case.external(case.s2, "named", address="localhost")
    case.gateway("terminating", case.s2, Port=8443)
    client = case.service(case.s1, upstream(case.s2)).upstreams[case.s2]
    for is_disabled, expected in (False, "localhost"), (True, "given"):
        link = {"Name": case.s2, "DisableAutoHostRewrite": is_disabled}
        case.configure("terminating-gateway", case.gateway_name, Services=[link])
        until(host, accept=equals(expected))


def test_case_terminating_gateway_subsets(case: Case) -> None:
    case.configure("proxy-defaults", "global", **HTTP)
    case.configure("service-resolver", case.s2, DefaultSubset="v1", Subsets=VERSIONS)
    for version in VERSIONS:
        case.external(case.s2, version, Meta={"version": version})
    gateway = _terminates(case, f"v1.{case.s2}.default.primary", "v1")
    has_endpoints(gateway, f"v2.{case.s2}.default.primary", 1)


def test_case_terminating_gateway_without_services(case: Case) -> None:
    case.gateway("terminating", Port=4431)
    case.connect(4431).close()


def test_a_service_whose_token_was_deleted_leaves_the_catalog_with_its_sidecar(case: Case) -> None:
    def registered() -> int:
        return sum(
            name.startswith(case.s1) for name in case.mesh.primary.get("/v1/catalog/services")
        )

    host = case.host()
    token = case.mesh.token(case.s1)
    case.mesh.register(
        host, {"Name": case.s1, "Port": 80, "Connect": {"SidecarService": {}}}, token
    )
    until(registered, accept=equals(2))
    accessor = case.world.api(host, token=token).get("/v1/acl/token/self")["AccessorID"]
    case.mesh.primary.delete(f"/v1/acl/token/{accessor}")
    case.world.api(host).put(f"/v1/agent/service/deregister/{case.s1}")
    until(registered, accept=equals(0))
