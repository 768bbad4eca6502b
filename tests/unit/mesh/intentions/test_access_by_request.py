"""Access has three results, and only the commands and screens show the third."""

import json
from itertools import product
from typing import Any

import pytest

from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Enforcer,
    Reason,
    decide,
)
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.requests import IntentionQueryCheck, IntentionQueryRequest
from proconsul.mesh.envoy import rbac
from proconsul.rpc import methods
from tests.support.access import envoy_access, policy_of
from tests.support.envoy_requests import meets_rules, request
from tests.support.http_requests import make, send_request
from tests.unit.mesh.intentions.test_called_sites import primary
from tests.unit.mesh.intentions.test_intention_entries import HTTP, entry
from tests.unit.mesh.intentions.test_peer_sources import match

WEB = Caller("web", "dc1", peer="")
DB = CalledSide("db", "dc1", Enforcer.ENVOY_HTTP)
PUBLIC = {"Action": "allow", "HTTP": {"PathPrefix": "/public"}}
NO_ADMIN = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
OTHERS_DENIED = {"Name": "*", "Action": "deny"}


def rows_with(*permissions: Any) -> list[ixn.Intention]:
    server = primary(HTTP, entry({"Name": "web", "Permissions": list(permissions)}, OTHERS_DENIED))
    return server.store.intentions.to("db").all


@pytest.mark.parametrize(
    ("permission", "default_allows", "access"),
    [
        (PUBLIC, True, CallAccess.ALLOWED),
        (PUBLIC, False, CallAccess.DEPENDS),
        (NO_ADMIN, True, CallAccess.DEPENDS),
        (NO_ADMIN, False, CallAccess.DENIED),
    ],
)
def test_the_default_policy_and_not_the_wildcard_decides_the_other_requests(
    permission: Any, default_allows: bool, access: CallAccess
) -> None:
    policy = policy_of(rows_with(permission), default_allows=default_allows)
    assert decide(WEB, DB, policy).access is access
    for enforcer in Enforcer.ENVOY_TCP, Enforcer.OTHER:
        decision = decide(WEB, CalledSide("db", "dc1", enforcer), policy)
        assert decision.access is CallAccess.DENIED
        assert decision.reason is (
            Reason.PERMISSIONS if access is CallAccess.DENIED else Reason.NEEDS_HTTP
        )


def test_envoy_treats_each_request_as_the_model_does() -> None:
    rows = rows_with(
        {"Action": "deny", "HTTP": {"PathExact": "/public/keys"}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/slow", "Methods": ["GET"]}},
        {"Action": "allow", "HTTP": {"PathRegex": "/v[0-9]+/.*", "Methods": ["GET"]}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/slow"}},
        PUBLIC,
    )
    decision = decide(WEB, DB, policy_of(rows, default_allows=False))
    rules = rbac.rules(envoy_access(rows, default_allows=False))
    paths = ["/", "/public/a?b", "/public/keys", "/public/%4beys", "/public/../x"]
    paths += ["/v1/a", "/v1/../a", "/slow"]
    for path, method in product(paths, ("GET", "HEAD", "PUT")):
        expected = (
            CallAccess.ALLOWED if meets_rules(rules, request(path, method)) else CallAccess.DENIED
        )
        assert decision.for_request(path, method).access is expected, (method, path)
    assert decision.for_request("/slow", "").access is CallAccess.DEPENDS
    assert decision.for_request("/public/a", "").access is CallAccess.ALLOWED


@pytest.mark.parametrize(
    ("fields", "query"),
    [
        ({"Datacenter": "dc1"}, "source=web&destination=db"),
        ({"Datacenter": "dc1"}, "source=dc:dc1/web&destination=db&dc=dc2"),
        ({"DestinationDatacenter": "dc2"}, "source=web&destination=dc:dc2/db"),
        ({"DestinationDatacenter": "dc1"}, "source=web&destination=dc:dc1/db&dc=dc2"),
    ],
)
async def test_a_check_adds_the_third_result_only_on_request(fields: Any, query: str) -> None:
    rules = [NO_ADMIN, PUBLIC]
    server = primary(HTTP, entry({"Name": "web", "Permissions": rules, **fields}, OTHERS_DENIED))
    check = IntentionQueryCheck("default", "web", "default", "db", ixn.SOURCE_CONSUL)
    api, agent = make()
    agent.responses[methods.INTENTION_CHECK] = server.handle(
        methods.INTENTION_CHECK, IntentionQueryRequest(check=check, with_access=True)
    )
    agent.responses[methods.INTENTION_MATCH] = match(
        server, "destination", "db", with_datacenters=True, with_destinations=True
    )
    for flag, more in ("", {}), ("&requests", {"Access": "depends"}):
        response = await send_request(api, "GET", f"/v1/connect/intentions/check?{query}{flag}")
        assert json.loads(response.body) == {"Allowed": False, **more}
