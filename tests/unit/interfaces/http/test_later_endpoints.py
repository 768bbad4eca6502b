"""What clients of later Consul versions ask for, on an agent in memory."""

import json
from typing import Any

import pytest

from proconsul import CONSUL_VERSION
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.mesh.config_entries.messages import ConfigEntryDeleteResponse
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.operator import autopilot as ap
from proconsul.domain.operator.types import ServiceUsage, TransferLeaderResponse, Usage
from proconsul.interfaces.http.acl.bodies import read_token
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from tests.support.http_fake_agent import META, FakeAgent
from tests.support.http_requests import get, make, put, send_request

NEVER = "0001-01-01T00:00:00Z"
EXACT = "/v1/connect/intentions/exact?source=a&destination=b"


@pytest.mark.parametrize("allows", [True, False])
def test_every_response_names_the_default_policy(allows: bool) -> None:
    api, _ = make(default_policy="allow" if allows else "deny")
    expected = b"X-Consul-Default-Acl-Policy: %b\r\n" % (b"allow" if allows else b"deny")
    for target in ("/v1/agent/members", "/v1/kv/none", "/v1/agent/service/none"):
        assert expected in get(api, target).head


def test_responses_to_queries_say_that_no_stream_gave_them() -> None:
    api, _ = make()
    assert b"X-Consul-Query-Backend: blocking-query\r\n" in get(api, "/v1/kv/none").head
    assert b"Query-Backend" not in get(api, "/v1/agent/members").head


def test_a_token_may_have_the_empty_name_that_the_go_client_sends() -> None:
    """Consul #23444"""
    assert read_token(b'{"Name": ""}') == read_token(b"{}")
    assert read_token(b'{"Name": "n"}').name == "n"


def test_a_dev_agent_ends_its_json_with_a_newline_only_for_pretty() -> None:
    """Consul #18367"""
    api, _ = make(dev_mode=True)
    assert put(api, "/v1/kv/a", "1").body == b"true"
    assert put(api, "/v1/kv/a?pretty", "1").body == b"true\n"
    assert get(api, "/v1/kv/a").body.endswith(b"}\n]")


def test_the_version_is_that_of_consuls_api() -> None:
    shown = json.loads(get(make()[0], "/v1/agent/version").body)
    assert shown["HumanVersion"] == CONSUL_VERSION
    assert set(shown) == {"HumanVersion", "SHA", "BuildDate", "FIPS", "ProconsulVersion"}
    assert get(make()[0], "/v1/agent/version?token=nobody").status == 403


@pytest.mark.parametrize(
    ("expression", "shown"),
    [("Name==n1", 1), ("Name!=n1", 0), ("Tags.role==consul+and+Status==1", 1), ("role+in+Tags", 1)],
)
def test_members_are_filtered(expression: str, shown: int) -> None:
    response = get(make()[0], f"/v1/agent/members?filter={expression}")
    assert len(json.loads(response.body)) == shown


def test_a_filter_of_members_that_makes_no_sense_is_refused() -> None:
    response = get(make()[0], "/v1/agent/members?filter=Bogus==x")
    assert response.status == 500
    assert b'Selector "Bogus" is not valid' in response.body


def test_a_member_may_be_forced_out_of_the_wan_pool_alone() -> None:
    api, agent = make()
    for query in ("", "?prune=1&wan=1"):
        put(api, f"/v1/agent/force-leave/s1.dc2{query}")
    assert [given for _, given in agent.calls] == [
        ("s1.dc2", False, False),
        ("s1.dc2", True, True),
    ]


def test_autopilots_state_is_made_of_the_servers_health() -> None:
    api, agent = make()
    rows = [
        ap.ServerHealth(id="i", name="n", serf_status=1, healthy=True, leader=True, voter=True),
        ap.ServerHealth(id="j", name="m", serf_status=4, last_contact_ns=10**9),
    ]
    agent.responses[methods.OPERATOR_SERVER_HEALTH] = ap.OperatorHealthReply(False, 0, rows)
    response = get(api, "/v1/operator/autopilot/state")
    shown = json.loads(response.body)
    assert response.status == 200, "unlike /health, also while a server is not healthy"
    assert (shown["Healthy"], shown["Leader"], shown["Voters"]) == (False, "i", ["i"])
    servers = shown["Servers"]
    assert [servers[at]["Status"] for at in "ij"] == ["leader", "non-voter"]
    assert (servers["j"]["NodeStatus"], servers["j"]["LastContact"]) == ("failed", "1s")


