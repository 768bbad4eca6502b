"""The endpoints against an agent in memory. Texts and shapes were taken from Consul 1.8.7."""

import gzip
import json
from collections.abc import Hashable
from typing import Any
from urllib.parse import quote, unquote

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import (
    OverloadedError,
    RetryElsewhereError,
    RetryLaterError,
)
from proconsul.domain.federation import states as f
from proconsul.domain.kv.types import DirEntry
from proconsul.interfaces.http.routes import routes
from proconsul.net.http import Request
from proconsul.rpc import methods
from proconsul.rpc.table import Cost, Method
from proconsul.runtime.clients import ANONYMOUS, BusyError, client
from proconsul.runtime.scheduler import budget_s
from tests.support.http_fake_agent import META, FakeAgent, dc1_state, web_instance
from tests.support.http_requests import get, make, put, send_request


@pytest.mark.parametrize(
    ("method", "target", "status", "text"),
    [
        ("POST", "/v1/kv/x", 405, "method POST not allowed"),
        ("HEAD", "/v1/kv/x", 405, "method HEAD not allowed"),
        ("GET", "/v1/agent/join/1.2.3.4", 405, "method GET not allowed"),
        ("GET", "/v1/catalog/nodes/", 404, "Invalid URL path: not a recognized HTTP API endpoint\n"),
        ("GET", "/v1/kv/a%00b", 400, ""),
        ("GET", "/v1/kv/a%zz", 400, "400 Bad Request"),
        ("GET", "/v1/kv/x?a=%zz", 500, ""),
        ("GET", "/v1/kv/", 400, "Missing key name"),
        ("PUT", "/v1/kv/", 400, "Missing key name"),
        ("DELETE", "/v1/kv/", 400, "Missing key name"),
        ("GET", "/v1/kv/x?wait=abc", 400, "Invalid wait time"),
        ("GET", "/v1/kv/x?index=-1", 400, "Invalid index"),
        (
            "GET", "/v1/kv/x?stale&consistent", 400,
            "Cannot specify ?stale with ?consistent, conflicting semantics.",
        ),
        (
            "GET", "/v1/kv/x?cached&consistent", 400,
            "Cannot specify ?cached with ?consistent, conflicting semantics.",
        ),
        ("GET", "/v1/kv/x?max_stale=foo", 400, 'Invalid max_stale value "foo"'),
        ("GET", "/v1/kv/x?dc=nope", 500, "No path to datacenter"),
        ("PUT", "/v1/kv/x?cas=abc", 500, 'strconv.ParseUint: parsing "abc": invalid syntax'),
        ("PUT", "/v1/kv/x?flags=zz", 500, 'strconv.ParseUint: parsing "zz": invalid syntax'),
        ("PUT", "/v1/kv/x?cas=1&acquire=a", 400, "Conflicting flags: acquire=a&cas=1"),
        ("DELETE", "/v1/kv/x?cas=1&recurse", 400, "Conflicting flags: cas=1&recurse="),
        ("GET", "/v1/catalog/node/", 400, "Missing node name"),
        ("GET", "/v1/catalog/service/", 400, "Missing service name"),
        ("GET", "/v1/health/state/", 400, "Missing check state"),
        ("GET", "/v1/internal/federation-state/", 400, "Bad request: Missing datacenter name"),
        ("GET", "/v1/agent/service/foo", 404, "unknown service ID: foo"),
        (
            "GET", "/v1/agent/members?wan=1&segment=a", 400,
            "Cannot provide a segment with wan=true",
        ),
        (
            "GET", "/v1/agent/members?segment=a", 500,
            "Network segments are not supported in this version of Consul",
        ),
        ("PUT", "/v1/agent/service/maintenance/", 400, "Missing service ID"),
        ("PUT", "/v1/agent/service/maintenance/a", 400, "Missing value for enable"),
        ("PUT", "/v1/agent/service/maintenance/a?enable=q", 400, 'Invalid value for enable: "q"'),
        (
            "PUT", "/v1/agent/service/maintenance/a?enable=true", 404,
            'No service registered with ID "a"',
        ),
        ("PUT", "/v1/agent/check/pass/x", 500, 'CheckID "x" does not have associated TTL'),
        ("PUT", "/v1/agent/check/update/x", 400, "Request decode failed: EOF"),
        ("PUT", "/v1/agent/force-leave/x", 500, "agent: No node found with name 'x'"),
        ("PUT", "/v1/agent/service/deregister/x", 404,
         'Unknown service "x". Ensure that the service ID is passed, not the service name.'),
        ("GET", "/v1/agent/health/service/id/", 500, "Bad request: Missing serviceID"),
        (
            "GET", "/v1/agent/metrics?format=prometheus", 415,
            "Prometheus is not enabled since its retention time is not positive",
        ),
        ("GET", "/v1/agent/metrics?token=bad", 403, "ACL not found"),
    ],
)  # fmt: skip
async def test_texts(method: str, target: str, status: int, text: str) -> None:
    response = await send_request(make()[0], method, target)
    assert (response.status, response.body.decode()) == (status, text)
    assert (b"Content-Type: text/plain" in response.head) == bool(text)


