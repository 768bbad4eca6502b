"""What a mesh gateway has to know, from its registration and the servers' inputs."""

from collections.abc import Mapping, Sequence
from copy import replace
from typing import Any

import pytest

from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.types import (
    CheckServiceNode,
    ConnectProxyConfig,
    HealthCheck,
    Node,
    NodeService,
    ServiceAddress,
    Weights,
)
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.messages import IndexedConfigEntries
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.mesh_gateway import MeshGatewaySnapshot, RemoteDatacenter
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.mesh_gateway import mesh_gateway_snapshot
from proconsul.rpc import methods
from proconsul.util.steps import run_to_completion
from tests.support.proxy_support import ENVIRONMENT, running_agent


def instance(
    host: str, port: int = 8443, status: str = "passing", **service: Any
) -> CheckServiceNode:
    return CheckServiceNode(
        node=Node(node=f"n-{host}", address="10.9.9.9", tagged_addresses={"wan": "10.8.8.8"}),
        service=NodeService(
            **{
                "service": "mesh-gateway",
                "address": host,
                "port": port,
                **service,
            }
        ),
        checks=[HealthCheck(check_id="c", status=status)],
    )


def gateway(config: dict[str, Any] | None = None, **service: Any) -> NodeService:
    return NodeService(
        **{
            "kind": "mesh-gateway",
            "service": "mesh-gateway",
            "id": "gw",
            "address": "10.0.0.1",
            "port": 8443,
            "proxy": ConnectProxyConfig(config=config),
            **service,
        }
    )


async def build(
    service: NodeService | None = None,
    federation: Mapping[str, Sequence[CheckServiceNode]] | None = None,
    servers: Sequence[CheckServiceNode] = (),
    services: Mapping[str, Sequence[CheckServiceNode]] | None = None,
    resolvers: tuple[kinds.ConfigEntry, ...] = (),
) -> MeshGatewaySnapshot:
    """The snapshot when the servers have given these inputs."""
    native = catalog.ServiceConnect(native=True)
    rows = [
        replace(row, service=replace(row.service, service=name, connect=native))
        for name, instances in (services or {}).items()
        for row in instances
    ]
    remote = catalog.DatacenterIndexedCheckServiceNodes(datacenter_nodes=federation)
    async with running_agent() as agent:
        agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, remote)
        agent.servers.set("consul.dc1", catalog.IndexedCheckServiceNodes(nodes=list(servers)))
        agent.servers.set(methods.INTERNAL_SERVICE_DUMP, catalog.ServiceDump(nodes=rows))
        agent.servers.set(methods.CONFIG_ENTRY_LIST, IndexedConfigEntries(entries=resolvers))
        inputs = ProxyInputs(agent.queries)
        while True:
            inputs.changed.clear()
            collecting = mesh_gateway_snapshot(service or gateway(), ENVIRONMENT, inputs)
            if snapshot := run_to_completion(inputs.compute("", collecting)):
                return snapshot
            await inputs.changed.wait()


async def test_each_subset_of_a_resolver_has_its_own_instances() -> None:
    subsets = {
        "v1": kinds.ServiceResolverSubset("Service.Port == 81", only_passing=True),
        "wrong": kinds.ServiceResolverSubset("no filter"),
    }
    snapshot = await build(
        services={"web": [instance("10.1.0.5", 80), instance("10.1.0.6", 81, "warning")]},
        resolvers=(
            kinds.ServiceResolverConfigEntry(name="Web", subsets=subsets, default_subset="v1"),
        ),
    )
    assert {service.subset: service.endpoints for service in snapshot.services} == {
        "": (ClusterEndpoint("10.1.0.5", 80), ClusterEndpoint("10.1.0.6", 81)),
        "v1": (ClusterEndpoint("10.1.0.6", 81, healthy=False),),
        "wrong": (),
    }


async def test_a_gateway_with_nothing_behind_it_has_a_listener() -> None:
    snapshot = await build()
    assert snapshot.binds == (Bind("default", "10.0.0.1", 8443),)
    assert not snapshot.wan_federation
    assert snapshot.domain == "consul"


