"""Who reaches which UDP port of a device, and when a flow ends. `tests/interop` has real Envoys."""

from copy import replace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.cli.main import main
from proconsul.domain.catalog.types import EnvoyExtension
from proconsul.domain.mesh.ca.called import CalledCutoffs
from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.domain.mesh.device_ports import PortList
from proconsul.domain.mesh.reach import ReachedService
from proconsul.mesh.entrance import wording
from proconsul.mesh.entrance.visit import SshTarget
from proconsul.mesh.envoy import tls, udp
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.device_ports import DevicePorts
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.extensions.chains import extend_chains
from proconsul.mesh.envoy.extensions.plan import select_extensions
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.names import PORT_REQUIRED, caller_hints, port_hints
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet
from proconsul.mesh.envoy.sidecar import SidecarSnapshot, sidecar_resources
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, UpstreamTarget
from proconsul.mesh.envoy_process.bootstrap import Bootstrap, XdsAddress
from proconsul.mesh.xds.upstream_gate import UpstreamGate
from tests.support.proxy_support import chain_of
from tests.support.simulation.envoy_rules import allows, select_chain, settings
from tests.unit.mesh.envoy.test_device_ports import TRUST, WEB_AND_API, listener_of, offer
from tests.unit.mesh.xds.test_xds_retirement import ONE_PATH, Proxy

ONLY_WEB = ServiceAccess({"web": True}, others=False)
API_HAS_RULES = ServiceAccess({"web": True, "api": ONE_PATH}, others=False)


def device(text: str, access: ServiceAccess = WEB_AND_API, **fields: Any) -> ResourceSet:
    ports = PortList.parse(text.split(","))
    snapshot = SidecarSnapshot(
        TRUST,
        tls.Leaf("plc", "", ""),
        Bind("public", "10.0.0.1", 21000),
        ClusterEndpoint("192.0.2.7", ports.first if ports.tcp else 0),
        "http",
        access,
        device=ExternalTarget.at("192.0.2.7", ports),
        device_ports=DevicePorts(ports, knows_curve=True),
        **fields,
    )
    return sidecar_resources(snapshot, Assembly())


def chain_for(listener: Listener, port: int, caller: str = "web") -> FilterChain:
    offered = (*port_hints(port, caller_hints(caller, "dc1"), is_udp=True), PORT_REQUIRED)
    return select_chain(listener, "tls", "", offered)


def reached(resources: ResourceSet, port: int, caller: str = "web") -> int | None:
    """Returns the port of the device at which a caller's datagrams arrive."""
    chain = chain_for(listener_of(resources), port, caller)
    filters = {row.name.rpartition(".")[2]: row for row in chain.filters}
    identity = f"spiffe://t.consul/ns/default/dc/dc1/svc/{caller}"
    if "direct_response" in filters or not allows(settings(filters["rbac"]).rules, identity):
        return None
    (route,) = settings(filters["http_connection_manager"]).route_config.virtual_hosts[0].routes
    cluster = Cluster.FromString(resources.of_type(CLUSTER)[route.route.cluster].body)
    members = cluster.load_assignment.endpoints[0].lb_endpoints
    (member,) = (row for row in members if row.metadata == route.route.metadata_match)
    return member.endpoint.address.socket_address.port_value


def test_a_list_keeps_the_ports_of_tcp_and_udp_apart() -> None:
    ports = PortList.parse(["161-162/udp", "161"])
    assert (ports.tcp, ports.udp, str(ports)) == ((161,), (161, 162), "161,161-162/udp")
    with pytest.raises(ValueError, match="at most 64"):
        PortList.parse(["1-60", "1-5/udp"])
    for written in (ports, PortList((), (161, 162))):
        target = ExternalTarget.at("192.0.2.7", written)
        assert ExternalTarget.from_config(target.as_config(), target.port) == target
        assert target.ports == written


def test_datagrams_reach_only_a_declared_udp_port() -> None:
    resources = device("80,502,161-162/udp")
    assert [reached(resources, port) for port in (161, 162, 80, 502, 163)] == [161, 162] + 3 * [
        None
    ]


@pytest.mark.parametrize("ports", ["161/udp", "80,502,161/udp"])
@pytest.mark.parametrize("is_optional", [False, True])
def test_a_tcp_call_cannot_name_a_udp_port(ports: str, is_optional: bool) -> None:
    offered = offer(161, is_optional=is_optional)
    assert select_chain(listener_of(device(ports)), "tls", "", offered).name == "other-ports"


@pytest.mark.parametrize("ports", ["161/udp", "80,161/udp"])
def test_only_a_caller_without_any_restriction_gets_udp(ports: str) -> None:
    resources = device(ports, API_HAS_RULES)
    assert [reached(resources, 161, name) for name in ("web", "api", "other")] == [161, None, None]
    assert reached(device(ports, has_authorizer=True), 161) is None


