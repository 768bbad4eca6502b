"""No registration leads a proxy to the private parts of its own machine. The time is virtual."""

import asyncio
import socket
from collections.abc import AsyncIterator
from copy import replace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment

from proconsul.domain.catalog import types as c
from proconsul.domain.federation.gateway_banner import banner_node_at
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.destination import DestinationConfig
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse, IndexedConfigEntries
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.domain.mesh.gateways import GatewayService, IndexedGatewayServices
from proconsul.mesh.admin_ports import AdminPorts
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, ResourceSet
from proconsul.mesh.proxycfg import destinations
from proconsul.mesh.proxycfg.environment import ProtectedMachine
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address
from proconsul.util.defaults import ADMIN_PORT_KEY
from tests.support.proxy_support import ENVIRONMENT, Agent, chain_of, sidecar_row

pytestmark = pytest.mark.virtual_time

OWN = "10.0.0.1"
FAR = ("10.0.0.5", 8500)
LOCAL = (
    "127.0.0.1", "127.9.9.9", "0.0.0.0", "0.1.2.3", "169.254.169.254", "100.100.100.200", "::", "::1",
    "0:0:0:0:0:0:0:1", "[::1]", "::1%lo", "::ffff:127.0.0.1", "::FFFF:7f00:1", "::ffff:a9fe:a9fe",
    "::127.0.0.1", "fe80::1", "fd00:ec2::254", "127.1", "2130706433", "0x7f.1", "0177.0.0.1", "0",
    "localhost", "metadata.example",
)  # fmt: skip
every_gateway = pytest.mark.parametrize(
    "kind", [c.MESH_GATEWAY, c.INGRESS_GATEWAY, c.TERMINATING_GATEWAY]
)


class Machine(AdminPorts):
    """An agent with its DNS and its admin interfaces. Its gateways serve the service `db`."""

    def __init__(self, scope: TaskScope) -> None:
        super().__init__(OWN)
        self._scope = scope
        self.admins = {19443}
        self.trusted: list[c.NodeService] = []
        self.names = {"localhost": ["::1", "127.0.0.1"], "metadata.example": ["169.254.169.254"]}

    async def leads_to_admin(self, _host: str, port: int) -> bool:
        return port in self.admins

    async def resolve(self, name: str, _purpose: str) -> list[str]:
        return self.names.get(name) or [socket.inet_ntoa(socket.inet_aton(name))]

    def serve(self, kind: str, *addresses: Address, own: str = OWN, **proxy: object) -> None:
        protected = ProtectedMachine(
            self,
            (("0.0.0.0", 8500), (own, 8300)),
            lambda: self.trusted,
            lambda ip: ip.is_loopback or str(ip) == OWN,
        )
        agent = Agent(self._scope, replace(ENVIRONMENT, address=own, protected=protected))
        rows = [row_at(*address) for address in addresses]
        link = GatewayService(
            gateway_kind=kind, service=c.ServiceName("db"), port=80, protocol="tcp"
        )
        entry = kinds.TerminatingGatewayConfigEntry(services=[kinds.LinkedService("db")])
        if kind == c.INGRESS_GATEWAY:
            listener = kinds.IngressListener(
                port=80, protocol="tcp", services=[kinds.IngressService(name="db")]
            )
            entry = kinds.IngressGatewayConfigEntry(listeners=[listener])
        self.set = agent.servers.set
        self.set("db.dc1", c.IndexedCheckServiceNodes(nodes=rows))
        self.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=rows))
        self.set(methods.DISCOVERY_CHAIN_GET, DiscoveryChainResponse(chain=chain_of("db")))
        self.set(methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=[link]))
        self.set(methods.CONFIG_ENTRY_GET, ConfigEntryResponse(entry=entry))
        service = c.NodeService(kind, "p", "p", address=own, port=8443, meta=EXPOSING)
        self.seen = agent.serve(replace(service, proxy=c.ConnectProxyConfig(**proxy)))

    async def reaches(self) -> set[Address]:
        """Returns the addresses of the newest configuration."""
        await asyncio.sleep(2 * destinations.REFRESH_S)
        return addresses_in(self.seen[-1])


EXPOSING = {c.META_WAN_FEDERATION: "1"}


def row_at(host: str, port: int, **fields: object) -> c.CheckServiceNode:
    row = sidecar_row("db", host, **fields)
    return replace(row, service=replace(row.service, port=port))


def addresses_in(resources: ResourceSet) -> set[Address]:
    assignments = [
        *(
            Cluster.FromString(row.body).load_assignment
            for row in resources.of_type(CLUSTER).values()
        ),
        *(
            ClusterLoadAssignment.FromString(row.body)
            for row in resources.of_type(ENDPOINT).values()
        ),
    ]
    groups = (group for assignment in assignments for group in assignment.endpoints)
    found = (row.endpoint.address.socket_address for group in groups for row in group.lb_endpoints)
    return {(row.address, row.port_value) for row in found}


@pytest.fixture
async def machine(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Machine]:
    async with TaskScope("proxies") as scope:
        machine = Machine(scope)
        monkeypatch.setattr(destinations, "addresses_of", machine.resolve)
        yield machine