async def test_remote_gateways_by_wan_address_and_server_traffic_to_those_that_expose() -> None:
    meta = {"consul-wan-federation": "1"}
    tagged = {"wan": ServiceAddress(address="192.0.2.1", port=9443)}
    nodes = [
        instance("10.2.0.1", meta=meta, tagged_addresses=tagged),
        instance("10.2.0.2"),
        instance("", meta=meta),
        instance("10.2.0.4", status="critical", meta=meta),
    ]
    (remote,) = (await build(federation={"dc2": nodes, "dc1": nodes})).datacenters
    everything = (
        ClusterEndpoint("10.2.0.2", 8443),
        ClusterEndpoint("10.2.0.4", 8443, healthy=False),
        ClusterEndpoint("10.8.8.8", 8443),
        ClusterEndpoint("192.0.2.1", 9443),
    )
    exposing = tuple(e for e in everything if e.host != "10.2.0.2")
    assert remote == RemoteDatacenter("dc2", everything, exposing)


async def test_order_does_not_matter() -> None:
    nodes = [instance(f"10.2.0.{n}") for n in range(1, 5)]
    first = await build(
        federation={"dc2": nodes, "dc3": nodes}, servers=nodes, services={"a": nodes}
    )
    other = await build(
        federation={"dc3": nodes[::-1], "dc2": nodes[2:] + nodes[:3]},
        servers=nodes[::-1],
        services={"a": nodes[::-1]},
    )
    assert first == other


async def test_local_parts_by_lan_address_and_health() -> None:
    snapshot = await build(
        servers=[instance("", 8300), instance("10.1.0.2", 8300, status="critical")],
        services={
            "web": [
                instance("10.1.0.5", 80, weights=Weights(passing=7, warning=0)),
                instance("10.1.0.6", 80, status="warning", weights=Weights(passing=7, warning=2)),
                instance("10.1.0.7", 80, status="warning", weights=Weights(passing=7)),
            ],
            "none": [],
        },
        service=gateway({"connect_timeout_ms": "250"}, meta={"consul-wan-federation": "1"}),
    )
    assert snapshot.wan_federation
    assert snapshot.connect_timeout_s == 0.25
    assert [s.endpoint for s in snapshot.servers] == [
        ClusterEndpoint("10.9.9.9", 8300),
        ClusterEndpoint("10.1.0.2", 8300, healthy=False),
    ]
    (web,) = snapshot.services
    assert web.endpoints[0] == ClusterEndpoint("10.1.0.5", 80, weight=7)
    assert web.endpoints[1] == ClusterEndpoint("10.1.0.6", 80, weight=2)
    assert web.endpoints[2] == ClusterEndpoint("10.1.0.7", 80, healthy=False, weight=1)


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"envoy_gateway_no_default_bind": True}, {"10.0.0.1:8443"}),
        (
            {"envoy_gateway_no_default_bind": "true", "envoy_gateway_bind_tagged_addresses": 1},
            {"10.0.0.1:8443", "192.0.2.1:443"},
        ),
        (
            {"envoy_mesh_gateway_bind_addresses": {"a": {"Address": "10.5.5.5", "Port": 1.0}}},
            {"10.0.0.1:8443", "10.5.5.5:1"},
        ),
        (
            {
                "envoy_gateway_no_default_bind": True,
                "envoy_gateway_bind_addresses": [{"a": {"address": "::1", "port": "77"}}],
            },
            {"::1:77"},
        ),
        ({"envoy_gateway_bind_addresses": {"a": "nonsense"}}, {"10.0.0.1:8443", "0.0.0.0:8443"}),
    ],
)
async def test_binds(config: dict[str, Any], expected: set[str]) -> None:
    tagged = {
        "lan": ServiceAddress(address="10.0.0.1", port=8443),
        "wan": ServiceAddress(address="192.0.2.1", port=443),
        "name": ServiceAddress(address="gw.example.com", port=443),
    }
    snapshot = await build(service=gateway(config, tagged_addresses=tagged))
    assert {f"{b.host}:{b.port}" for b in snapshot.binds} == expected
