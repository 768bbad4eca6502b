"""`/v1/acl/` and the agent's own tokens on an agent in memory."""

import json
from typing import Any
from unittest.mock import AsyncMock

import pytest

from proconsul.diagnostics.calls.site_facts import Inventory
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import authorizer
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.base import raw_bytes
from proconsul.domain.errors import PermissionDeniedError
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.diagnostics import inventory
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from proconsul.wire.gotime import encode_time
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import get, make, put, send_request

TOKEN = t.ACLToken(
    accessor_id="a", secret_id="s", description="<d>", policies=[t.ACLLink("p", "n")],
    service_identities=[t.ACLServiceIdentity("web"), t.ACLServiceIdentity("db", ["dc1"])],
    raw_create_time=raw_bytes(encode_time(1_600_000_000_500_000_000)), raw_hash=raw_bytes(b"h"),
    raw_expiration_time=raw_bytes(encode_time(1_700_000_000_000_000_000)), modify_index=3,
)  # fmt: skip


class Agent(FakeAgent):
    """With tokens of its own."""

    def __init__(self) -> None:
        super().__init__()
        self.tokens: dict[str, str] = {}

    async def set_token(self, name: str, token: str) -> bool:
        if name != "agent":
            return False
        self.tokens[name] = token
        return True


def _api(**responses: Any) -> tuple[HttpApi, Agent]:
    agent = Agent()
    agent.responses |= {
        METHODS[f"ACL.{method}"]: response for method, response in responses.items()
    }
    return make(agent, acl_enabled=True, primary_datacenter="dc0")[0], agent


async def test_without_acls_all_of_it_is_off() -> None:
    api, agent = make(Agent())
    for method, target in (
        ("GET", "/v1/acl/tokens"), ("PUT", "/v1/acl/bootstrap"), ("GET", "/v1/acl/replication"),
        ("PUT", "/v1/agent/token/agent"), ("DELETE", "/v1/acl/policy/x"),
    ):  # fmt: skip
        response = await send_request(api, method, target)
        assert (response.status, response.body) == (401, b"ACL support disabled")
    assert agent.calls == []


async def test_a_bootstrap_may_choose_its_secret() -> None:
    api, agent = _api(BootstrapTokens=TOKEN)
    for body, secret in ((b"", ""), (b'{"BootstrapSecret": "s"}', "s")):
        response = await send_request(api, "PUT", "/v1/acl/bootstrap", body)
        assert (response.status, json.loads(response.body)["SecretID"]) == (200, "s")
        assert agent.calls[-1][1].bootstrap_secret == secret
    assert (await send_request(api, "PUT", "/v1/acl/bootstrap", b"[")).status == 400


@pytest.mark.parametrize(
    ("rules", "field", "message"),
    [
        ('key_prefx "a/" { policy = "read" }', "Warning", '"key_prefx". Correct or remove'),
        (
            'key "a" { policy = "allow" }',
            "Error",
            'key "a" has policy = "allow". Write read, list,',
        ),
        ('service "a" { policy = "read", intentions = "all" }', "Error", 'intentions = "all"'),
        ('key "a" {', "Error", "Failed to parse"),
    ],
)
async def test_rules_are_checked_without_being_stored(rules: str, field: str, message: str) -> None:
    api, agent = _api()
    response = await send_request(api, "POST", "/v1/internal/acl/check-rules", rules.encode())
    assert message in json.loads(response.body)[field]
    assert agent.calls == []


def test_a_token_is_shown_as_go_shows_it() -> None:
    api, agent = _api(TokenRead=r.ACLTokenResponse(token=TOKEN, index=9, known_leader=True))
    response = get(api, "/v1/acl/token/a?dc=dc2", x_consul_token="q")
    assert response.status == 200
    assert b"X-Consul-Index: 9\r\n" in response.head
    assert response.body == (
        b'{"AccessorID":"a","SecretID":"s","Description":"\\u003cd\\u003e",'
        b'"Policies":[{"ID":"p","Name":"n"}],'
        b'"ServiceIdentities":[{"ServiceName":"web"},{"ServiceName":"db","Datacenters":["dc1"]}],'
        b'"Local":false,"ExpirationTime":"2023-11-14T22:13:20Z",'
        b'"CreateTime":"2020-09-13T12:26:40.5Z","Hash":"aA==","CreateIndex":0,"ModifyIndex":3}'
    )
    method, request = agent.calls[0]
    assert method == methods.ACL_TOKEN_READ
    assert (request.token_id, request.token_id_type) == ("a", t.ID_ACCESSOR)
    assert (request.token, request.datacenter) == ("q", "dc2")
    get(api, "/v1/acl/token/self", x_consul_token="q")
    assert (agent.calls[1][1].token_id, agent.calls[1][1].token_id_type) == ("q", t.ID_SECRET)


def test_missing_objects_are_reported() -> None:
    api, _ = _api(TokenRead=r.ACLTokenResponse(index=4), RoleRead=r.ACLRoleResponse(index=4))
    token = get(api, "/v1/acl/token/a")
    role = get(api, "/v1/acl/role/a")
    assert (token.status, token.body, role.status) == (
        403,
        b"token does not exist: ACL not found",
        404,
    )
    assert b"X-Consul-Index: 4" in token.head
    assert b"X-Consul-Index" not in role.head