async def test_kv_round_trip() -> None:
    api, _ = make()
    assert get(api, "/v1/kv/a").status == 404
    assert put(api, "/v1/kv/a?flags=42", b"he<llo").body == b"true"
    response = get(api, "/v1/kv/a")
    assert response.body == (
        b'[{"LockIndex":0,"Key":"a","Flags":42,"Value":"aGU8bGxv","CreateIndex":8,"ModifyIndex":8}]'
    )
    assert b"X-Consul-Index: 8\r\nX-Consul-Knownleader: true\r\nX-Consul-Lastcontact: 0\r\n" in (
        response.head
    )
    assert get(api, "/v1/kv/a?raw").body == b"he<llo"
    assert get(api, "/v1/kv/a?pretty").body.startswith(b'[\n    {\n        "LockIndex": 0,')
    assert put(api, "/v1/kv/a?cas=1", b"x").body == b"false"
    assert put(api, "/v1/kv/a?cas=8", b"").body == b"true"
    assert json.loads(get(api, "/v1/kv/a").body)[0]["Value"] is None
    assert get(api, "/v1/kv/?keys").body == b'["a"]'
    assert get(api, "/v1/kv/zz?keys").status == 404
    assert (await send_request(api, "DELETE", "/v1/kv/?recurse")).body == b"true"
    assert get(api, "/v1/kv/?keys").body == b"[]"
    assert get(api, "/v1/kv/?recurse").status == 404


def test_a_query_has_only_so_many_parameters() -> None:
    """Each takes microseconds, and 30,000 fit into one URL."""
    api, _ = make()
    assert get(api, "/v1/agent/checks?" + "a&" * 9999 + "a").status == 200
    refused = get(api, "/v1/agent/checks?" + "a&" * 10_000 + "a")
    assert (refused.status, refused.body) == (400, b"more than 10000 query parameters")


@pytest.mark.parametrize(("flag", "op"), [("acquire", "lock"), ("release", "unlock")])
def test_locks_are_taken_and_given_back(flag: str, op: str) -> None:
    api, agent = make()
    seen: list[Any] = []

    async def rpc(method: Method, request: Any) -> bool:
        seen.append((method, request.op, request.dir_ent.session))
        return False

    agent.rpc = rpc  # type: ignore[method-assign]
    assert put(api, f"/v1/kv/a?{flag}=abc", b"x").body == b"false"
    assert seen == [(methods.KVS_APPLY, op, "abc")]


def test_value_limit_with_and_without_length() -> None:
    api, _ = make(kv_max_value_size=10)
    text = b"Request body(11 bytes) too large, max size: 10 bytes."
    late = put(api, "/v1/kv/a", b"x" * 11)
    assert late.status == 413
    assert late.body.startswith(text)
    early = Request("PUT", b"/v1/kv/a", ("", 0))
    early.content_length = 11
    refused = api.admit(early)
    assert refused is not None
    assert refused.body.startswith(text)


