"""The HTTP API for intentions that name the called datacenter or a group."""

import json
from copy import replace
from itertools import product

import pytest

from proconsul.rpc import methods
from tests.support import intention_model as model
from tests.support.http_requests import make, send_request
from tests.unit.mesh.intentions.test_called_sites import (
    CALLERS,
    IN_SHOP,
    POLICIES,
    SITES,
    WEB,
    primary,
)
from tests.unit.mesh.intentions.test_intention_entries import HTTP, entry
from tests.unit.mesh.intentions.test_peer_sources import match

PATH = "/v1/connect/intentions"


async def test_a_check_by_http_agrees_with_the_model() -> None:
    api, agent = make()
    default = api.config.acl.allows_calls_by_default
    for policy in POLICIES[:8]:
        server = primary(HTTP, *policy.entries())
        found = match(server, "destination", "db", with_datacenters=True, with_destinations=True)
        agent.responses[methods.INTENTION_MATCH] = replace(found, branches=model.BRANCHES)
        for (origin, service), site in product(CALLERS, SITES):
            query = f"source=dc:{origin}/{service}&destination=dc:{site}/db"
            response = await send_request(api, "GET", f"/v1/connect/intentions/check?{query}")
            expected = policy.allows(origin, service, site, default=default)
            assert json.loads(response.body) == {"Allowed": expected}, (policy, query)


async def test_a_match_without_a_datacenter_has_only_what_the_local_proxies_must_enforce() -> None:
    api, agent = make()
    server = primary(entry(IN_SHOP, WEB | {"Name": "till", "DestinationDatacenter": "dc1"}))
    found = match(server, "destination", "db", with_datacenters=True, with_destinations=True)
    agent.responses[methods.INTENTION_MATCH] = replace(found, matches=found.matches * 2)
    response = await send_request(
        api, "GET", f"{PATH}/match?by=destination&name=db&name=dc:shop1/db"
    )
    assert {
        name: [(row["SourceName"], row["SourceType"]) for row in rows]
        for name, rows in json.loads(response.body).items()
    } == {"db": [("till", "consul")], "dc:shop1/db": [("web", "destination")]}


@pytest.mark.parametrize(
    ("method", "query", "body", "text"),
    [
        ("GET", "/check?source=web&destination=group:eu/db", {}, "name one as dc:DATACENTER/db"),
        (
            "GET",
            "/check?source=group:eu/web&destination=db",
            {},
            "only a destination can be a group",
        ),
        (
            "PUT",
            "/exact?source=web&destination=branches:db",
            {},
            "write dc:DATACENTER/SERVICE or group:",
        ),
        ("PUT", "/exact?source=web&destination=db", {"DestinationGroup": "eu"}, "differ between"),
        (
            "PUT",
            "/exact?source=web&destination=db",
            {"SourceType": "destination"},
            "needs that name",
        ),
        ("POST", "", {"DestinationName": "db", "DestinationGroup": "eu"}, "has no ID"),
    ],
)
async def test_a_request_that_would_lose_its_site_is_refused(
    method: str, query: str, body: dict[str, str], text: str
) -> None:
    api, _ = make()
    response = await send_request(api, method, PATH + query, body=json.dumps(body).encode())
    assert response.status == 400
    assert text.encode() in response.body
