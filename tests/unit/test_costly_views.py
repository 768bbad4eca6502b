"""A few rows that are within all limits may be costly, so steps count their parts, and not only the rows."""

from __future__ import annotations

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import pytest
from busiest_turn import Lines
from http_fake_agent import FakeAgent

from proconsul.agent.access import Access
from proconsul.agent.events import UserEvent, UserEvents
from proconsul.agent.services.local import LocalState
from proconsul.diagnostics.inventory.service_list import Listing
from proconsul.diagnostics.inventory.service_rows import ServiceRow
from proconsul.domain import catalog as c
from proconsul.domain import gateways
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.interfaces.http import catalog_rows
from proconsul.interfaces.http.api import complete
from proconsul.interfaces.http.json_body import short_json
from proconsul.interfaces.http.routes import build_api
from proconsul.interfaces.http.settings import HttpApiConfig
from proconsul.net.http import Request, Response
from proconsul.rpc import methods
from proconsul.util.steps import run_to_completion

LINES_MAX = 12_000
"""The most lines of Python in one step or turn. The rows of each test need several times as many."""
CHECKS = [c.HealthCheck(check_id=str(number), status=c.PASSING) for number in range(1000)]
PAIRS = {str(number): "" for number in range(1024)}


def read(agent: Any, path: str) -> tuple[int, Any]:
    """Returns the most lines that ran in one turn of the loop, and the decoded answer."""
    lines, answers = Lines(), list[Response]()
    api = build_api(agent, HttpApiConfig("dc1", "n1", lambda: "", acls_enabled=True))

    async def ask() -> None:
        answers.append(await complete(api(Request("GET", path.encode(), ("127.0.0.1", 5)))))

    asyncio.run(ask())  # loads the modules of the route
    api = build_api(agent, api.config)
    most = asyncio.run(lines.busiest_turn(ask()))
    return most, json.loads(answers[-1].body + b"".join(answers[-1].chunks))


def test_passing_instances_are_chosen_by_the_number_of_their_checks() -> None:
    agent, failing = FakeAgent(), [*CHECKS, c.HealthCheck(status=c.CRITICAL)]
    rows = [c.CheckServiceNode(checks=failing)] * 64
    agent.answers[methods.HEALTH_SERVICE_NODES] = c.IndexedCheckServiceNodes(nodes=rows)
    most, answer = read(agent, "/v1/health/service/web?passing")
    assert most < LINES_MAX
    assert answer == []


@pytest.mark.parametrize(
    "fields",
    [
        {"name": "x" * 10_000},
        {"type": "x" * 10_000},
        {"status": "x" * 10_000},
        {"definition": c.HealthCheckDefinition(body="x" * 10_000)},
        {"definition": c.HealthCheckDefinition(header={name: [] for name in PAIRS})},
    ],
)
def test_all_parts_of_a_check_count_towards_its_weight(fields: dict[str, Any]) -> None:
    checks = [c.HealthCheck(**fields)] * 30
    assert short_json(catalog_rows.checks(checks)) is None
    assert short_json(catalog_rows.instances([c.CheckServiceNode(checks=checks)])) is None


@pytest.mark.parametrize(
    "row",
    [
        c.CheckServiceNode(node=c.Node(meta=PAIRS)),
        c.CheckServiceNode(node=c.Node(tagged_addresses={"wan": "x" * 60_000})),
        c.CheckServiceNode(service=c.NodeService(meta={"key": "x" * 60_000})),
    ],
)
def test_metadata_and_addresses_count_towards_the_weight_of_an_instance(
    row: c.CheckServiceNode,
) -> None:
    assert catalog_rows.instance_bytes(row) > 60_000


