"""A prepared query is called through mesh gateways only by a name that keeps them to its selection."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import UpstreamTlsContext

from proconsul.domain.catalog import types as c
from proconsul.domain.queries.gateways import gateway_choices, labels_of, reaches_only, subset_name
from proconsul.domain.queries.types import (
    GatewaySubsets,
    PreparedQueryExecuteResponse,
    ServiceQuery,
)
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, ResourceSet
from proconsul.rpc import methods
from tests.support.proxy_support import Servers, running_agent, sidecar_row
from tests.unit.mesh.proxycfg.test_mesh_gateway_snapshot import gateway
from tests.unit.mesh.proxycfg.test_proxy_isolation import TO_QUERY, healthy, sidecar

GATEWAY = "10.0.0.9"


def instance(
    tag: str = "", status: str = c.PASSING, kind: str = c.CONNECT_PROXY, **meta: str
) -> c.CheckServiceNode:
    row = sidecar_row("db", "10.0.1.1")
    service = replace(row.service, kind=kind, tags=tag.split(), meta=meta)
    return replace(row, service=service, checks=[c.HealthCheck(status=status)])


PRIMARY = instance("primary")
REPLICA = instance("replica")
TERMINATING = instance(kind=c.TERMINATING_GATEWAY)
OTHER_ZONE = replace(PRIMARY, node=replace(PRIMARY.node, meta={"zone": "b"}))


@pytest.mark.parametrize(
    ("proxies", "behind", "is_safe"),
    [
        pytest.param([PRIMARY], [], True, id="all are selected"),
        pytest.param([PRIMARY, REPLICA], [], False, id="another tag"),
        pytest.param([PRIMARY, instance("primary", role="b")], [], False, id="other metadata"),
        pytest.param([PRIMARY, OTHER_ZONE], [], False, id="other metadata of the node"),
        pytest.param([PRIMARY, instance("replica", c.WARNING)], [], False, id="a replica warns"),
        pytest.param([PRIMARY, instance("replica", c.CRITICAL)], [], True, id="a replica fails"),
        pytest.param([PRIMARY, instance("primary", c.WARNING)], [], True, id="an equal one warns"),
        pytest.param(
            [instance("primary", c.CRITICAL), instance("replica", c.CRITICAL)],
            [],
            False,
            id="the gateway tries all",
        ),
        pytest.param([PRIMARY, TERMINATING], [REPLICA], False, id="an external replica"),
        pytest.param([PRIMARY, TERMINATING], [], True, id="an idle terminating gateway"),
        pytest.param([], [], False, id="hidden instances"),
    ],
)
def test_a_gateway_must_not_choose_an_instance_with_other_labels(
    proxies: list[c.CheckServiceNode], behind: list[c.CheckServiceNode], is_safe: bool
) -> None:
    assert reaches_only(labels_of([PRIMARY]), gateway_choices(proxies, behind)) == is_safe


def register(
    servers: Servers, selected: list[c.CheckServiceNode], *others: c.CheckServiceNode
) -> None:
    result = PreparedQueryExecuteResponse(service="db", datacenter="dc2", nodes=selected)
    servers.set(methods.PREPARED_QUERY_EXECUTE, result)
    servers.set("db.dc2", c.IndexedCheckServiceNodes(nodes=[*selected, *others]))


@asynccontextmanager
async def caller(mode: str) -> AsyncIterator[tuple[Servers, list[ResourceSet]]]:
    async with running_agent() as agent:
        gateways = c.ServiceDump(nodes=[sidecar_row("mesh-gateway", GATEWAY)])
        agent.servers.set(methods.INTERNAL_SERVICE_DUMP, gateways)
        register(agent.servers, [PRIMARY])
        upstream = replace(TO_QUERY, datacenter="dc2", mesh_gateway=c.MeshGatewayConfig(mode))
        seen = agent.serve(sidecar(upstream))
        await asyncio.sleep(10.5)
        yield agent.servers, seen


def dialled(resources: ResourceSet) -> list[str]:
    (name,) = resources.of_type(ENDPOINT)
    return healthy(resources, name)


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("mode", "alone", "beside_replica"),
    [("local", [GATEWAY], []), ("none", ["10.0.1.1"], ["10.0.1.1"])],
)
async def test_calls_through_gateways_without_subsets_fail_as_soon_and_as_long_as_there_is_a_replica(
    mode: str, alone: list[str], beside_replica: list[str]
) -> None:
    async with caller(mode) as (servers, seen):
        assert dialled(seen[-1]) == alone
        register(servers, [PRIMARY], REPLICA)
        await asyncio.sleep(0.5)
        assert dialled(seen[-1]) == beside_replica
        register(servers, [PRIMARY])
        await asyncio.sleep(0.5)
        assert dialled(seen[-1]) == alone


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "visible",
    [
        pytest.param([], id="only the query's own token may read the service"),
        pytest.param([PRIMARY, instance("primary", c.WARNING, pod="b")], id="OnlyPassing"),
    ],
)
async def test_a_query_without_tags_or_metadata_is_always_called(
    visible: list[c.CheckServiceNode],
) -> None:
    async with caller("local") as (servers, seen):
        result = servers.responses[methods.PREPARED_QUERY_EXECUTE]
        servers.set(methods.PREPARED_QUERY_EXECUTE, replace(result, ignores_labels=True))
        servers.set("db.dc2", c.IndexedCheckServiceNodes(nodes=visible))
        await asyncio.sleep(10)
        assert dialled(seen[-1]) == [GATEWAY]


@pytest.mark.virtual_time
async def test_a_further_selected_instance_interrupts_no_call() -> None:
    async with caller("local") as (servers, seen):
        del seen[:-1]
        register(servers, [PRIMARY, instance("primary", pod="b")])
        await asyncio.sleep(10)
        assert all(dialled(resources) == [GATEWAY] for resources in seen)


def server_name(resources: ResourceSet) -> str:
    (name,) = resources.of_type(ENDPOINT)
    socket = Cluster.FromString(resources.of_type(CLUSTER)[name].body).transport_socket
    return UpstreamTlsContext.FromString(socket.typed_config.value).sni.partition(".default")[0]


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("is_served", "others", "expected"),
    [(True, [], "query_1.db"), (False, [], "db"), (False, [REPLICA], "query_1.db")],
)
async def test_the_plain_name_is_used_only_if_it_is_safe_and_a_gateway_may_need_it(
    is_served: bool, others: list[c.CheckServiceNode], expected: str
) -> None:
    async with caller("local") as (servers, seen):
        register(servers, [PRIMARY], *others)
        result = servers.responses[methods.PREPARED_QUERY_EXECUTE]
        result = replace(result, gateway_subset="query_1", is_subset_served=is_served)
        servers.set(methods.PREPARED_QUERY_EXECUTE, result)
        await asyncio.sleep(3)
        assert (server_name(seen[-1]), dialled(seen[-1])) == (expected, [GATEWAY])
        register(servers, [], REPLICA)
        await asyncio.sleep(3)
        assert (server_name(seen[-1]), dialled(seen[-1])) == ("query_none.db", [])


@pytest.mark.virtual_time
async def test_a_gateway_serves_the_selected_instances_and_outlasts_a_new_leader() -> None:
    def at(host: str, row: c.CheckServiceNode) -> c.CheckServiceNode:
        return replace(row, service=replace(row.service, address=host))

    conditions = ServiceQuery("db", tags=["primary"], only_passing=True)
    cluster = f"{subset_name(conditions)}.db.default.dc1.internal.t.consul"
    warning = instance("primary", c.WARNING)
    rows = [at("10.0.1.1", PRIMARY), at("10.0.1.2", REPLICA), at("10.0.1.3", warning)]
    async with running_agent() as agent:
        servers = agent.servers
        remote = c.DatacenterIndexedCheckServiceNodes(datacenter_nodes={"dc2": []})
        servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, remote)
        servers.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=rows))
        servers.set(methods.PREPARED_QUERY_SUBSETS, GatewaySubsets(subsets=[conditions]))
        seen = agent.serve(gateway())
        await asyncio.sleep(10)
        assert healthy(seen[-1], cluster) == ["10.0.1.1"]
        servers.set(methods.PREPARED_QUERY_SUBSETS, GatewaySubsets())
        await asyncio.sleep(10)
        assert healthy(seen[-1], cluster) == ["10.0.1.1"]
        servers.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=rows[1:]))
        await asyncio.sleep(1)
        assert healthy(seen[-1], cluster) == []


def test_the_name_of_a_subset_is_fixed_and_depends_only_on_what_is_selected() -> None:
    name = subset_name(ServiceQuery("db", tags=["a", "!b"], node_meta={"k": "v"}))
    assert name == "query_a0280fcf8a36c662c2e9be0a2dc3f451"
    assert name == subset_name(ServiceQuery("DB", near="n", tags=["!b", "A"], node_meta={"k": "v"}))
    assert name != subset_name(ServiceQuery("db", tags=["a", "!b"], service_meta={"k": "v"}))
