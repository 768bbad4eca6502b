"""Which connections a server renews when a gateway is drained."""

import asyncio
from contextlib import suppress

import pytest

from proconsul.domain.catalog.types import CheckServiceNode, HealthCheck, Node, NodeService
from proconsul.domain.federation.topology import Topology
from proconsul.federation.transport.evacuation import Evacuation


def gateway(node: str, *failing: str) -> CheckServiceNode:
    return CheckServiceNode(
        node=Node(node=node),
        service=NodeService(id="gateway", meta={"consul-wan-federation": "1"}),
        checks=[HealthCheck(check_id=name, status="critical") for name in failing],
    )


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("place", "changed", "wanted"),
    [
        ("dc1", [gateway("a", "_stopping:gateway"), gateway("b")], ["dc2", "dc3"]),
        ("dc2", [gateway("a", "_node_maintenance"), gateway("b")], ["dc2"]),
        ("dc2", [gateway("a", "_node_maintenance")], []),
        ("dc2", [gateway("a", "serfHealth"), gateway("b")], []),
    ],
)
async def test_only_routes_through_a_drained_gateway_with_a_replacement_are_renewed(
    place: str, changed: list[CheckServiceNode], wanted: list[str]
) -> None:
    evacuation = Evacuation("dc1")
    gateways = {name: [gateway("a")] for name in ("dc1", "dc2", "dc3")} | {place: changed}
    renewed: list[str] = []
    for _ in range(3):
        evacuation.update(gateways, Topology())
        with suppress(TimeoutError):
            await asyncio.wait_for(evacuation.run(renewed.append), 10)
    assert renewed == wanted * 2
