"""A terminating gateway with many services works only on those that change. Work is counted in calls."""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from proconsul.domain.catalog.types import TERMINATING_GATEWAY, NodeService
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, ResourceSet
from proconsul.mesh.proxycfg import source
from proconsul.runtime.scope import TaskScope
from tests.support.mesh_in_memory import MeshInMemory, settle
from tests.support.proxy_support import Servers
from tests.unit.mesh.proxycfg.test_cost_of_changes import add_pods, calls_after

pytestmark = [pytest.mark.virtual_time, pytest.mark.ci]

SERVICES = 40


@pytest.fixture(autouse=True)
def _build_on_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """Calls on other threads are not counted."""
    monkeypatch.setattr(source, "SMALL_SNAPSHOT_BYTES", math.inf)


def external(number: int, port: int = 80) -> NodeService:
    return NodeService(id=f"s{number}", service=f"s{number}", port=port)


def with_gateway(scope: TaskScope) -> MeshInMemory:
    mesh = MeshInMemory(scope)
    add_pods(mesh, NodeService(TERMINATING_GATEWAY, id="gw", service="gw", port=1))
    mesh.write("terminating-gateway", "gw", Services=[{"Name": "*"}])
    for number in range(SERVICES):
        mesh.register(external(number))
    return mesh


@asynccontextmanager
async def running_gateway() -> AsyncIterator[tuple[MeshInMemory, dict[str, ResourceSet]]]:
    async with TaskScope("mesh") as scope:
        mesh = with_gateway(scope)
        served = mesh.serve(scope, "gw", shares=False)
        await settle()
        yield mesh, served


def sign_one_by_one(monkeypatch: pytest.MonkeyPatch, signing_s: float) -> None:
    get = Servers.get
    signer = asyncio.Lock()

    async def slowly(self: Servers, request: Any, min_index: int) -> Any:
        if not min_index:
            async with signer:
                await asyncio.sleep(signing_s)
        return await get(self, request, min_index)

    monkeypatch.setattr(Servers, "get", slowly)


async def test_a_changed_endpoint_is_collected_and_built_only_for_its_service() -> None:
    async with running_gateway() as (mesh, served):
        before = served["gw"].of_type(ENDPOINT)
        calls = await calls_after(lambda: mesh.register(external(0, port=81)))
    after = served["gw"].of_type(ENDPOINT)
    assert [name.partition(".")[0] for name in after if after[name] != before[name]] == ["s0"]
    assert (calls["_service"], calls["add_inbound"]) == (1, 1)


async def test_a_changed_intention_is_collected_and_built_only_for_its_service() -> None:
    async with running_gateway() as (mesh, served):
        before = served["gw"].of_type(LISTENER)
        calls = await calls_after(lambda: mesh.allow("s0", "web"))
    assert served["gw"].of_type(LISTENER) != before
    assert (calls["_service"], calls["add_inbound"]) == (1, 1)


async def test_a_service_that_was_reused_still_gets_its_own_changes() -> None:
    async with running_gateway() as (mesh, served):
        for number in (0, 1):
            before = served["gw"].of_type(ENDPOINT)
            mesh.register(external(number, port=81))
            await settle()
            assert served["gw"].of_type(ENDPOINT) != before


async def test_certificates_that_arrive_one_by_one_cause_few_snapshots(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sign_one_by_one(monkeypatch, 0.01)
    served: list[dict[str, ResourceSet]] = []
    async with TaskScope("mesh") as scope:
        mesh = with_gateway(scope)
        calls = await calls_after(lambda: served.append(mesh.serve(scope, "gw", shares=False)))
    assert len(served[0]["gw"].of_type(CLUSTER)) == SERVICES
    assert calls["ProxySource._next_change"] < SERVICES


async def test_an_intention_does_not_wait_for_the_certificates_of_new_services(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_gateway() as (mesh, served):
        sign_one_by_one(monkeypatch, 1.0)
        for number in range(SERVICES, SERVICES + 3):
            mesh.register(external(number))
        await asyncio.sleep(1.01)  # The first certificate has begun a batch.
        mesh.allow("s0", "web")
        await asyncio.sleep(0.01)
        assert any(b"svc/web" in row.body for row in served["gw"].of_type(LISTENER).values())