@pytest.mark.parametrize(
    ("target", "location"),
    [
        ("//v1/kv/x", "/v1/kv/x"),
        ("/v1/kv/a//b?x=1", "/v1/kv/a/b?x=1"),
        ("/v1/kv/../x", "/v1/x"),
        ("/v1/kv//a", "/v1/kv/a"),
        ("/v1/catalog/service//web", "/v1/catalog/service/web"),
        ("/v1/query/x//execute", "/v1/query/x/execute"),
        ("/v1/kv", "/v1/kv/"),
    ],
)
def test_redirects_of_unclean_paths(target: str, location: str) -> None:
    response = get(make()[0], target)
    assert response.status == 301
    assert f"Location: {location}\r\n".encode() in response.head
    assert f'<a href="{location}">Moved Permanently</a>.\n\n'.encode() == response.body


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
async def test_the_redirect_of_a_write_keeps_its_method(method: str) -> None:
    response = await send_request(make()[0], method, "//v1/kv/x")
    assert (response.status, response.head) == (307, b"Location: /v1/kv/x\r\n")


@pytest.mark.parametrize("key", ["a/../b", "..%2Fa", "a%2F%2E%2E", "..%252Fa", "%20a", "a%20"])
async def test_a_misleading_key_cannot_be_written_but_can_be_read_and_deleted(key: str) -> None:
    """Consul #22850"""
    api, agent = make()
    refused = put(api, f"/v1/kv/{key}", "1")
    assert (refused.status, agent.entries) == (400, {})
    assert b"disable_kv_key_validation" in refused.body
    agent.entries[unquote(key)] = DirEntry.of(unquote(key), b"old")
    assert get(api, f"/v1/kv/{key}?raw").body == b"old"
    assert (await send_request(api, "DELETE", f"/v1/kv/{key}")).body == b"true"
    assert agent.entries == {}


@pytest.mark.parametrize("key", ["a..b", "a/.../b", "a b", "a%2Fb", "ç+*%"])
def test_a_key_may_have_dots_spaces_and_escapes_within(key: str) -> None:
    assert put(make()[0], f"/v1/kv/{quote(key)}", "1").body == b"true"


@pytest.mark.parametrize("key", ["a//b", "a/../b", "a/./b", "a//", "..", "/a", "a/.."])
async def test_every_key_is_written_read_listed_and_deleted(key: str) -> None:
    api, agent = make(disable_kv_key_validation=True)
    escaped = quote(key, safe="").replace(".", "%2E")
    targets = [escaped, key] if key.startswith("a/") and not key.endswith("..") else [escaped]
    for target in targets:
        assert put(api, f"/v1/kv/{target}", "1").body == b"true"
        assert list(agent.entries) == [key]
        assert get(api, f"/v1/kv/{target}?raw").body == b"1"
        assert json.loads(get(api, f"/v1/kv/{target}?keys").body) == [key]
        assert (await send_request(api, "DELETE", f"/v1/kv/{target}")).body == b"true"
        assert agent.entries == {}


@pytest.mark.parametrize(
    "target", ["/v1/kv/a?partition=x", "/v1/kv/a?ap=x", "/v1/health/ingress/web?peer=x"]
)
def test_a_partition_or_peer_is_refused_since_the_response_would_be_of_this_datacenter(
    target: str,
) -> None:
    api, agent = make()
    response = get(api, target)
    assert response.status == 400
    assert (b"no rows of peers" if "peer" in target else b"Partitions are") in response.body
    assert agent.calls == []


@pytest.mark.parametrize(
    ("target", "headers", "given"),
    [
        ("/v1/kv/a?ns=x", {}, 'query parameter: "ns"'),
        ("/v1/kv/a", {"X_Consul_Namespace": "x"}, 'header: "X-Consul-Namespace"'),
        ("/v1/connect/intentions?ns=x", {}, 'query parameter: "ns"'),
    ],
)
def test_a_namespace_is_refused_before_anything_is_read_or_written(
    target: str, headers: dict[str, str], given: str
) -> None:
    api, agent = make()
    response = get(api, target, **headers)
    reason = f"Bad request: Invalid {given} - Namespaces are a Consul Enterprise feature"
    assert (response.status, response.body.decode()) == (400, reason)
    assert agent.calls == []
    assert get(api, "/v1/agent/self?ns=x").status == 200