class _Datacenters(FakeAgent):
    """Two datacenters, each of which tells its own usage."""

    async def rpc(self, method: Method, request: Any) -> Any:
        names = ["dc1", "dc2"] if request.is_global else [request.datacenter]
        found = ServiceUsage(nodes=3, connect_service_instances={"connect-proxy": 2})
        return Usage(usage=dict.fromkeys(names, found), **META)


def test_usage_of_one_datacenter_or_of_all() -> None:
    api, _ = make(_Datacenters())
    response = get(api, "/v1/operator/usage")
    assert b"X-Consul-Index: 7\r\n" in response.head
    assert json.loads(response.body) == {
        "Usage": {
            "dc1": {
                "Nodes": 3, "Services": 0, "ServiceInstances": 0, "BillableServiceInstances": 0,
                "ConnectServiceInstances": {"connect-proxy": 2},
            },
        },
    }  # fmt: skip
    assert set(json.loads(get(api, "/v1/operator/usage?global=").body)["Usage"]) == {"dc1", "dc2"}


def _with_intentions(*known: tuple[str, str]) -> tuple[Any, FakeAgent]:
    api, agent = make()
    rows = [
        ixn.completed(ixn.Intention(id=f"{source}-{to}", source_name=source, destination_name=to))
        for source, to in known
    ]
    agent.responses[methods.INTENTION_MATCH] = ixn.IndexedIntentionMatches(matches=[rows], **META)
    agent.responses[methods.INTENTION_APPLY] = ""
    return api, agent


def test_an_intention_is_found_by_its_two_services() -> None:
    api, _ = _with_intentions(("*", "b"), ("a", "b"))
    assert json.loads(get(api, EXACT).body)["ID"] == "a-b"
    api, _ = _with_intentions(("*", "b"))
    assert get(api, EXACT).status == 404, "one that holds for all is another one"
    for target in ("source=a", "destination=b"):
        assert get(api, f"/v1/connect/intentions/exact?{target}").status == 400


@pytest.mark.parametrize(("known", "op"), [([("a", "b")], "update"), ([("*", "b")], "create")])
def test_an_intention_is_written_by_its_two_services(known: Any, op: str) -> None:
    api, agent = _with_intentions(*known)
    # As the official client writes it
    body = {"SourceNS": "", "SourceName": "a", "DestinationNS": "", "DestinationName": "b",
            "SourceType": "consul", "Action": "deny", "Precedence": 0, "CreateIndex": 0,
            "ModifyIndex": 0, "CreatedAt": NEVER, "UpdatedAt": NEVER}  # fmt: skip
    assert put(api, EXACT, body).body == b"true"
    assert [request.op for _, request in agent.calls] == ["upsert"]
    agent.responses[methods.INTENTION_APPLY] = remote_error("Invalid Intention operation: upsert")
    put(api, EXACT, body)  # a server of Consul 1.8 needs a second request
    request = agent.calls[-1][1]
    assert request.op == op
    assert request.intention.id == ("a-b" if op == "update" else "")
    assert (request.intention.source_name, request.intention.action) == ("a", "deny")
    assert put(api, EXACT, body | {"SourceName": "c"}).status == 400


async def test_an_intention_is_deleted_by_its_two_services() -> None:
    api, agent = _with_intentions(("a", "b"))
    assert (await send_request(api, "DELETE", EXACT)).body == b"true"
    assert (agent.calls[-1][1].op, agent.calls[-1][1].intention.id) == ("delete", "a-b")
    api, agent = _with_intentions(("*", "b"))
    assert (await send_request(api, "DELETE", EXACT)).body == b"true"
    assert [method for method, _ in agent.calls] == [methods.INTENTION_MATCH]


@pytest.mark.parametrize("deleted", [True, False])
async def test_a_config_entry_is_deleted_if_it_is_the_version_named(deleted: bool) -> None:
    api, agent = make()
    agent.responses[methods.CONFIG_ENTRY_DELETE] = ConfigEntryDeleteResponse(deleted=deleted)
    response = await send_request(api, "DELETE", "/v1/config/service-defaults/web?cas=9")
    assert response.body == (b"true" if deleted else b"false")
    request = agent.calls[-1][1]
    assert (request.op, request.entry.modify_index) == ("delete-cas", 9)


