"""Requests whose parts multiply with each other or with the state are refused."""

from copy import replace
from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.api.registration import service_problem
from proconsul.domain.base import encode
from proconsul.domain.catalog import coordinate as co
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.definitions import ServiceDefinition
from proconsul.domain.catalog.validate import free_form_problem
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.filters.filter import FilterError
from proconsul.domain.kv import session as s
from proconsul.domain.kv import txn
from proconsul.domain.kv import types as kv
from proconsul.domain.queries import types as q
from proconsul.domain.queries.template import UnsupportedTemplate, compile_template
from proconsul.interfaces.http.json_body import Rows, encode_json
from proconsul.reads.query_cache import QueryCache
from proconsul.rpc import methods
from proconsul.rpc.encoding import encode_rows
from proconsul.server.catalog import endpoints
from proconsul.server.reads import RequestError
from proconsul.util.goquote import go_quote
from tests.support.endpoint_support import ServerInMemory, authorizer_for, registration

WEB = c.NodeService(id="web", service="web")
LONG = "x" * 3000
CHECKS = [c.HealthCheck(check_id=str(number), service_id="web") for number in range(200)]


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"tags": [LONG] * 700}, "bytes are too many, at most 2097152"),
        ({"service": LONG * 6}, "Name: 18000 characters are too many, at most 16384"),
        ({"kind": "mine"}, 'Kind: "mine" is unknown'),
        ({"proxy": c.ConnectProxyConfig(config={"a": [LONG] * 700})}, "bytes are too many"),
    ],
)
def test_servers_and_agents_refuse_the_same_services(fields: dict[str, Any], text: str) -> None:
    service = replace(WEB, **fields)
    assert text in str(service_problem(ServiceDefinition(service)))
    with pytest.raises(RequestError, match=text):
        ServerInMemory().handle(methods.CATALOG_REGISTER, registration(service=service))


def test_long_tags_many_checks_and_kinds_of_later_versions_are_accepted() -> None:
    server = ServerInMemory()
    service = replace(WEB, kind="destination", tags=[LONG] * 20)
    check = c.HealthCheck(service_id="web", service_tags=service.tags, output=LONG * 9)
    checks = [replace(check, check_id=str(number)) for number in range(300)]
    checks[0] = replace(checks[0], output=LONG * 10)  # in all checks, it would exceed a Raft entry
    server.handle(methods.CATALOG_REGISTER, registration(service=service, checks=checks))
    assert server.store.tables.checks["ok-node"]["299"].service_tags == service.tags


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"node": LONG * 6}, "Node: 18000 characters"),
        ({"node_meta": {str(n): LONG for n in range(700)}}, "bytes are too many"),
        ({"check": c.HealthCheck(name=LONG * 11)}, "CheckID: 33000 characters"),
        ({"node": LONG * 5, "checks": [c.HealthCheck(name="a")] * 3000}, "Node in all Checks"),
        ({"check": c.HealthCheck(name="a", output=LONG * 700)}, "Check: .* bytes are too many"),
        ({"checks": [c.HealthCheck(name="É" * 3000)] * 200}, "not ASCII"),
        ({"service": replace(WEB, tags=[""] * 10_000), "checks": CHECKS}, "fewer checks"),
        ({"service": replace(WEB, service="É" * 10_000), "checks": CHECKS}, "fewer checks"),
    ],
)
def test_data_that_other_rows_repeat_is_limited(fields: dict[str, Any], text: str) -> None:
    with pytest.raises(RequestError, match=text):
        ServerInMemory().handle(methods.CATALOG_REGISTER, registration(**fields))


def test_tags_times_checks_are_limited_over_several_requests() -> None:
    server = ServerInMemory()
    service = replace(WEB, tags=["x" * 1_000_000])
    *checks, last = (
        c.HealthCheck(node="ok-node", check_id=str(n), service_id="WEB") for n in range(34)
    )
    for _ in range(2):
        server.handle(methods.CATALOG_REGISTER, registration(service=service, checks=checks))
    for more in ({"check": last}, {"service": replace(WEB, tags=["x" * 1_100_000])}):
        with pytest.raises(RequestError, match="use fewer checks or shorter tags"):
            server.handle(methods.CATALOG_REGISTER, registration(**more))
    request = txn.TxnRequest(ops=[txn.TxnOp(check=txn.TxnCheckOp("set", last))])
    assert "fewer checks" in server.handle(methods.TXN_APPLY, request).errors[0].what


def test_known_mesh_gateways_may_change_when_no_more_are_admitted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(endpoints, "MESH_GATEWAYS_MAX", 1)
    server = ServerInMemory()
    gateway = replace(WEB, kind=c.MESH_GATEWAY, port=1)
    server.handle(methods.CATALOG_REGISTER, registration(service=gateway))
    server.handle(methods.CATALOG_REGISTER, registration(service=replace(gateway, port=2)))
    with pytest.raises(RequestError, match="has 1 mesh gateways already"):
        server.handle(methods.CATALOG_REGISTER, registration(service=replace(gateway, id="other")))
    op = txn.TxnOp(service=txn.TxnServiceOp("set", "ok-node", replace(gateway, id="other")))
    assert (
        "mesh gateways" in server.handle(methods.TXN_APPLY, txn.TxnRequest(ops=[op])).errors[0].what
    )