def test_writes_stay_in_the_agents_datacenter_for_servers_to_send_on() -> None:
    api, agent = _api(
        TokenSet=TOKEN, TokenClone=TOKEN, PolicySet=t.ACLPolicy(), RoleSet=t.ACLRole()
    )
    body = {"Description": "x", "ExpirationTTL": "90s", "Hash": "ignored", "local": True}
    assert put(api, "/v1/acl/token?dc=dc9", body).status == 200
    assert put(api, "/v1/acl/token/a/clone", {}).status == 200
    assert put(api, "/v1/acl/policy/p", {"Name": "n"}).status == 200
    assert put(api, "/v1/acl/role/r", {"Name": "n"}).status == 200
    requests = [request for _, request in agent.calls]
    assert {request.datacenter for request in requests} == {"dc1"}
    assert requests[0].create
    expected = t.ACLToken(description="x", expiration_ttl_ns=90_000_000_000, local=True)
    assert requests[0].acl_token == expected
    ids = requests[1].acl_token.accessor_id, requests[2].policy.id, requests[3].role.id
    assert ids == ("a", "p", "r")


@pytest.mark.parametrize(
    ("target", "body", "text"),
    [
        ("token", "", "Token decoding failed: EOF"),
        ("token", '{"Type":"x"}', 'Token decoding failed: json: unknown field "Type"'),
        ("token/a", '{"AccessorID":"b"}', "Token Accessor ID in URL and payload do not match"),
        ("policy", '{"ID":"b"}', "Cannot specify the ID when creating a new policy"),
        ("policy/a", '{"ID":"b"}', "Policy ID in URL and payload do not match"),
        ("role/a", '{"ID":"b"}', "Role ID in URL and payload do not match"),
        ("role", '{"Namespace":"b"}', 'Role decoding failed: json: unknown field "Namespace" - '
         "Namespaces are a Consul Enterprise feature"),
    ],
)  # fmt: skip
def test_bodies_are_refused_with_consuls_messages(target: str, body: str, text: str) -> None:
    response = put(_api()[0], f"/v1/acl/{target}", body)
    assert (response.status, response.body.decode()) == (400, f"Bad request: {text}")


def test_legacy_tokens_are_the_primarys() -> None:
    acl = ACL(id="s", name="n", type=t.TYPE_CLIENT)
    api, agent = _api(Get=r.IndexedACLs(acls=[acl], index=3), Apply="new")
    assert json.loads(get(api, "/v1/acl/info/s?dc=dc9").body)[0]["ID"] == "s"
    assert json.loads(put(api, "/v1/acl/clone/s").body) == {"ID": "new"}
    assert put(api, "/v1/acl/update", {"Name": "x"}).body == b"ACL ID must be set"
    requests = [request for _, request in agent.calls]
    assert {request.datacenter for request in requests} == {"dc0"}
    assert requests[-1].acl == ACL(name="n", type=t.TYPE_CLIENT)


def test_secrets_in_paths_are_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    api, _ = _api()  # which answers nothing, so that all fails
    for target in ("/v1/acl/destroy/s3cret", "/v1/acl/clone/s3cret?token=s3cret"):
        assert put(api, target).status == 500
    assert "s3cret" not in caplog.text
    assert "/v1/acl/destroy/<hidden>" in caplog.text


def test_the_agents_own_tokens() -> None:
    api, agent = _api()
    assert put(api, "/v1/agent/token/agent", {"Token": "x"}).status == 200
    assert agent.tokens == {"agent": "x"}
    unknown = put(api, "/v1/agent/token/foo", {"Token": "x"})
    assert (unknown.status, unknown.body) == (404, b'Token "foo" is unknown')
    assert put(api, "/v1/agent/token/agent", '{"Foo":1}').status == 400
    for odd in ("1e308", "[null]", "true"):
        assert put(api, "/v1/agent/token/agent", odd).status == 400


@pytest.mark.parametrize(
    ("accessor", "refusal", "message"),
    [
        ("", r.ACLTokenResponse(), b"ACL not found"),
        (t.TOKEN_ANONYMOUS_ID, PermissionDeniedError(), b'needs acl = "read"'),
    ],
)
async def test_permissions_are_shown_only_if_the_caller_can_read_the_token(
    accessor: str, refusal: object, message: bytes
) -> None:
    api, agent = _api(TokenRead=refusal)
    target = f"/v1/internal/acl/rights?token=caller&accessor={accessor}"
    response = await send_request(api, "GET", target)
    assert response.status == 403
    assert message in response.body
    agent.responses[methods.ACL_TOKEN_READ] = r.ACLTokenResponse(token=t.ACLToken(accessor_id="a"))
    assert (await send_request(api, "GET", target)).status == 200
    assert {request.token for _, request in agent.calls} == {"caller"}


@pytest.mark.parametrize(
    ("readable", "status"),
    [([], 403), (["service"], 403), (["node"], 403), (["service", "node"], 200)],
)
async def test_the_list_of_calls_needs_a_readable_service_and_node(
    readable: list[str], status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    api, agent = _api()
    rules = [parse_rules(f'{kind} "a" {{ policy = "read" }}') for kind in readable]
    permissions = authorizer(rules, default_allow=False)
    collect = AsyncMock(return_value=Inventory({}, "dc1", permissions, False, [], 60.0))
    monkeypatch.setattr(agent, "authorizer", AsyncMock(return_value=permissions))
    monkeypatch.setattr(inventory, "_inventory", collect)
    assert (await send_request(api, "GET", "/v1/internal/federation/calls")).status == status
    assert collect.called == (status == 200)