def test_tokens_are_listed_by_service() -> None:
    api, agent = make(acl_enabled=True)
    stubs = [
        t.ACLTokenListStub(accessor_id=name, service_identities=[t.ACLServiceIdentity(name)])
        for name in ("web", "db")
    ]
    agent.responses[methods.ACL_TOKEN_LIST] = r.ACLTokenListResponse(tokens=stubs, **META)
    assert get(api, "/v1/acl/tokens?servicename=web&authmethod=a").status == 400
    shown = json.loads(get(api, "/v1/acl/tokens?servicename=web").body)
    assert [item["AccessorID"] for item in shown] == ["web"]


def test_a_token_is_shown_with_what_it_links() -> None:
    api, agent = make(acl_enabled=True, default_policy="deny", down_policy="deny")
    own = t.ACLLink(id="p1")
    shared = t.ACLLink(id="p2")
    token = t.ACLToken(accessor_id="a", policies=[own, shared], roles=[t.ACLLink(id="r")])
    agent.responses[methods.ACL_TOKEN_READ] = r.ACLTokenResponse(token=token, **META)
    role = t.ACLRole(id="r", policies=[shared])
    agent.responses[methods.ACL_ROLE_BATCH_READ] = r.ACLRoleBatchResponse(roles=[role], **META)
    policy = t.ACLPolicy(name="p", rules='key_prefix "" { policy = "read" }')
    agent.responses[methods.ACL_POLICY_BATCH_READ] = r.ACLPolicyBatchResponse(
        policies=[policy] * 2, **META
    )
    shown = json.loads(get(api, "/v1/acl/token/a?expanded=true").body)
    assert agent.calls[-1][1].policy_ids == ["p1", "p2"], "each once"
    assert [policy["Rules"] for policy in shown["ExpandedPolicies"]] == [policy.rules] * 2
    assert [role["ID"] for role in shown["ExpandedRoles"]] == ["r"]
    assert (shown["AgentACLDefaultPolicy"], shown["AgentACLDownPolicy"]) == ("deny", "deny")
    assert "ExpandedPolicies" not in json.loads(get(api, "/v1/acl/token/a").body)


@pytest.mark.parametrize(
    "target", [{"Peer": "", "Datacenter": "dc2"}, {"Peer": "east", "Datacenter": ""}]
)
async def test_a_query_fails_over_to_datacenters_and_peers(target: Any) -> None:
    api, agent = make()
    agent.responses[methods.PREPARED_QUERY_APPLY] = "i"
    failover = {"NearestN": 0, "Datacenters": None, "Targets": [target]}
    body = json.dumps({"Name": "q", "Service": {"Service": "web", "Failover": failover}})
    assert (await send_request(api, "POST", "/v1/query", body)).status == 200
    [found] = agent.calls[-1][1].query.service.failover.among(["dc3", "dc2"], lambda _: True)
    assert {"Peer": found.peer or "", "Datacenter": found.datacenter} == target


async def test_leadership_is_handed_over() -> None:
    api, agent = make()
    agent.responses[methods.OPERATOR_TRANSFER_LEADER] = TransferLeaderResponse(success=True)
    response = await send_request(api, "POST", "/v1/operator/raft/transfer-leader?id=i")
    assert response.body == b'{"Success":true}'
    assert agent.calls[-1][1].id == "i"


def test_no_response_reveals_that_something_was_hidden() -> None:
    assert b"X-Consul-Results-Filtered" not in get(make()[0], "/v1/kv/?recurse").head


@pytest.mark.parametrize("name", ["partition", "sameness-group"])
def test_places_that_do_not_exist_are_refused(name: str) -> None:
    assert get(make()[0], f"/v1/health/service/web?{name}=x").status == 400


@pytest.mark.parametrize("command", ["remove", "confine"])
async def test_a_malformed_keep_connections_is_refused_and_closes_nothing(command: str) -> None:
    api, agent = make()
    target = f"/v1/operator/federation/{command}/dc2?keep-connections=yes"
    assert (await send_request(api, "PUT", target)).status == 400
    assert not agent.calls
