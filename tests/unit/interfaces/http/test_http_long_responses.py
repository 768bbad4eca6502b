"""Responses with many rows: made in steps, in chunks, with the same bytes as in one buffer."""

import asyncio
import gzip
import re
from copy import copy, replace
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.catalog import coordinate as co
from proconsul.domain.catalog import types as c
from proconsul.domain.codec.json_view import json_struct, json_view
from proconsul.domain.federation import states as f
from proconsul.domain.golang.json import to_json
from proconsul.domain.kv import session as s
from proconsul.domain.kv import txn as x
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.mesh import gateways as g
from proconsul.domain.mesh.config_entries import kinds as e
from proconsul.domain.mesh.config_entries.messages import IndexedConfigEntries
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.queries import types as q
from proconsul.interfaces.http import compression
from proconsul.interfaces.http.compression import Compressor
from proconsul.interfaces.http.json_body import Row, Rows, encode_json
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime import encoder
from tests.support.http_fake_agent import META, FakeAgent, dc1_state, web_instance
from tests.support.http_requests import make, send_request

COUNT = 300


def whole(response: Response) -> bytes:
    return b"".join(response.chunks) or response.body


def named(number: int) -> str:
    return f"<n{number * 7919 % COUNT}&\u2028é>"


def agent() -> FakeAgent:
    """One that knows many of everything."""
    many = range(COUNT)
    found = FakeAgent()
    instances = [
        replace(
            web_instance([named(n)], "passing" if n % 3 else "critical"),
            node=c.Node(node=named(n), address="1.1.1.1", meta={"b": "1", "a": "2"}),
        )
        for n in many
    ]
    services = [replace(instance.service, id=named(n)) for n, instance in enumerate(instances)]
    by_id = {service.id: service for service in services}
    checks = [check for instance in instances for check in instance.checks or ()]
    node = instances[0].node
    info = c.NodeInfo(node="n1", services=services, checks=checks)
    gateway = g.GatewayService(gateway=c.ServiceName("g"), service=c.ServiceName("web"), port=80)
    intentions = [ixn.Intention(id=named(n), source_name="a") for n in many]
    coordinates = [co.NodeCoordinate(node=named(n), coord=co.Coordinate(vec=[0.1])) for n in many]
    found.entries = {
        named(n): DirEntry.of(named(n), bytes([n % 256]) * n, session="s" if n % 2 else "")
        for n in many
    }
    for service in services:
        found.local.add_service(service)
    for n in many:
        found.local.add_check(replace(checks[n], check_id=named(n)), now=0)
    found.responses = {
        methods.CATALOG_LIST_NODES: c.IndexedNodes(
            nodes=[instance.node for instance in instances], **META
        ),
        methods.CATALOG_LIST_SERVICES: c.IndexedServices(
            services={named(n): ["<"] for n in many}, **META
        ),
        methods.CATALOG_SERVICE_NODES: c.IndexedServiceNodes(
            service_nodes=[c.ServiceNode(node=named(n), service_name="web") for n in many], **META
        ),
        methods.CATALOG_NODE_SERVICES: c.IndexedNodeServices(
            node_services=c.NodeServices(node=node, services=by_id), **META
        ),
        methods.CATALOG_NODE_SERVICE_LIST: c.IndexedNodeServiceList(
            node_services=c.NodeServiceList(node=node, services=services), **META
        ),
        methods.CATALOG_GATEWAY_SERVICES: g.IndexedGatewayServices(
            services=[gateway] * COUNT, **META
        ),
        methods.HEALTH_SERVICE_NODES: c.IndexedCheckServiceNodes(nodes=instances, **META),
        methods.HEALTH_SERVICE_CHECKS: c.IndexedHealthChecks(health_checks=checks, **META),
        methods.INTERNAL_NODE_DUMP: c.IndexedNodeDump(
            dump=[info, c.NodeInfo(node="n2"), info], **META
        ),
        methods.INTERNAL_NODE_INFO: c.IndexedNodeDump(dump=[info], **META),
        methods.INTERNAL_SERVICE_DUMP: c.ServiceDump(
            nodes=[
                replace(instance, service=replace(instance.service, service=named(n)))
                for n, instance in enumerate(instances)
            ],
            **META,
        ),
        methods.FEDERATION_STATE_LIST: f.IndexedFederationStates(
            states=[dc1_state()] * COUNT, **META
        ),
        methods.FEDERATION_STATE_LIST_MESH_GATEWAYS: c.DatacenterIndexedCheckServiceNodes(
            datacenter_nodes={named(n): instances[:2] for n in many}, **META
        ),
        methods.INTENTION_LIST: ixn.IndexedIntentions(intentions=intentions, **META),
        methods.INTENTION_MATCH: ixn.IndexedIntentionMatches(matches=[intentions, None], **META),
        methods.COORDINATE_LIST_NODES: co.IndexedCoordinates(coordinates=coordinates, **META),
        methods.SESSION_LIST: s.IndexedSessions(
            sessions=[s.Session(id=named(n)) for n in many], **META
        ),
        methods.PREPARED_QUERY_LIST: q.IndexedPreparedQueries(
            queries=[q.PreparedQuery(id=named(n)) for n in many], **META
        ),
        methods.PREPARED_QUERY_EXECUTE: q.PreparedQueryExecuteResponse(nodes=instances, **META),
        methods.ACL_TOKEN_LIST: r.ACLTokenListResponse(
            tokens=[t.ACLTokenListStub(accessor_id=named(n)) for n in many], **META
        ),
        methods.ACL_POLICY_LIST: r.ACLPolicyListResponse(
            policies=[t.ACLPolicyListStub(id=named(n)) for n in many], **META
        ),
        methods.ACL_ROLE_LIST: r.ACLRoleListResponse(
            roles=[t.ACLRole(id=named(n)) for n in many], **META
        ),
        methods.CONFIG_ENTRY_LIST: IndexedConfigEntries(
            entries=tuple(e.ServiceConfigEntry(name=named(n)) for n in many), **META
        ),
        methods.TXN_READ: x.TxnReadResponse(
            results=[x.TxnResult(kv=entry) for entry in found.entries.values()], **META
        ),
    }
    return found


