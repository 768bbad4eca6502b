"""Which port of a device a call reaches, and when it ends. `tests/e2e` has the same with real Envoys."""

from copy import replace
from itertools import product
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.route.v3.route_pb2 import RouteConfiguration

from proconsul.domain.catalog.types import NodeService
from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Enforcer,
    at_further_port,
    decide,
)
from proconsul.domain.mesh.device_ports import PortList, split_device_port
from proconsul.domain.mesh.intentions.types import Intention, completed, rank
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.device_ports import DevicePorts
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.names import hint_precedence
from proconsul.mesh.envoy.options import ProxyOptions, apply_options
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ROUTE, ResourceSet, XdsResource
from proconsul.mesh.envoy.sidecar import SidecarSnapshot, sidecar_resources
from tests.support.access import envoy_access, policy_of
from tests.support.simulation.envoy_rules import allows, select_chain, settings
from tests.unit.mesh.envoy.test_mesh_curves import mesh
from tests.unit.mesh.xds.test_xds_retirement import ONE_PATH, Proxy

WEB_AND_API = ServiceAccess({"web": True, "api": True}, others=False)
TRUST = tls.ProxyTrust("t.consul", "", branches={"shop": "roots"})


def device(
    *ports: int,
    access: ServiceAccess = WEB_AND_API,
    protocol: str = "tcp",
    host: str = "192.0.2.7",
    declared_address: str = "",
    **fields: Any,
) -> ResourceSet:
    snapshot = SidecarSnapshot(
        TRUST,
        tls.Leaf("hmi", "", ""),
        Bind("public", "10.0.0.1", 21000),
        ClusterEndpoint(declared_address or host, ports[0]),
        protocol,
        access,
        device=replace(ExternalTarget.at(host, PortList(ports)), declared_address=declared_address),
        device_ports=DevicePorts(PortList(ports), knows_curve=True),
        **fields,
    )
    return sidecar_resources(snapshot, Assembly())


def listener_of(resources: ResourceSet) -> Listener:
    (resource,) = resources.of_type(LISTENER).values()
    return Listener.FromString(resource.body)


def offer(
    port: int, caller: str = "web", datacenter: str = "dc1", *, is_optional: bool = False
) -> tuple[str, ...]:
    certificates = Certificates()
    certificates.service = caller
    certificates.datacenter = datacenter
    return certificates.alpn(port, is_port_optional=is_optional)


def reached(
    resources: ResourceSet,
    port: int,
    caller: str = "web",
    datacenter: str = "dc1",
    *,
    is_optional: bool = False,
    server_name: str = "",
) -> int | None:
    """Returns the port of the device at which a call arrives, apart from the rules for HTTP requests."""
    offered = offer(port, caller, datacenter, is_optional=is_optional)
    chain = select_chain(listener_of(resources), "tls", server_name, offered)
    filters = {entry.name.rpartition(".")[2]: settings(entry) for entry in chain.filters}
    identity = f"spiffe://t.consul/ns/default/dc/{datacenter}/svc/{caller}"
    has_own_roots = b"branch:shop" in chain.transport_socket.SerializeToString()
    if "direct_response" in filters or has_own_roots != (datacenter == "shop"):
        return None
    if "rbac" in filters and not allows(filters["rbac"].rules, identity):
        return None
    if not (action := filters.get("tcp_proxy")):
        routes = resources.of_type(ROUTE)[filters["http_connection_manager"].rds.route_config_name]
        action = RouteConfiguration.FromString(routes.body).virtual_hosts[0].routes[0].route
    cluster = Cluster.FromString(resources.of_type(CLUSTER)[action.cluster].body)
    members = cluster.load_assignment.endpoints[0].lb_endpoints
    (member,) = (row for row in members if row.metadata == action.metadata_match)
    return member.endpoint.address.socket_address.port_value