def test_the_hosts_of_a_gateway_are_collected_in_steps() -> None:
    agent, link = FakeAgent(), gateways.GatewayService(port=80, hosts=list(PAIRS))
    dump = [gateways.ServiceInfo(gateway_service=link)] * 64
    agent.answers[methods.INTERNAL_GATEWAY_SERVICE_DUMP] = gateways.IndexedServiceDump(dump=dump)
    most, answer = read(agent, "/v1/internal/ui/gateway-services-nodes/ingress")
    assert most < LINES_MAX
    assert len(answer[0]["GatewayConfig"]["Addresses"]) == 1024


def test_a_token_is_expanded_in_steps() -> None:
    agent, links = FakeAgent(), [t.ACLLink(id=str(number)) for number in range(300)]
    agent.answers = {
        methods.ACL_TOKEN_READ: r.ACLTokenResponse(token=t.ACLToken(roles=links[:50])),
        methods.ACL_ROLE_READ: r.ACLRoleResponse(role=t.ACLRole(policies=links)),
        methods.ACL_POLICY_READ: r.ACLPolicyResponse(policy=t.ACLPolicy()),
    }
    most, answer = read(agent, "/v1/acl/token/any?expanded")
    assert most < LINES_MAX
    assert (len(answer["ExpandedRoles"]), len(answer["ExpandedPolicies"])) == (50, 300)


@pytest.mark.parametrize(
    ("last", "status"),
    [
        (c.HealthCheck(check_id="z", status=c.WARNING), c.WARNING),
        (c.HealthCheck(check_id="z", status="other"), ""),
        (c.HealthCheck(check_id=c.NODE_MAINTENANCE, status=c.CRITICAL), "maintenance"),
    ],
)
def test_the_health_of_a_local_service_is_judged_in_steps(last: c.HealthCheck, status: str) -> None:
    agent = FakeAgent()
    agent.local.add_service(c.NodeService(id="web", service="web"))
    checks = [c.HealthCheck(check_id=str(number), status=c.PASSING) for number in range(3000)]
    agent.local.add_checks([*checks, last], "", now=0)
    most, answer = read(agent, "/v1/agent/health/service/id/web")
    assert most < LINES_MAX
    assert answer["AggregatedStatus"] == status


@pytest.mark.parametrize("listing", [Access.checks, Access.services])
def test_the_rights_to_local_services_and_checks_are_judged_in_steps(listing: Any) -> None:
    local, lines = LocalState("n1", 0), Lines("services/local.py")
    for name in map(str, range(10_000)):
        local.add_service(c.NodeService(id=name, service=name))
        local.add_check(c.HealthCheck(check_id=name, service_id=name), now=0)
    without_acls: Any = SimpleNamespace(settings=SimpleNamespace(enabled=False))
    access = Access("n1", without_acls, without_acls, local)
    assert asyncio.run(lines.busiest_turn(listing(access, ""))) < LINES_MAX


def test_the_tags_for_the_filter_of_an_event_are_collected_in_steps() -> None:
    services = [c.NodeService(service="web", tags=list(PAIRS))] * 64
    events = UserEvents("n1", lambda: services, None)
    event = UserEvent(service_filter="web", tag_filter="1023")
    assert len(list(events._meant(event))) >= len(services)
    assert run_to_completion(events._meant(event))


def test_a_service_with_many_tags_is_encoded_in_steps() -> None:
    tags = list(map(str, range(2000)))

    async def get(*_: object) -> Listing:
        await asyncio.sleep(0)
        return Listing(1, [], [ServiceRow("web", "", False, tags, {"dc1": (1, 0, 0)})])

    agent: Any = FakeAgent()
    agent.service_lists, rights = SimpleNamespace(get=get), AllowAll()
    agent.authorizer = lambda _: asyncio.sleep(0, rights)
    most, answer = read(agent, "/v1/internal/federation/services")
    assert most > 1000  # a single call of the encoder would be one line
    row = {"Name": "web", "Kind": "", "InMesh": False, "Tags": [*tags]}
    assert answer["Services"] == [row | {"Instances": {"dc1": [1, 0, 0]}}]
