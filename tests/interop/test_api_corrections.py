"""Consul's corrections to its HTTP API since 1.8, and what the tests of its Go client (`TestAPI_`) expect."""

import json
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from tests.interop.acl_support import MASTER, call, call_json
from tests.interop.agent_support import OURS, AgentProcess, Agents, until

pytestmark = pytest.mark.ci

NOTHING = "99999999-2222-3333-4444-555555555555"


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    with closing(Agents(tmp_path_factory.mktemp("corrections"))) as agents:
        yield agents


@pytest.fixture(scope="module")
def agent(agents: Agents) -> AgentProcess:
    """A server without ACLs."""
    headers = {"response_headers": {"X-Frame-Options": "DENY"}}
    agent = agents.server(OURS, "s1", connect={"enabled": True}, http_config=headers)
    until(lambda: agent.get("/v1/connect/ca/roots")["Roots"])
    return agent


@pytest.fixture(scope="module")
def bootstrap(agents: Agents) -> tuple[AgentProcess, str]:
    """A server with ACLs, and what it said to an unknown token before the bootstrap."""
    agent = agents.server(OURS, "s2", acl={"enabled": True, "default_policy": "deny"})
    until(lambda: call_json(agent, "GET", "/v1/acl/token/self", token="anonymous"))
    refusal = call(agent, "GET", "/v1/acl/tokens")[2]
    call_json(agent, "PUT", "/v1/acl/bootstrap", {"BootstrapSecret": MASTER})
    return agent, refusal


@pytest.fixture
def guarded(bootstrap: tuple[AgentProcess, str]) -> AgentProcess:
    return bootstrap[0]


def test_refusals_explain_the_bootstrap_and_the_anonymous_token(
    bootstrap: tuple[AgentProcess, str],
) -> None:
    """TestAPI_ACLBootstrap, Consul #16105."""
    agent, refusal = bootstrap
    assert refusal == (
        "ACL system must be bootstrapped before making any requests that require authorization: ACL not found"
    )
    assert call(agent, "GET", "/v1/acl/tokens", token=NOTHING)[2] == "ACL not found"
    assert call(agent, "GET", "/v1/acl/tokens", token="")[2] == (
        "Permission denied: anonymous token lacks permission 'acl:read'. "
        "The anonymous token is used implicitly when a request does not specify a token."
    )


@pytest.mark.parametrize(
    ("path", "body", "permission", "name"),
    [
        ("kv/a", None, "key:read", "a"),
        ("kv/a", "1", "key:write", "a"),
        ("agent/self", None, "agent:read", "s2"),
        ("agent/service/register", {"Name": "web"}, "service:write", "web"),
        ("catalog/register", {"Node": "n", "Address": "::1"}, "node:write", "n"),
        ("config", {"Kind": "mesh"}, "mesh:write", ""),
        ("config", {"Kind": "service-defaults", "Name": "web"}, "service:write", "web"),
        ("config/service-intentions/web", None, "intention:read", "web"),
        ("operator/keyring", None, "keyring:read", ""),
        ("health/connect/web", None, "service:read", "web"),
        ("health/connect/web?cached", None, "service:read", "web"),
        ("health/ingress/web?index=9", None, "service:read", "web"),
    ],
)
def test_a_denial_names_the_token_and_the_permission(
    guarded: AgentProcess, path: str, body: Any, permission: str, name: str
) -> None:
    """Consul #12308, #12470 and #17424."""
    token = call_json(guarded, "PUT", "/v1/acl/token", {})
    status, _, text = call(
        guarded, "PUT" if body else "GET", f"/v1/{path}", body, token["SecretID"]
    )
    lack = f"lacks permission '{permission}'" + (f' on "{name}"' if name else "")
    assert (status, text) == (
        403,
        f"Permission denied: token with AccessorID '{token['AccessorID']}' {lack}",
    )


def test_errors_about_acl_objects_say_what_is_wrong(guarded: AgentProcess) -> None:
    """Consul #16105 and #12807."""
    for noun in ("policy", "role", "binding rule", "auth method"):
        response = call(guarded, "GET", f"/v1/acl/{noun.replace(' ', '-')}/{NOTHING}")
        assert response[::2] == (404, f"Requested {noun} does not exist: ACL not found")
    assert call(guarded, "POST", "/v1/acl/logout", token="")[::2] == (
        401,
        "Supplied token does not exist",
    )
    token = {"ServiceIdentities": [{"ServiceName": "Web"}]}
    assert "Only lowercase" in call(guarded, "PUT", "/v1/acl/token", token)[2]


def test_without_acls_a_call_is_authorized_by_the_default_behavior(agent: AgentProcess) -> None:
    """TestAPI_AgentConnectAuthorize."""
    body = {
        "Target": "foo",
        "ClientCertURI": f"spiffe://{NOTHING}.consul/ns/default/dc/ny1/svc/web",
    }
    response = call_json(agent, "POST", "/v1/agent/connect/authorize", body)
    assert response == {"Authorized": True, "Reason": "Default behavior configured by ACLs"}


def test_a_plain_service_has_consuls_content_hash(agent: AgentProcess) -> None:
    """TestAPI_AgentService."""
    hashes = []
    for change in ({}, {"Tags": []}, {"Meta": {"a": "b"}}, {"Connect": {"Native": True}}):
        agent.put(
            "/v1/agent/service/register",
            {"Name": "foo", "Tags": ["bar", "baz"], "Port": 8000} | change,
        )
        hashes.append(agent.get("/v1/agent/service/foo")["ContentHash"])
    assert (hashes[0], len(set(hashes))) == ("3e352f348d44f7eb", 4)