@every_gateway
async def test_no_spelling_of_a_local_address_reaches_a_gateway(
    machine: Machine, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    machine.serve(kind, FAR, *((host, 22) for host in LOCAL))
    await machine.reaches()
    assert all(addresses_in(resources) == {FAR} for resources in machine.seen)
    assert "127.0.0.1:22 of db is left out" in caplog.text


@every_gateway
@pytest.mark.parametrize("own", [OWN, "127.0.0.1"])
async def test_a_gateway_reaches_services_of_its_machine_but_not_its_agent_or_admin(
    machine: Machine, kind: str, own: str
) -> None:
    machine.names["own.example"] = [own]
    ports = (8300, 8500, 19443) + ((8443,) if kind != c.INGRESS_GATEWAY else ())
    private = [(host, port) for host in (own, f"::ffff:{own}", "own.example") for port in ports]
    allowed = {(own, 21000), (own, 19999), ("10.0.0.5", 19443), ("10.0.0.5", 8443)}
    machine.serve(kind, *allowed, *private, ("169.254.169.254", 80), own=own)
    assert await machine.reaches() == allowed


@every_gateway
async def test_a_host_name_outlasts_a_failure_of_dns_but_cannot_turn_local(
    machine: Machine, kind: str
) -> None:
    machine.names["db.example"] = [FAR[0], "127.0.0.1"]
    machine.serve(kind, ("db.example", FAR[1]))
    assert await machine.reaches() == {FAR}
    del machine.names["db.example"]
    assert await machine.reaches() == {FAR}
    machine.names["db.example"] = ["::1"]
    assert await machine.reaches() == set()


@every_gateway
async def test_an_operator_may_put_a_local_service_behind_a_gateway(
    machine: Machine, kind: str
) -> None:
    machine.trusted += (
        c.NodeService(service="db", address="localhost", port=5432),
        c.NodeService(service="other", address="localhost", port=22),
    )
    machine.serve(kind, ("localhost", 5432), ("localhost", 22))
    assert await machine.reaches() == {("127.0.0.1", 5432)}


async def test_the_tagged_addresses_of_remote_gateways_are_no_way_in(machine: Machine) -> None:
    machine.names["gw.example"] = ["192.0.2.2"]
    machine.serve(c.MESH_GATEWAY)
    rows = [
        row_at(*FAR, tagged_addresses={"wan": c.ServiceAddress(host, 443)}, meta=EXPOSING)
        for host in (*LOCAL, "192.0.2.1", "gw.example")
    ]
    listed = c.DatacenterIndexedCheckServiceNodes(datacenter_nodes={"dc2": rows})
    machine.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, listed)
    assert await machine.reaches() == {("192.0.2.1", 443), ("192.0.2.2", 443)}
    banner = f"{banner_node_at('gw.example', 443)}.server.dc2.consul"
    assert banner in machine.seen[-1].of_type(CLUSTER)


async def test_a_destination_in_service_defaults_is_no_way_in(machine: Machine) -> None:
    machine.serve(c.TERMINATING_GATEWAY)
    destination = DestinationConfig(addresses=[FAR[0], *LOCAL], port=22)
    entry = kinds.ServiceConfigEntry(name="db", destination=destination)
    machine.set(methods.CONFIG_ENTRY_LIST, IndexedConfigEntries(entries=[entry]))
    assert await machine.reaches() == {(FAR[0], 22)}


async def test_a_sidecar_leads_only_to_harmless_paths_of_an_admin_interface(
    machine: Machine,
) -> None:
    machine.admins |= {19000, 19001}
    paths = {19000: "/config_dump", 19001: "/ready", 19002: "/help", 7000: "/help", 80: "/help"}
    exposed = [
        c.ExposePath(listener_port=port + 100, path=path, local_path_port=port)
        for port, path in paths.items()
    ]
    machine.serve(
        c.CONNECT_PROXY,
        destination_service_name="web",
        local_service_port=19443,
        expose=c.ExposeConfig(paths=exposed),
    )
    assert {port for _, port in await machine.reaches()} == {19001, 19002, 7000, 80}
    machine.admins |= {19002, 7000}
    for reported in ("7000", "80", "odd"):
        machine.note_envoy({ADMIN_PORT_KEY: reported})
    assert {port for _, port in await machine.reaches()} == {19001, 80}


@pytest.mark.parametrize(
    ("path", "is_used"),
    [
        ("/run/haproxy/admin.sock", True),
        ("/run/proconsul-sidecar-web/application.sock", True),
        ("/run/proconsul-sidecar-web/admin.sock", False),
        ("/proc/self/root/run//proconsul-gateway/./admin.sock", False),
        ("data/sockets/proconsul-admin-mesh-gateway.sock", False),
        ("/var/lib/proconsul-sockets/agent/proconsul-http.sock", False),
        ("/proc/self/fd/3/proconsul-grpc.sock", False),
    ],
)
async def test_a_sidecar_neither_calls_nor_replaces_a_reserved_socket(
    machine: Machine, path: str, is_used: bool
) -> None:
    upstream = c.Upstream(destination_name="db", local_bind_socket_path=path)
    for name, value in (("local_service_socket_path", path), ("upstreams", [upstream])):
        proxy: dict[str, Any] = {name: value}
        machine.serve(c.CONNECT_PROXY, destination_service_name="web", **proxy)
        await machine.reaches()
        bodies = (row.body for rows in machine.seen[-1].by_type.values() for row in rows.values())
        assert any(path.encode() in body for body in bodies) == is_used
