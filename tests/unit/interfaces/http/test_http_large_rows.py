"""Responses about rows with thousands of checks, links or tags are complete."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.diagnostics.inventory.service_list import Listing
from proconsul.diagnostics.inventory.service_rows import ServiceRow
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.catalog import types as c
from proconsul.domain.mesh import gateways
from proconsul.rpc import methods
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import get, make

CHECKS = [c.HealthCheck(check_id=str(number), status=c.PASSING) for number in range(1000)]
PAIRS = {str(number): "" for number in range(1024)}


def read(agent: Any, path: str) -> Any:
    api, _ = make(agent, acl_enabled=True)
    if hasattr(agent, "service_lists"):
        api.service_lists = agent.service_lists
    response = get(api, path)
    return json.loads(response.body + b"".join(response.chunks))


def test_passing_instances_are_chosen_by_all_of_their_checks() -> None:
    agent = FakeAgent()
    failing = [*CHECKS, c.HealthCheck(status=c.CRITICAL)]
    rows = [c.CheckServiceNode(checks=failing)] * 64
    agent.responses[methods.HEALTH_SERVICE_NODES] = c.IndexedCheckServiceNodes(nodes=rows)
    shown = read(agent, "/v1/health/service/web?passing")
    assert shown == []


def test_the_hosts_of_a_gateway_are_collected() -> None:
    agent = FakeAgent()
    link = gateways.GatewayService(port=80, hosts=list(PAIRS))
    dump = [gateways.ServiceInfo(gateway_service=link)] * 64
    agent.responses[methods.INTERNAL_GATEWAY_SERVICE_DUMP] = gateways.IndexedServiceDump(dump=dump)
    shown = read(agent, "/v1/internal/ui/gateway-services-nodes/ingress")
    assert len(shown[0]["GatewayConfig"]["Addresses"]) == 1024


@pytest.mark.parametrize(
    ("last", "status"),
    [
        (c.HealthCheck(check_id="z", status=c.WARNING), c.WARNING),
        (c.HealthCheck(check_id="z", status="other"), ""),
        (c.HealthCheck(check_id=c.NODE_MAINTENANCE, status=c.CRITICAL), "maintenance"),
    ],
)
def test_the_health_of_a_local_service_is_aggregated(last: c.HealthCheck, status: str) -> None:
    agent = FakeAgent()
    agent.local.add_service(c.NodeService(id="web", service="web"))
    checks = [c.HealthCheck(check_id=str(number), status=c.PASSING) for number in range(3000)]
    agent.local.add_checks([*checks, last], "", now=0)
    shown = read(agent, "/v1/agent/health/service/id/web")
    assert shown["AggregatedStatus"] == status


def test_a_service_with_many_tags_is_listed() -> None:
    tags = list(map(str, range(2000)))

    async def listing(*_: object) -> Listing:
        await asyncio.sleep(0)
        return Listing(1, [], [ServiceRow("web", "", False, tags, {"dc1": (1, 0, 0)})])

    agent: Any = FakeAgent()
    agent.service_lists = SimpleNamespace(get=listing)
    permissions = AllowAll()
    agent.authorizer = lambda _: asyncio.sleep(0, permissions)
    shown = read(agent, "/v1/internal/federation/services")
    row = {"Name": "web", "Kind": "", "InMesh": False, "Tags": [*tags]}
    assert shown["Services"] == [
        row | {"Instances": {"dc1": [1, 0, 0]}, "Unknown": [], "Drained": {}}
    ]