def test_a_node_has_its_version_as_metadata(agent: AgentProcess) -> None:
    """TestAPI_CatalogNodes and TestAPI_ClientTxn."""
    meta = {"consul-network-segment": "", "consul-version": "1.22.0"}
    until(lambda: meta in [node["Meta"] for node in agent.get("/v1/catalog/nodes")])
    read = [{"Node": {"Verb": "get", "Node": {"Node": "s1"}}}]
    assert call_json(agent, "PUT", "/v1/txn", read)["Results"][0]["Node"]["Meta"] == meta


def test_an_intention_without_metadata_has_no_such_field(agent: AgentProcess) -> None:
    """TestAPI_ConnectIntentionCreateListGetUpdateDelete."""
    body = {"SourceName": "a", "DestinationName": "b", "Action": "allow"}
    created = call_json(agent, "POST", "/v1/connect/intentions", body)
    assert "Meta" not in agent.get(f"/v1/connect/intentions/{created['ID']}")


def test_a_discovery_chain_has_todays_form_from_the_start(agent: AgentProcess) -> None:
    """TestAPI_DiscoveryChain_Get."""
    chain = agent.get("/v1/discovery-chain/web")["Chain"]
    assert (chain["Default"], chain["StartNode"]) == (True, "resolver:web.default.default.dc1")
    assert chain["Targets"]["web.default.default.dc1"]["ConnectTimeout"] == "5s"


def test_the_ca_shows_its_default_root_ttl_and_its_test_state(agent: AgentProcess) -> None:
    """TestAPI_ConnectCAConfig_get_set."""
    config = agent.get("/v1/connect/ca/configuration")
    assert config["Config"]["RootCertTTL"] == "87600h"
    config["Config"]["test_state"] = {"foo": "bar"}
    agent.put("/v1/connect/ca/configuration", config)
    assert agent.get("/v1/connect/ca/configuration")["State"] == {"foo": "bar"}


def test_a_static_jwks_cluster_may_have_a_host_name(agent: AgentProcess) -> None:
    """TestAPI_ConfigEntries_JWTProvider."""
    remote = {"URI": "https://example.com/keys", "JWKSCluster": {"DiscoveryType": "STATIC"}}
    agent.put(
        "/v1/config", {"Kind": "jwt-provider", "Name": "okta", "JSONWebKeySet": {"Remote": remote}}
    )
    assert "STATIC" in json.dumps(agent.get("/v1/config/jwt-provider/okta"))


@pytest.mark.parametrize(
    ("path", "hint"),
    [("/v1/nope", b"not a recognized"), ("/kv/a", b"'/v1/'"), ("/", b"ui_config.enabled")],
)
def test_a_path_without_a_route_gets_a_hint_and_the_configured_headers(
    agent: AgentProcess, path: str, hint: bytes
) -> None:
    """Consul #11818, #11820 and #8694."""
    _, headers, body = agent.request("GET", path)
    assert (hint in body, headers["X-Frame-Options"]) == (True, "DENY")


def test_the_body_of_a_get_request_causes_a_warning(agent: AgentProcess) -> None:
    """Consul #11821."""
    agent.request("GET", "/v1/catalog/nodes", {"filter": "x"})
    until(lambda: "GET request has a non-empty body" in agent.log())


def test_missing_autopilot_settings_get_their_defaults(agent: AgentProcess) -> None:
    """Consul #10559."""
    path = "/v1/operator/autopilot/configuration"
    agent.put(path, {"maxtrailinglogs": 0})
    expected = {"MaxTrailingLogs": 0, "CleanupDeadServers": True, "LastContactThreshold": "200ms"}
    assert agent.get(path).items() >= expected.items()


def test_the_addresses_of_an_ingress_gateway_have_no_trailing_period(agent: AgentProcess) -> None:
    """Consul #9752."""
    listener = {"Port": 81, "Services": [{"Name": "db"}]}
    agent.put("/v1/config", {"Kind": "ingress-gateway", "Name": "in", "Listeners": [listener]})
    [row] = agent.get("/v1/internal/ui/gateway-services-nodes/in")
    assert row["GatewayConfig"]["Addresses"] == ["db.ingress.dc1.consul:81"]


def test_checks_and_aliases_may_spell_a_node_in_another_case(agent: AgentProcess) -> None:
    """Consul #12444. The alias used to ignore the node's checks, and so stayed passing."""
    check = {"Node": "FAR", "Name": "disk", "Status": "warning"}
    agent.put("/v1/catalog/register", {"Node": "far", "Address": "::1", "Check": check})
    agent.put("/v1/agent/check/register", {"Name": "alias", "AliasNode": "Far"})
    until(lambda: agent.get("/v1/agent/checks")["alias"]["Status"] == "warning")


def test_the_agent_shows_the_settings_that_a_reload_has_applied(agent: AgentProcess) -> None:
    """Consul #18681."""
    changed = agent.config | {"log_level": "info", "domain": "needs.restart"}
    (agent.path / "agent.json").write_text(json.dumps(changed))
    agent.put("/v1/agent/reload")
    shown = agent.get("/v1/agent/self")["DebugConfig"]
    assert (shown["Logging"]["LogLevel"].lower(), shown["DNSDomain"]) == ("info", "consul.")


def test_a_token_in_the_url_is_accepted_without_a_warning(guarded: AgentProcess) -> None:
    assert guarded.get(f"/v1/acl/token/self?token={MASTER}")["SecretID"] == MASTER
    assert "token query parameter" not in guarded.log()


def test_a_legacy_token_can_be_created_and_used(guarded: AgentProcess) -> None:
    token = call_json(guarded, "PUT", "/v1/acl/create", {"Rules": 'key "old" { policy = "write" }'})
    assert call_json(guarded, "PUT", "/v1/kv/old/a", "1", token["ID"]) is True
