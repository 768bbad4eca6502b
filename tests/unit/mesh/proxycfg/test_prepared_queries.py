"""A prepared query is called through mesh gateways only while they keep to its selection."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.queries.gateways import gateway_choices, labels_of, reaches_only
from proconsul.domain.queries.types import PreparedQueryExecuteResponse
from proconsul.mesh.envoy.resources import ENDPOINT, ResourceSet
from proconsul.rpc import methods
from tests.support.proxy_support import Servers, running_agent, sidecar_row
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
async def test_calls_through_gateways_fail_as_soon_and_as_long_as_there_is_a_replica(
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