@pytest.mark.parametrize(
    ("change", "ended"),
    [
        (device("161-163/udp"), set()),
        (device("161/udp,162"), {"web 162", "api 162"}),
        (device("161-162/udp", ONLY_WEB), {"api 161", "api 162"}),
        (device("161-162/udp", API_HAS_RULES), {"api 161", "api 162"}),
    ],
)
def test_a_change_ends_the_flows_that_it_forbids_and_no_others(
    change: ResourceSet, ended: set[str]
) -> None:
    proxy = Proxy()
    proxy.update(device("161-162/udp"))
    flows = {
        f"{caller} {port}": chain_for(proxy.listener, port, caller).SerializeToString()
        for caller in ("web", "api")
        for port in (161, 162)
    }
    proxy.update(change)
    assert {key for key, flow in flows.items() if not proxy.is_open(flow)} == ended


def calling(**cutoffs: CalledCutoffs) -> ResourceSet:
    targets = {"plc.default.dc1": UpstreamTarget("dc1", "sni", "", (), service="plc")}
    upstream = ResolvedUpstream(chain_of("plc"), targets).to_udp_port(161, cutoffs)
    return ResourceSet.of(
        udp.upstream_listener(Bind("plc", "127.0.0.1", 20000), upstream.chain, 161)
    )


def test_only_a_revocation_that_may_concern_the_device_replaces_the_callers_listener() -> None:
    assert calling(dc1=CalledCutoffs(1)) != calling()
    assert calling(dc1=CalledCutoffs(1, {"plc": 1})) != calling()
    assert calling(dc1=CalledCutoffs(1, {"db": 1}), dc2=CalledCutoffs(1)) == calling()


def test_an_upstream_takes_no_datagrams_until_the_firewall_guards_it() -> None:
    gate = UpstreamGate("")
    gate.is_closed = True
    closed = listener_of(gate.filter(calling()))
    assert closed.address == listener_of(calling()).address
    assert not closed.listener_filters
    assert not closed.filter_chains


def test_a_required_extension_that_cannot_see_datagrams_closes_their_upstream() -> None:
    service = {"GrpcService": {"Target": {"URI": "127.0.0.1:9191"}}}
    arguments = {"ListenerType": "outbound", "Config": service}
    wanted = EnvoyExtension(name="builtin/ext-authz", required=True, arguments=arguments)
    (extension,) = select_extensions([wanted], "connect-proxy", (1, 40))
    (resource,) = calling().of_type(LISTENER).values()
    listener = Listener.FromString(resource.body)
    assert extend_chains(listener, extension, frozenset()) == {"it cannot see datagrams"}
    assert not listener.listener_filters
    assert not listener.filter_chains


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        ("connect dial -service scada plc.factory1/161/udp", "only an Envoy sidecar carries UDP"),
        ("connect proxy -service scada -upstream plc/161/udp:8161", "only an Envoy sidecar"),
        ("services add plc -external 224.0.0.1:161/udp", "not that of a group"),
        ("services add plc -external 255.255.255.255:161/udp", "not that of a group"),
        ("services add plc -external 192.0.2.7:161/udp -tls", "-tls needs a TCP port"),
        ("services add plc -external 192.0.2.7:161/udp -check /up", "-check needs a TCP port"),
    ],
)
def test_commands_refuse_udp_with_the_cause(
    command: str, cause: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(command.split()) != 0
    assert cause in capsys.readouterr().err


def test_an_entry_has_no_check_without_a_tcp_port() -> None:
    snmp = Device(name="snmp", address="192.0.2.7", ports=["161/udp"])
    assert not list(snmp.problems())
    assert "need a TCP port" in next(replace(snmp, check="/up").problems())


def test_the_entrance_says_that_ssh_forwards_no_udp() -> None:
    named = SshTarget.parse("plc.factory1/161/udp", 161)
    assert named.callee is None
    assert "only TCP" in wording.reason(named.misnaming, named)
    only_udp = ReachedService("plc", "factory1", checks_port=True)
    assert "only TCP" in wording.failure(only_udp, SshTarget.parse("plc.factory1", 161)).message


def test_the_envoy_of_devices_ends_large_streams_but_refuses_no_calls() -> None:
    addresses = XdsAddress("127.0.0.1", 8502), ("127.0.0.1", 0)
    bootstrap = Bootstrap("plc", "plc", *addresses, heap_bytes_max=1 << 28, serves_devices=True)
    (action,) = bootstrap.render()["overload_manager"]["actions"]
    assert action["name"].endswith("reset_high_memory_stream")
