"""What a mesh gateway routes to cluster peers, and for whom. The time is virtual."""

import asyncio
from copy import replace
from unittest.mock import AsyncMock

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError, UnknownMethodError
from proconsul.domain.peering.requests import IndexedPeerings
from proconsul.domain.peering.types import TERMINATED, Peering
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER
from proconsul.mesh.proxycfg.own_addresses import GRACE_S
from proconsul.mesh.proxycfg.peer_routes import dialed_peers
from proconsul.rpc import methods
from tests.support.imports_support import (
    GATEWAY,
    addresses,
    bundle,
    decoded,
    imported,
    sources,
)
from tests.support.peer_support import root
from tests.support.proxy_support import sidecar_row
from tests.unit.mesh.proxycfg.test_calling_peers import serving

pytestmark = pytest.mark.virtual_time
EAST = "*.external.east.consul"
EAST_DB = "db.default.default.us.external.east.consul"
OUR_SERVERS = "server.dc1.peering.t.consul"
EAST_SERVERS = "server.dc1.peering.east.consul"
SERVER = "10.0.0.2/32"


def proxy_at(node: str, own: str, **meta: str) -> c.CheckServiceNode:
    row = sidecar_row("db", node)
    return replace(
        row, node=replace(row.node, meta=meta), service=replace(row.service, address=own)
    )


@pytest.mark.parametrize("kind", [c.API_GATEWAY, c.INGRESS_GATEWAY])
async def test_only_our_proxies_and_servers_may_call_a_peers_service(kind: str) -> None:
    hosts = ("10.0.0.5", "10.0.0.6", "8.8.8.8", "fd00::5", "name.example")
    ingress = c.ServiceDump(nodes=[sidecar_row("in", "10.4.0.1")])
    async with serving(GATEWAY) as cluster:
        cluster.register(*(sidecar_row("db", host) for host in hosts))
        cluster.servers.set(f"{methods.INTERNAL_SERVICE_DUMP} {kind}", ingress)
        found = await cluster.resources()
    assert addresses(found, EAST_DB) == ["198.51.100.1:8443"]
    assert sources(found, EAST) == [
        SERVER, "10.0.0.5/32", "10.0.0.6/32", "10.4.0.1/32", "8.8.8.8/32", "fd00::5/128",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("proxy", "expected"),
    [
        (proxy_at("10.1.0.1", ""), ["10.1.0.1/32"]),
        (proxy_at("10.1.0.1", "172.17.0.2"), ["10.1.0.1/32", "172.17.0.2/32"]),
        (proxy_at("10.1.0.1", "web.example"), ["10.1.0.0/24"]),
        (proxy_at("8.8.8.8", "web.example"), ["8.8.8.8/32"]),
    ],
)
async def test_a_proxy_may_call_from_its_own_address_or_that_of_its_node(
    proxy: c.CheckServiceNode, expected: list[str]
) -> None:
    async with serving(GATEWAY) as cluster:
        cluster.register(proxy)
        await asyncio.sleep(GRACE_S + 1)
        assert sources(await cluster.resources(), EAST) == [SERVER, *expected]


@pytest.mark.parametrize(
    ("gateway_node", "expected"),
    [("10.1.0.2", ["10.244.0.7/32"]), (GATEWAY.address, ["10.1.0.1/32", "10.244.0.7/32"])],
)
async def test_a_node_of_kubernetes_may_call_only_a_gateway_on_the_network_of_the_hosts(
    gateway_node: str, expected: list[str]
) -> None:
    gateway = replace(GATEWAY, tagged_addresses={"wan": c.ServiceAddress(gateway_node, 30443)})
    async with serving(gateway) as cluster:
        pod = proxy_at("10.1.0.1", "10.244.0.7", **{"synthetic-node": "true"})
        cluster.register(pod, gateway=gateway)
        own = c.ServiceDump(nodes=[c.CheckServiceNode(c.Node(address=gateway_node), gateway)])
        cluster.servers.set(f"{methods.INTERNAL_SERVICE_DUMP} {c.MESH_GATEWAY}", own)
        await asyncio.sleep(GRACE_S + 1)
        assert sources(await cluster.resources(), EAST) == [SERVER, *expected]