PATHS = (
    "/v1/kv/?recurse", "/v1/kv/?keys", "/v1/catalog/nodes", "/v1/catalog/services",
    "/v1/catalog/service/web", "/v1/catalog/node/n1", "/v1/catalog/node-services/n1",
    "/v1/catalog/gateway-services/g", "/v1/health/service/web", "/v1/health/service/web?passing",
    "/v1/health/checks/web", "/v1/internal/ui/nodes", "/v1/internal/ui/node/n1",
    "/v1/internal/ui/services", "/v1/internal/federation-states",
    "/v1/internal/federation-states/mesh-gateways", "/v1/connect/intentions",
    "/v1/connect/intentions/match?by=source&name=a&name=b", "/v1/coordinate/nodes",
    "/v1/session/list", "/v1/query", "/v1/query/q/execute", "/v1/acl/tokens", "/v1/acl/policies",
    "/v1/acl/roles", "/v1/config/service-defaults", "/v1/agent/services", "/v1/agent/checks",
)  # fmt: skip


@pytest.mark.ci
@pytest.mark.parametrize("pretty", [False, True])
@pytest.mark.parametrize("path", PATHS)
async def test_chunks_joined_are_what_one_buffer_would_be(
    path: str, pretty: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = path + ("&" if "?" in path else "?") + "pretty" if pretty else path
    api, _ = make(agent(), acl_enabled=True)
    long = await send_request(api, "GET", target)
    monkeypatch.setattr(encoder, "SHORT_ROWS", 1 << 30)
    monkeypatch.setattr(encoder, "SHORT_BYTES", 1 << 30)
    api, _ = make(agent(), acl_enabled=True)
    short = await send_request(api, "GET", target)
    assert long.status == 200
    assert long.chunks
    assert whole(long) == whole(short)
    assert long.head == short.head


async def test_a_transaction_that_reads_much_responds_in_chunks() -> None:
    api, _ = make(agent())
    response = await send_request(api, "PUT", "/v1/txn", '[{"KV":{"Verb":"get-tree","Key":""}}]')
    assert response.chunks
    assert whole(response).startswith(b'{"Results":[{"KV":{"LockIndex":0,"Key":"\\u003cn0')


values = st.recursive(
    st.none() | st.integers(-9, 9) | st.text(max_size=5),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(max_size=4), inner),
    max_leaves=5,
)


@pytest.mark.ci
@given(st.lists(values, max_size=80) | st.dictionaries(st.text(max_size=4), values), values)
def test_any_document_has_the_bytes_of_its_plain_form(rows: Any, other: Any) -> None:
    plain = dict(sorted(rows.items())) if isinstance(rows, dict) else rows
    for document, expected in (
        (other, other),
        (Rows(rows), plain),
        (
            {"<": Rows(rows, copy), "b": other, "a": Row(other, copy)},
            {"<": plain, "b": other, "a": other},
        ),
    ):
        compact = to_json(expected)
        assert b"".join(encode_json(document)) == compact
        assert (
            b"".join(encode_json(document, pretty=True))
            == msgspec.json.format(compact, indent=4) + b"\n"
        )


def test_text_that_is_not_utf_8_is_replaced_in_long_responses_too() -> None:
    many = ["a\udcff", "<\ufffd"] * 100
    expected = b"[%s]" % b",".join([b'"a\\ufffd","\\u003c\xef\xbf\xbd"'] * 100)
    assert b"".join(encode_json(Rows(many))) == expected
    assert b"".join(encode_json(Rows(many, size=len))) == expected


@pytest.mark.parametrize("value", ["v", "v" * 3000, "\udcff"], ids=["short", "long", "not UTF-8"])
def test_the_maps_of_a_row_are_sorted(value: str) -> None:
    node = c.Node(meta={"b": value, "a": "<"})
    assert to_json({"a": "<", "b": value}) in b"".join(encode_json(Rows([node], json_struct)))
    assert list(json_view(node)["Meta"].items()) == [("a", "<"), ("b", value)]