def test_reads_that_fail_have_the_headers_of_a_query() -> None:
    failed = get(make()[0], "/v1/catalog/nodes?dc=nope")
    assert failed.status == 500
    assert b"X-Consul-Index: 1\r\nX-Consul-Knownleader: false" in failed.head
    assert b"X-Consul-Index" not in get(make()[0], "/v1/kv/a?dc=nope").head  # as Consul


async def test_options_and_allow() -> None:
    api, _ = make()
    response = await send_request(api, "OPTIONS", "/v1/kv/x")
    assert response.status == 200
    assert b"Allow: OPTIONS,GET,PUT,DELETE\r\n" in response.head
    assert b"Allow: OPTIONS,GET\r\n" in (await send_request(api, "POST", "/v1/catalog/nodes")).head


def test_query_options_reach_the_rpc() -> None:
    api, agent = make()
    agent.responses[methods.HEALTH_SERVICE_NODES] = c.IndexedCheckServiceNodes(**META)
    get(
        api,
        "/v1/health/service/web?dc=dc2&index=5&wait=10s&stale&tag=a&tag=b&node-meta=k:v&node-meta=z"
        "&near=_agent",
        X_Consul_Token="secret",
        Cache_Control="max-age=3, stale-if-error=4",
    )
    _, request = agent.calls[-1]
    assert request == type(request)(
        datacenter="dc2", service_name="web", min_query_index=5, max_query_time_ns=10**10,
        allow_stale=True, service_tags=["a", "b"], tag_filter=True, token="secret",
        node_meta_filters={"k": "v", "z": ""}, max_age_ns=3 * 10**9, stale_if_error_ns=4 * 10**9,
        source=type(request.source)(datacenter="dc2", node="n1", ip="127.0.0.1"),
    )  # fmt: skip


def test_no_token_is_so_long() -> None:
    api, agent = make()
    response = get(api, "/v1/catalog/nodes", X_Consul_Token="x" * 1025)
    assert (response.status, response.body) == (403, b"ACL not found")
    assert not agent.calls


@pytest.mark.parametrize(
    ("target", "headers", "token"),
    [
        ("/v1/kv/x?token=q", {"X_Consul_Token": "h"}, "q"),
        ("/v1/kv/x", {"X_Consul_Token": "h", "Authorization": "Bearer b"}, "h"),
        ("/v1/kv/x", {"Authorization": "bearer  b c"}, "b"),
        ("/v1/kv/x", {"Authorization": "Basic b"}, "default"),
        ("/v1/kv/x", {}, "default"),
    ],
)
def test_tokens(target: str, headers: dict[str, str], token: str) -> None:
    api, agent = make(default_token=lambda: "default")
    get(api, target, **headers)
    assert agent.calls[-1][1].token == token


def test_health_service_shape_and_filter() -> None:
    api, agent = make()
    rows = [web_instance(), web_instance(status="critical")]
    agent.responses[methods.HEALTH_SERVICE_NODES] = c.IndexedCheckServiceNodes(nodes=rows, **META)
    response = get(api, "/v1/health/service/web?passing=false")
    assert b"X-Consul-Effective-Consistency: leader\r\n" in response.head
    first = json.loads(response.body)[0]
    assert response.body.startswith(
        b'[{"Node":{"ID":"","Node":"n1","Address":"1.1.1.1","Datacenter":"dc1",'
        b'"TaggedAddresses":null,"Meta":null,"CreateIndex":5,"ModifyIndex":5},'
        b'"Service":{"ID":"web","Service":"web","Tags":[],"Address":"","Meta":null,"Port":80,'
        b'"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,'
        b'"Proxy":{"MeshGateway":{},"Expose":{}},"Connect":{},"CreateIndex":5,"ModifyIndex":5},'
        b'"Checks":[{"Node":"n1","CheckID":"c","Name":"c","Status":"passing","Notes":"",'
        b'"Output":"","ServiceID":"","ServiceName":"","ServiceTags":[],"Type":"","Definition":{},'
        b'"CreateIndex":5,"ModifyIndex":5}]}'
    )
    assert first["Checks"][0]["Status"] == "passing"
    assert len(json.loads(get(api, "/v1/health/service/web?passing").body)) == 1
    bad = get(api, "/v1/health/service/web?passing=x")
    assert (bad.status, bad.body) == (400, b"Invalid value for ?passing")