async def test_a_deregistered_proxy_may_go_on_calling_for_a_while() -> None:
    staying = sidecar_row("db", "10.0.0.5")
    leaving = sidecar_row("db", "10.0.0.6")
    async with serving(GATEWAY) as cluster:
        for rows in ((staying, leaving), (leaving,), (staying,)):
            cluster.register(*rows)
            await cluster.resources()
        await asyncio.sleep(GRACE_S - 60)
        assert sources(await cluster.resources(), EAST) == [SERVER, "10.0.0.5/32", "10.0.0.6/32"]
        await asyncio.sleep(60)
        assert sources(await cluster.resources(), EAST) == [SERVER, "10.0.0.5/32"]


async def test_no_filter_chain_changes_when_callers_services_and_peers_are_added() -> None:
    async with serving(GATEWAY) as cluster:
        before = await cluster.resources()
        cluster.register(sidecar_row("db", "10.0.0.5"), sidecar_row("db", "10.1.0.6"))
        cluster.peer(bundle("east"), imported("api", "east"))
        assert (await cluster.resources()).of_type(LISTENER) == before.of_type(LISTENER)
        cluster.peer(bundle("north"), imported("db", "north"))
        after = await cluster.resources()
    (old,), (new,) = (decoded(found, Listener).values() for found in (before, after))
    assert all(chain in new.filter_chains for chain in old.filter_chains)


@pytest.mark.parametrize(
    ("setting", "expected"), [(["10.9.0.1/16", "10.9.0.0/16"], ["10.9.0.0/16"]), ("typo", [])]
)
async def test_a_setting_replaces_the_networks(setting: object, expected: list[str]) -> None:
    proxy = c.ConnectProxyConfig(config={"peering_source_cidrs": setting})
    async with serving(replace(GATEWAY, proxy=proxy)) as cluster:
        cluster.peer_through_gateways()
        cluster.dial((EAST_SERVERS, ["198.51.100.1:8443"]))
        found = await cluster.resources()
    assert sources(found, EAST) == sources(found, EAST_SERVERS) == expected


@pytest.mark.parametrize(
    ("host", "port"),
    [
        ("10.0.0.5", 22), ("::ffff:10.0.0.5", 22), ("10.7.0.1", 8500), ("127.0.0.1", 19000), ("::1", 19000),
        ("0.0.0.0", 80), ("169.254.169.254", 80), ("10.0.0.9", 8443), ("203.0.113.9", 443),
    ],
)  # fmt: skip
async def test_no_route_to_a_peer_leads_back_into_our_datacenter(host: str, port: int) -> None:
    gateway = replace(GATEWAY, tagged_addresses={"wan": c.ServiceAddress("203.0.113.9", 443)})
    async with serving(gateway) as cluster:
        cluster.register(sidecar_row("db", "10.0.0.5"), gateway=gateway)
        cluster.peer_through_gateways()
        cluster.peer(bundle("east"), imported("db", "east"), imported("db", "east", host, port))
        cluster.dial((EAST_SERVERS, ["198.51.100.1:8443", f"[{host}]:{port}", "no port"]))
        found = await cluster.resources()
    assert addresses(found, EAST_DB) == addresses(found, EAST_SERVERS) == ["198.51.100.1:8443"]