def test_a_list_keeps_its_order_and_prints_as_ranges() -> None:
    ports = PortList.parse(["80", "5900-5902", "5903", "22"])
    assert (ports.first, ports.further) == (80, (5900, 5901, 5902, 5903, 22))
    assert str(ports) == "80,5900-5903,22"
    assert len(PortList.parse(["1-64"]).tcp) == 64


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("1-65", "at most 64"),
        ("1-65535", "at most 64"),
        ("80,79-81", "80 is given twice"),
        ("161/udp,161/udp", "161/udp is given twice"),
        *((text, "from 1 to 65535") for text in ("", "0", "65536", "9-8", "80,", "-1", "٨٠")),
    ],
)
def test_an_invalid_list_is_refused(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        PortList.parse(text.split(","))


def test_a_port_follows_a_slash() -> None:
    assert split_device_port("hmi.shop/5900") == ("hmi.shop", 5900)
    assert split_device_port("hmi.shop") == ("hmi.shop", 0)
    for text in ("hmi/0", "hmi/65536", "hmi/" + "9" * 5000):
        with pytest.raises(ValueError, match="from 1 to 65535"):
            split_device_port(text)


@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_a_call_reaches_the_port_that_it_names_or_none(protocol: str) -> None:
    several = device(80, 590, 5900, protocol=protocol)
    wanted = (0, 80, 590, 5900, 59, 5901)
    assert [reached(several, port) for port in wanted] == [80, 80, 590, 5900, None, None]
    assert reached(several, 5900, "stranger") is None
    single = device(80, protocol=protocol)
    assert [reached(single, port) for port in (0, 80, 5900)] == [80, 80, None]


def test_a_declared_device_takes_only_its_own_port_from_ssh() -> None:
    declared = device(80, declared_address="192.0.2.7")
    assert [reached(declared, port, is_optional=True) for port in (80, 5900)] == [80, None]


def test_the_port_from_ssh_matters_to_an_added_device_only_if_it_has_several() -> None:
    wanted = (80, 5900, 22, 0)
    assert [reached(device(80, 5900), port, is_optional=True) for port in wanted] == [
        80,
        5900,
        None,
        None,
    ]
    assert [reached(device(80), port, is_optional=True) for port in wanted] == [80] * 4


def test_a_peer_is_refused_a_missing_port_too() -> None:
    resources = device(80, 5900, peers=(tls.PeerTrust("acme", "acme.consul", ""),))
    name = "hmi.default.default.acme.external.t.consul"
    assert select_chain(listener_of(resources), "tls", name, offer(22)).name == "other-ports@acme"


def test_callers_offer_their_hints_in_the_order_in_which_a_matcher_tries_them() -> None:
    for port, is_optional in product((0, 1, 65535), (False, True)):
        offered = offer(port, is_optional=is_optional)
        assert list(offered) == sorted(offered, key=hint_precedence, reverse=True)


@pytest.mark.parametrize("has_authorizer", [False, True])
@pytest.mark.parametrize("default_allows", [False, True])
def test_a_further_port_admits_exactly_the_callers_whom_nothing_restricts(
    default_allows: bool, has_authorizer: bool
) -> None:
    rules: list[dict[str, Any]] = [
        {"action": "allow"},
        {"action": "deny"},
        {"permissions": ONE_PATH},
    ]
    for of_web, of_others in product(rules, (None, *rules)):
        sources = [("web", "", of_web), ("web", "shop", of_web), ("*", "", of_others)]
        rows = (
            completed(
                Intention(source_name=name, source_datacenter=site, destination_name="hmi", **rule)
            )
            for name, site, rule in sources
            if rule
        )
        intentions = sorted(rows, key=rank)
        facts: dict[str, Any] = {"default_allows": default_allows, "branches": ["shop"]}
        access = envoy_access(intentions, **facts)
        resources = device(80, 5900, access=access, protocol="http", has_authorizer=has_authorizer)
        for name, site in product(("web", "api"), ("dc1", "shop")):
            callee = CalledSide("hmi", "dc1", Enforcer.ENVOY_HTTP)
            first = decide(Caller(name, site, ""), callee, policy_of(intentions, **facts))
            further = at_further_port(first, has_authorizer=has_authorizer)
            is_free = first.grant is True and not has_authorizer
            assert further.access is (CallAccess.ALLOWED if is_free else CallAccess.DENIED)
            assert reached(resources, 5900, name, site) == (5900 if is_free else None)


@pytest.mark.parametrize(
    ("change", "ended"),
    [
        (device(80, 5900, 5901, 22, protocol="http"), set()),
        (device(80, 5900, protocol="http"), {"web 5901", "api 5901"}),
        (device(81, 5900, 5901, protocol="http"), {"web 0", "api 0", "web 80", "api 80"}),
        (device(80, protocol="http"), {"web 5900", "api 5900", "web 5901", "api 5901"}),
        (
            device(80, 5900, 5901, protocol="http", has_authorizer=True),
            {"web 5900", "api 5900", "web 5901", "api 5901"},
        ),
        (
            device(80, 5900, 5901, protocol="http", access=ServiceAccess({"web": True}, False)),
            {"api 0", "api 80", "api 5900", "api 5901"},
        ),
        (
            device(
                *(80, 5900, 5901),
                protocol="http",
                access=ServiceAccess({"web": True, "api": tuple(ONE_PATH)}, False),
            ),
            {"api 5900", "api 5901"},
        ),
    ],
    ids=["added", "removed", "first", "only", "authorizer", "denied", "restricted"],
)
def test_a_change_ends_the_connections_that_it_forbids_and_no_others(
    change: ResourceSet, ended: set[str]
) -> None:
    proxy = Proxy()
    proxy.update(device(80, 5900, 5901, protocol="http"))
    chains: dict[str, FilterChain] = {
        f"{caller} {port}": select_chain(proxy.listener, "tls", "", offer(port, caller))
        for caller, port in product(("web", "api"), (0, 80, 5900, 5901))
    }
    proxy.update(change)
    assert {key for key in chains if not proxy.is_open(chains[key].SerializeToString())} == ended


@pytest.mark.parametrize("was_declared", [True, False], ids=["declared", "adopted"])
@pytest.mark.parametrize(("host", "stays_open"), [("hmi.test", True), ("other.test", False)])
def test_another_declared_host_ends_all_connections_but_another_answer_of_dns_ends_none(
    was_declared: bool, host: str, stays_open: bool
) -> None:
    proxy = Proxy()
    proxy.update(device(80, 5900, host="hmi.test", declared_address="192.0.2.7" * was_declared))
    chains = [select_chain(proxy.listener, "tls", "", offer(port)) for port in (0, 5900)]
    proxy.update(device(80, 5900, host=host, declared_address="192.0.2.8"))
    assert [proxy.is_open(chain.SerializeToString()) for chain in chains] == [stays_open] * 2


def test_with_very_many_callers_each_port_keeps_the_chain_that_they_share() -> None:
    access = ServiceAccess({f"web{number}": True for number in range(20)}, others=False)
    resources = device(*range(1, 65), access=access)
    assert reached(resources, 64, "web7") == 64
    assert any("each caller of a further port" in problem for problem in resources.problems)


def test_the_curves_of_the_mesh_never_let_an_unaware_proxy_accept_a_named_port() -> None:
    socket = tls.calling("web", "sni", (), (), awaits_application=True, names_port=True)
    caller = XdsResource.of("out", Cluster(name="out", transport_socket=socket))
    (called,) = device(80).of_type(LISTENER).values()
    options = ProxyOptions.of(NodeService(), mesh("P-384", "P-384"), (1, 40))
    built = apply_options(ResourceSet.of([caller, called]), options, Assembly())
    owners = (
        Cluster.FromString(built.of_type(CLUSTER)["out"].body),
        listener_of(built).filter_chains[0],
    )
    curves = [
        settings(row.transport_socket).common_tls_context.tls_params.ecdh_curves for row in owners
    ]
    assert curves == [[tls.PORT_CURVE], ["P-384", tls.PORT_CURVE]]