def test_encodings_are_shared_and_never_stale() -> None:
    api, agent = make()
    agent.responses[methods.HEALTH_SERVICE_NODES] = c.IndexedCheckServiceNodes(
        nodes=[web_instance()], **META
    )
    first = get(api, "/v1/health/service/web?index=2")
    assert get(api, "/v1/health/service/web?index=3&token=x").body is first.body
    # The same index, but other content: as after a restore.
    agent.responses[methods.HEALTH_SERVICE_NODES] = c.IndexedCheckServiceNodes(
        nodes=[web_instance(tags=["new"])], **META
    )
    assert b'"Tags":["new"]' in get(api, "/v1/health/service/web").body


def test_responses_older_than_max_stale_are_requested_from_the_leader() -> None:
    api, agent = make()
    agent.responses[methods.CATALOG_LIST_NODES] = c.IndexedNodes(last_contact_ns=10**10, **META)
    response = get(api, "/v1/catalog/nodes?max_stale=5s")
    assert [call[1].allow_stale for call in agent.calls] == [True, False]
    assert b"X-Consul-Lastcontact: 10000\r\n" in response.head
    assert response.body == b"[]"


def test_federation_states() -> None:
    api, agent = make()
    agent.responses[methods.FEDERATION_STATE_GET] = f.FederationStateResponse(
        state=dc1_state(), **META
    )
    assert get(api, "/v1/internal/federation-state/dc1").body == (
        b'{"State":{"Datacenter":"dc1","UpdatedAt":"2023-11-14T22:13:20.000000005Z",'
        b'"PrimaryModifyIndex":3,"CreateIndex":3,"ModifyIndex":3},"Index":7,"LastContact":0,'
        b'"KnownLeader":true,"ConsistencyLevel":""}'
    )
    request = agent.calls[-1][1]
    assert (request.datacenter, request.target_datacenter) == ("dc1", "dc1")
    agent.responses[methods.FEDERATION_STATE_GET] = f.FederationStateResponse(**META)
    assert get(api, "/v1/internal/federation-state/dc9").status == 404
    agent.responses[methods.FEDERATION_STATE_LIST] = f.IndexedFederationStates(**META)
    assert get(api, "/v1/internal/federation-states").body == b"[]"
    agent.responses[methods.FEDERATION_STATE_LIST_MESH_GATEWAYS] = (
        c.DatacenterIndexedCheckServiceNodes(
            datacenter_nodes={"dc2": [web_instance()], "dc1": None}, **META
        )
    )
    shown = json.loads(get(api, "/v1/internal/federation-states/mesh-gateways").body)
    assert list(shown) == ["dc1", "dc2"]
    assert shown["dc1"] == []
    assert json.loads(get(api, "/v1/internal/federation-status").body)["Datacenters"] == []


def test_gzip_and_configured_headers() -> None:
    api, _ = make(response_headers={"X-Frame-Options": "DENY"}, translate_wan_addrs=True)
    response = get(api, "/v1/agent/members", Accept_Encoding="br, gzip;q=0.5")
    assert json.loads(gzip.decompress(response.body))[0]["Name"] == "n1"
    assert b"Content-Encoding: gzip\r\n" in response.head
    assert b"X-Frame-Options: DENY\r\nX-Consul-Translate-Addresses: true\r\n" in response.head
    plain = get(api, "/v1/agent/members", Accept_Encoding="gzip;q=0")
    assert b"Content-Encoding" not in plain.head