@pytest.mark.parametrize(
    ("meta", "shared", "is_routed"),
    [
        (None, [], True),
        ({"external-node": "true"}, [], True),
        ({"synthetic-node": "true"}, [], False),
        ({"consul-network-segment": ""}, ["198.51.101.0/24"], False),
        ({"consul-network-segment": ""}, ["198.51.100.0/24"], True),
    ],
)
async def test_a_peer_may_be_at_an_external_node_or_on_a_listed_host(
    meta: dict[str, str] | None, shared: list[str], is_routed: bool
) -> None:
    proxy = c.ConnectProxyConfig(config={"peering_destination_cidrs": shared})
    async with serving(replace(GATEWAY, proxy=proxy)) as cluster:
        node = c.Node(address="198.51.100.1", meta=meta)
        cluster.servers.set(methods.CATALOG_LIST_NODES, c.IndexedNodes(nodes=[node]))
        assert bool(addresses(await cluster.resources(), EAST_DB)) == is_routed


async def test_streams_pass_gateways_only_if_the_mesh_entry_says_so() -> None:
    async with serving(GATEWAY) as cluster:
        cluster.run_servers("10.0.0.2", "10.0.0.3")
        cluster.dial((EAST_SERVERS, ["198.51.100.1:8443"]))
        assert not any(".peering." in name for name in (await cluster.resources()).of_type(CLUSTER))
        cluster.peer_through_gateways()
        found = await cluster.resources()
    assert addresses(found, OUR_SERVERS) == ["10.0.0.2:8503", "10.0.0.3:8503"]
    assert sources(found, OUR_SERVERS) == [""]
    assert sources(found, EAST_SERVERS) == ["10.0.0.2/32", "10.0.0.3/32"]
    assert sources(found, EAST) == ["10.0.0.2/32", "10.0.0.3/32", "10.0.0.5/32"]


async def test_servers_of_consul_list_the_dialed_peers() -> None:
    active = Peering(
        name="a",
        peer_server_name=EAST_SERVERS,
        manual_server_addresses=["192.0.2.2:1"],
        create_index=2,
    )
    ended = replace(
        active, name="b", state=TERMINATED, manual_server_addresses=["192.0.2.1:1"], create_index=1
    )
    async with serving(GATEWAY) as cluster:
        cluster.peer_through_gateways()
        cluster.servers.set(methods.INTERNAL_DIALED_PEERINGS, UnknownMethodError())
        cluster.servers.set(
            methods.PEERING_LIST, IndexedPeerings(peerings=[ended, active, Peering(name="c")])
        )
        assert addresses(await cluster.resources(), EAST_SERVERS) == ["192.0.2.2:1"]


async def test_a_name_stays_with_the_oldest_peering() -> None:
    copy = imported("db", "east", "198.51.100.66")
    async with serving(GATEWAY) as cluster:
        cluster.peer_through_gateways()
        cluster.dial(
            (EAST_SERVERS, ["198.51.100.1:8443"]), (EAST_SERVERS.upper(), ["198.51.100.66:1"])
        )
        twin = bundle("a-twin", "east.consul", [root("east")])
        cluster.peer(twin, replace(copy, service=replace(copy.service, peer_name="a-twin")))
        found = await cluster.resources()
    assert addresses(found, EAST_DB) == addresses(found, EAST_SERVERS) == ["198.51.100.1:8443"]
    assert sources(found, EAST) == [SERVER, "10.0.0.5/32"]


async def test_a_gateway_without_peers_does_not_follow_the_machines_of_its_datacenter() -> None:
    async with serving(GATEWAY) as cluster:
        cluster.delete("east")
        cluster.delete("west")
        await cluster.resources()
    called = {name for name, _ in cluster.servers.calls}
    assert called.isdisjoint({methods.CATALOG_LIST_NODES, methods.INTERNAL_DIALED_PEERINGS})


async def test_a_refusal_by_servers_of_consul_names_the_missing_permission() -> None:
    query = AsyncMock()
    query.next.side_effect = [UnknownMethodError(), PermissionDeniedError()]
    with pytest.raises(PermissionDeniedError, match="lacks permission 'peering:read'"):
        await dialed_peers(query, "mesh-gateway")