def test_a_node_has_coordinates_in_few_segments_with_short_names() -> None:
    server = ServerInMemory()

    def update(segment: str) -> None:
        request = co.CoordinateUpdateRequest(
            node="n", segment=segment, coord=co.Coordinate([0.0] * 8)
        )
        server.handle(methods.COORDINATE_UPDATE, request)

    for number in (*range(64), 0):
        update(str(number))
    with pytest.raises(RequestError, match="in 64 segments already"):
        update("another")
    with pytest.raises(RequestError, match="Segment: 3000 characters"):
        update(LONG)


def test_a_transaction_does_not_return_a_large_value_many_times() -> None:
    server = ServerInMemory()
    server.handle(
        methods.KVS_APPLY, kv.KVSRequest(op="set", dir_ent=kv.DirEntry.of("k", bytes(2 << 20)))
    )
    get = txn.TxnOp(kv=txn.TxnKVOp("get", kv.DirEntry.of("k")))
    assert len(server.handle(methods.TXN_READ, txn.TxnReadRequest(ops=[get] * 3)).results) == 3
    with pytest.raises(RequestError, match="read each key once"):
        server.handle(methods.TXN_READ, txn.TxnReadRequest(ops=[get] * 64))


@pytest.mark.parametrize("op", [txn.TxnOp(), txn.TxnOp(kv=txn.TxnKVOp("get", kv.DirEntry.of("k")))])
def test_a_transaction_without_a_write_does_not_reach_the_log(op: txn.TxnOp) -> None:
    server = ServerInMemory()
    before = server.index
    reader = authorizer_for('key "k" { policy = "read" }')
    assert server.handle(methods.TXN_APPLY, txn.TxnRequest(ops=[op]), reader).errors
    assert server.index == before


def test_large_queries_are_not_kept() -> None:
    server = ServerInMemory()
    reads = QueryCache(server.store)
    authorizer = AllowAll()
    for tags in (["a"], ["a"] * 5000, [LONG] * 20):
        request = o.ServiceSpecificRequest(service_tags=tags)
        reads.get("m", request, authorizer, server.store.catalog.nodes)
    assert len(reads) == 1


def test_errors_do_not_repeat_long_texts() -> None:
    assert go_quote("\u0101" * 100_000) == '"' + "\u0101" * 1024 + '"...'
    problem = free_form_problem({LONG: [0, None]}, "Config", nulls=False)
    assert str(problem) == f"Config.{LONG[:128]}[1] is null: leave it out"


def test_a_session_may_depend_on_thousands_of_checks() -> None:
    server = ServerInMemory()
    names = [f"{number:0150}" for number in range(2000)]
    checks = [c.HealthCheck(check_id=name, status=c.PASSING) for name in names]
    server.handle(methods.CATALOG_REGISTER, registration(checks=checks))
    session = s.Session(node="ok-node", node_checks=names)
    assert server.handle(methods.SESSION_APPLY, s.SessionRequest(op="create", session=session))


def test_a_session_links_a_repeated_check_once() -> None:
    assert s.Session(checks=["b", "a"] * 9, node_checks=["a"]).check_ids() == ["b", "a"]


def test_large_rows_after_small_ones_are_not_encoded_together() -> None:
    large = replace(WEB, tags=["x" * 100_000])
    rows = [
        *(c.CheckServiceNode(c.Node(), service) for service in (WEB, large, large, large)),
        c.CheckServiceNode(c.Node(), WEB, [c.HealthCheck(service_tags=large.tags)] * 5),
        c.NodeInfo(services=[large] * 17),
    ]
    assert b"".join(encode_rows(rows)) == encode(rows)
    assert max(map(len, (*encode_rows(rows), *encode_json(Rows(rows, json_struct))))) < 110_000


def test_a_template_does_not_repeat_a_long_segment() -> None:
    query = q.PreparedQuery(template=q.QueryTemplateOptions(type=q.NAME_PREFIX_MATCH))
    with pytest.raises(UnsupportedTemplate, match="Segment of 3000 characters"):
        compile_template(query).render("web", LONG)


def test_a_filter_counts_the_length_of_a_substring_that_it_searches() -> None:
    row = c.CheckServiceNode(c.Node(), WEB, [c.HealthCheck(output=LONG)] * 200)
    wanted = compile_filter(f"{'y' * 1000} in Checks.Output", c.CheckServiceNode)
    with pytest.raises(FilterError, match="takes too long"):
        list(wanted.select([row]))