def test_filters_that_make_no_sense_are_refused() -> None:
    api, _ = make()
    assert get(api, "/v1/agent/services?filter=a").status == 500


def test_metrics_count_requests() -> None:
    api, _ = make(prometheus_retention_time_s=60.0)
    get(api, "/v1/kv/a")
    names = [metric["Name"] for metric in json.loads(get(api, "/v1/agent/metrics").body)["Samples"]]
    assert "consul.api.http" in names
    exposition = get(api, "/v1/agent/metrics?format=prometheus").body
    assert b'consul_api_http_count{method="GET",path="v1_kv_"} 1' in exposition


def test_write_access_and_blocked_endpoints() -> None:

    api, _ = make(allow_write_http_from=("10.0.0.0/8",), block_endpoints=("/v1/agent",))
    refused = put(api, "/v1/kv/a", b"x")
    assert (refused.status, refused.body) == (403, b"Access is restricted")
    assert get(api, "/v1/agent/self").body == b"Endpoint is blocked by agent configuration"
    assert get(api, "/v1/kv/?keys").status == 200


def test_keys_that_are_not_utf8_do_not_break_json() -> None:
    api, _ = make()
    assert put(api, "/v1/kv/%ff%0a", b"x").status == 400
    assert put(api, "/v1/kv/%ff", b"x").status == 200
    assert get(api, "/v1/kv/%fe").status == 404
    response = get(api, "/v1/kv/%ff")
    assert response.status == 200
    assert json.loads(response.body)[0]["Key"] == "\ufffd"


async def test_a_key_that_a_transaction_made_can_be_deleted() -> None:
    api, _ = make()
    assert put(api, "/v1/kv/a%09b", b"x").status == 400
    assert (await send_request(api, "DELETE", "/v1/kv/a%09b")).status == 200


def test_work_is_done_on_behalf_of_its_client() -> None:
    class Agent(FakeAgent):
        def try_rpc(self, method: Method, request: Any) -> Any | None:
            seen.append(client.get())
            return super().try_rpc(method, request)

    seen: list[Hashable] = []
    api, _ = make(Agent(), acl_enabled=True, default_token=lambda: "")
    get(api, "/v1/kv/a", x_consul_token="t")
    get(api, "/v1/kv/a?token=u")
    get(api, "/v1/kv/a")
    api, _ = make(Agent(), acl_enabled=True, default_token=lambda: "d")
    get(api, "/v1/kv/a")
    assert seen == [("127.0.0.1", "t"), ("127.0.0.1", "u"), ANONYMOUS, ("127.0.0.1", "d")]


def test_an_agent_that_has_too_much_to_do_says_so_with_503() -> None:
    api, agent = make()
    agent.responses[methods.CATALOG_LIST_NODES] = BusyError()
    response = get(api, "/v1/catalog/nodes")
    assert (response.status, response.body) == (503, OverloadedError.MESSAGE.encode())


@pytest.mark.parametrize(
    ("text", "status"), [(RetryElsewhereError.MESSAGE, 429), (RetryLaterError.MESSAGE, 503)]
)
def test_requests_beyond_the_limits_of_a_server_have_consuls_status(text: str, status: int) -> None:
    api, agent = make()
    agent.responses[methods.CATALOG_LIST_NODES] = remote_error(text)
    response = get(api, "/v1/catalog/nodes")
    assert (response.status, response.body) == (status, text.encode())


def test_computations_are_held_to_the_time_of_the_routes_cost() -> None:
    class Agent(FakeAgent):
        def try_rpc(self, method: Method, request: Any) -> Any | None:
            seen.append(budget_s.get())
            return super().try_rpc(method, request)

    seen: list[float] = []
    api, _ = make(Agent())
    get(api, "/v1/kv/?recurse")
    get(api, "/v1/internal/federation-state/dc1")
    assert seen == [Cost.ROWS.computing_s, Cost.POINT.computing_s]
    assert all(route.cost.computing_s <= 30 for route in routes().values())