def test_rows_of_a_known_size_share_a_batch_only_if_they_are_small() -> None:
    keys = ["k"] * 40 + ["k" * 100_000] * 3
    batches = list(encode_json(Rows(keys, size=len)))
    assert b"".join(batches) == to_json(keys)
    assert max(map(len, batches)) < 110_000


@pytest.mark.parametrize(
    "path", [path for path in PATHS if re.search("kv|catalog|health|federation|config", path)]
)
async def test_concurrent_equal_requests_share_one_encoding(path: str) -> None:
    found = agent()
    api, _ = make(found)
    first, *others = await asyncio.gather(*(send_request(api, "GET", path) for _ in range(20)))
    assert all(item.chunks is first.chunks for item in others)


async def test_a_response_is_made_again_if_the_client_that_it_was_made_for_has_gone() -> None:
    found = agent()
    found.entries = {f"{n:05}": DirEntry.of(f"{n:05}", b"x") for n in range(20_000)}
    api, _ = make(found)
    first = asyncio.create_task(send_request(api, "GET", "/v1/kv/?recurse"))
    second = asyncio.create_task(send_request(api, "GET", "/v1/kv/?recurse"))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert not first.done()
    first.cancel()
    assert whole(await second).startswith(b'[{"LockIndex":0,"Key":"00000"')


async def test_an_equal_index_with_other_rows_is_another_response() -> None:
    found = agent()
    api, _ = make(found)
    before = whole(await send_request(api, "GET", "/v1/catalog/nodes"))
    nodes = found.responses[methods.CATALOG_LIST_NODES].nodes
    less = c.IndexedNodes(nodes=[*nodes[1:], c.Node(node="other")], **META)
    found.responses[methods.CATALOG_LIST_NODES] = less
    after = whole(await send_request(api, "GET", "/v1/catalog/nodes"))
    assert after != before
    assert b'"other"' in after


async def test_large_bodies_are_compressed_on_a_thread_once_for_all() -> None:
    api, _ = make(agent())
    plain_body = whole(await send_request(api, "GET", "/v1/health/service/web"))
    packed = await asyncio.gather(
        *(
            send_request(api, "GET", "/v1/health/service/web", accept_encoding="gzip")
            for _ in range(5)
        )
    )
    for item in packed:
        assert gzip.decompress(whole(item)) == plain_body
        assert b"Content-Encoding: gzip\r\n" in item.head
        assert item.chunks is packed[0].chunks


async def test_few_rows_with_large_values_are_many_bytes() -> None:
    found = FakeAgent()
    found.entries = {key: DirEntry.of(key, bytes(200_000)) for key in "abc"}
    api, _ = make(found)
    assert (await send_request(api, "GET", "/v1/kv/?recurse")).chunks
    assert (await send_request(api, "GET", "/v1/kv/a?recurse")).body


async def test_responses_that_cannot_be_compressed_in_time_are_sent_as_they_are(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """While they wait they are in memory, and nobody counts them."""
    monkeypatch.setattr(compression, "QUEUED_BYTES_MAX", 150_000)
    compressor = Compressor()
    responses = [Response(200, bytes([number]) * 100_000) for number in range(5)]
    await asyncio.gather(*map(compressor.compress_long, responses))
    assert [len(response.body) for response in responses] == [0, 0, 100_000, 100_000, 100_000]
    await compressor.compress_long(responses[4])
    assert responses[4].chunks


async def test_long_queries_are_not_kept_with_their_responses() -> None:
    api, _ = make(agent())
    for _ in range(2):
        await send_request(api, "GET", "/v1/catalog/nodes?unknown=" + "x" * 60_000)
    assert len(repr(list(api._encoder._entries))) < 200


@pytest.mark.parametrize("query", ["", "?pretty"])
@pytest.mark.parametrize(
    "path",
    [
        "health/service/web",
        "internal/ui/nodes",
        "internal/ui/node/n1",
        "agent/health/service/id/web",
        "agent/health/service/name/web",
    ],
)
async def test_tags_that_many_checks_repeat_are_not_encoded_in_one_call(
    path: str, query: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = FakeAgent()
    tags = ["x" * 60_000]
    checks = [
        c.HealthCheck(check_id=str(n), service_id="web", service_tags=tags) for n in range(30)
    ]
    instance = web_instance(tags)
    dump = c.IndexedNodeDump(dump=[c.NodeInfo(checks=checks)])
    found.local.add_service(instance.service)
    found.local.add_checks(checks, "", now=0)
    found.responses = {
        methods.HEALTH_SERVICE_NODES: c.IndexedCheckServiceNodes(
            nodes=[instance, replace(instance, checks=checks)] * 2
        ),
        methods.INTERNAL_NODE_DUMP: dump,
        methods.INTERNAL_NODE_INFO: dump,
    }
    response = await send_request(make(found)[0], "GET", f"/v1/{path}{query}")
    assert max(map(len, response.chunks)) < 250_000
    monkeypatch.setattr("proconsul.domain.catalog.types.is_large_row", lambda _: False)
    assert whole(response) == whole(await send_request(make(found)[0], "GET", f"/v1/{path}{query}"))
