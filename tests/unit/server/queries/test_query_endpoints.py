"""`PreparedQuery.*`: permissions, what is chosen and in which order, failing over."""

import asyncio
from copy import replace
from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import AllowAll, Authorizer
from proconsul.domain.acl.types import REDACTED
from proconsul.domain.catalog import coordinate as co
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError, QueryNotFoundError
from proconsul.domain.kv.session import Session, SessionRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.queries import types as q
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Method
from proconsul.server.queries.endpoints import PreparedQueryEndpoints, prepared_queries
from proconsul.server.reads import RequestError
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory, authorizer_for, only_ok

TEMPLATE = q.QueryTemplateOptions(type=q.NAME_PREFIX_MATCH)


class QueryServerInMemory(ServerInMemory):
    """With other datacenters, of which `remote` has instances; tokens `ok` and `all`."""

    def __init__(self) -> None:
        super().__init__()
        tokens: Any = self
        self.serve(prepared_queries(self, tokens, lambda: ["dc1", "near", "far", "broken"]))
        self.requests: list[tuple[str, Any]] = []
        self.remote: set[str] = set()

    async def call_datacenter(self, method: Method, datacenter: str, request: Any) -> Any:
        assert method == methods.PREPARED_QUERY_EXECUTE_REMOTE
        self.requests.append((datacenter, request))
        if datacenter == "broken":
            raise ProconsulError("no way there")
        rows = [c.CheckServiceNode()] if datacenter in self.remote else []
        return q.PreparedQueryExecuteResponse(nodes=rows, datacenter=datacenter)

    def known(self, token: str) -> Authorizer | None:
        return {"ok": only_ok(), "all": AllowAll()}.get(token)

    def peek(self, _token: str) -> tuple[bool, None]:
        return True, None

    async def resolve(self, _token: str) -> Authorizer:
        return only_ok()

    def create(self, authorizer: Authorizer | None = None, **fields: Any) -> str:
        fields.setdefault("service", q.ServiceQuery(service="ok-web"))
        request = q.PreparedQueryRequest(op=q.CREATE, query=q.PreparedQuery(**fields))
        return str(self.handle(methods.PREPARED_QUERY_APPLY, request, authorizer))

    def execute(
        self, name: str, authorizer: Authorizer | None = None, **fields: Any
    ) -> q.PreparedQueryExecuteResponse:
        request = q.PreparedQueryExecuteRequest(query_id_or_name=name, **fields)
        response: q.PreparedQueryExecuteResponse = self.handle(
            methods.PREPARED_QUERY_EXECUTE, request, authorizer
        )
        return response

    def instance(self, node: str, **fields: Any) -> None:
        service = c.NodeService(id="w", service="ok-web", port=80)
        check = c.HealthCheck(node=node, check_id="c", service_id="w", status="passing")
        register = c.RegisterRequest(
            datacenter="dc1", node=node, address=f"10.0.0.{node[-1]}",
            service=replace(service, **fields.pop("service", {})),
            checks=[replace(check, **fields.pop("check", {}))], **fields,
        )  # fmt: skip
        self.handle(methods.CATALOG_REGISTER, register)


def nodes(response: q.PreparedQueryExecuteResponse) -> list[str]:
    return [row.node.node for row in response.nodes or ()]


@pytest.fixture
def server() -> QueryServerInMemory:
    """Three instances, of which one is to be warned of, and a sick one."""
    server = QueryServerInMemory()
    server.instance("ok-1", service={"tags": ["A", "b"]}, node_meta={"rack": "1"})
    server.instance("ok-2", service={"tags": ["a"], "meta": {"v": "2"}})
    server.instance("ok-3", check={"status": "warning"})
    server.instance("ok-4", check={"status": "critical"})
    return server


@pytest.mark.parametrize(
    ("wanted", "found"),
    [
        ({}, "123"),
        ({"only_passing": True}, "12"),
        ({"ignore_check_ids": ["c"]}, "1234"),
        ({"tags": ["a"]}, "12"),
        ({"tags": ["A", "!B"]}, "2"),
        ({"tags": ["!a"]}, "3"),
        ({"node_meta": {"rack": "1"}}, "1"),
        ({"service_meta": {"v": "2"}}, "2"),
        ({"connect": True}, ""),
    ],
)
def test_a_query_selects_the_instances_that_match(
    server: QueryServerInMemory, wanted: dict[str, Any], found: str
) -> None:
    server.create(name="x", service=q.ServiceQuery(service="ok-web", **wanted))
    assert sorted(nodes(server.execute("x"))) == [f"ok-{number}" for number in found]
    assert nodes(server.execute("x", connect=True)) == []


def test_limits_and_shuffling(server: QueryServerInMemory) -> None:
    server.create(name="x", dns=q.QueryDNSOptions("7s"))
    firsts = {nodes(server.execute("x", limit=1))[0] for _ in range(50)}
    assert firsts == {"ok-1", "ok-2", "ok-3"}
    answer = server.execute("x", limit=2)
    assert (len(answer.nodes or ()), answer.service, answer.dns.ttl) == (2, "ok-web", "7s")
    assert (answer.datacenter, answer.failovers, answer.known_leader) == ("dc1", 0, True)


def test_the_node_of_near_comes_first_in_any_case(server: QueryServerInMemory) -> None:
    """No node has a coordinate, so only the name can put it before the shuffled others."""
    server.create(name="x", service=q.ServiceQuery(service="ok-web", near="OK-2"))
    here = o.QuerySource(datacenter="dc1", node="ok-3")
    assert {nodes(server.execute("x", agent=here))[0] for _ in range(20)} == {"ok-2"}


def test_instances_near_a_node_come_first(server: QueryServerInMemory) -> None:
    for number, place in ((1, 3.0), (2, 1.0), (3, 2.0), (4, 0.0)):
        coord = co.Coordinate([place], 0.1, 0.0, 0.001)
        row = co.NodeCoordinate(node=f"ok-{number}", coord=coord)
        server.index += 1
        data = encode_command(MessageType.COORDINATE_BATCH_UPDATE, [row])
        server.fsm.apply(server.index, data)
    server.create(name="x", service=q.ServiceQuery(service="ok-web", near="ok-4"))
    here = o.QuerySource(datacenter="dc1", node="ok-3")
    assert nodes(server.execute("x", agent=here)) == ["ok-2", "ok-3", "ok-1"]
    source = o.QuerySource(datacenter="dc1", node="ok-1")
    assert nodes(server.execute("x", source=source)) == ["ok-1", "ok-3", "ok-2"]
    elsewhere = o.QuerySource(datacenter="dc2", node="ok-1")
    orders = {tuple(nodes(server.execute("x", source=elsewhere))) for _ in range(30)}
    assert len(orders) > 1
    for near, first in (("_agent", "ok-3"), ("_ip", "ok-1")):
        server.create(name=near, service=q.ServiceQuery(service="ok-web", near=near))
        source = o.QuerySource(ip="10.0.0.1")
        assert nodes(server.execute(near, agent=here, source=source))[0] == first
    assert len(nodes(server.execute("_ip", agent=here))) == 3


def test_failing_over(server: QueryServerInMemory) -> None:
    sick = q.ServiceQuery(service="none")
    for name, failover in (
        ("no", q.QueryDatacenterOptions()),
        ("nearest", q.QueryDatacenterOptions(1)),
        ("named", q.QueryDatacenterOptions(1, ["broken", "dc1", "none", "near", "far"])),
    ):
        server.create(name=name, service=replace(sick, failover=failover))
    assert server.execute("no").failovers == 0
    response = server.execute("nearest", limit=3, connect=True, token="t", allow_stale=True)
    assert (response.failovers, response.datacenter, response.nodes) == (1, "near", [])
    (datacenter, request), *_ = server.requests
    assert (datacenter, request.datacenter, request.query.name) == ("near", "near", "nearest")
    assert (request.limit, request.connect, request.token, request.allow_stale) == (
        3, True, "t", True,
    )  # fmt: skip
    server.remote = {"far"}
    response = server.execute("named")
    assert (response.failovers, response.datacenter) == (3, "far")
    assert [name for name, _ in server.requests] == ["near", "near", "broken", "far"]


def test_execution_for_another_datacenter(server: QueryServerInMemory) -> None:
    query = q.PreparedQuery(service=q.ServiceQuery(service="ok-web"))
    request = q.PreparedQueryExecuteRemoteRequest(query=query, limit=2, require_consistent=True)
    response = server.handle(methods.PREPARED_QUERY_EXECUTE_REMOTE, request)
    assert len(response.nodes) == 2
    assert server.raft.verifications == 1
    server.instance("bad5")
    response = server.handle(
        methods.PREPARED_QUERY_EXECUTE_REMOTE, replace(request, limit=0), only_ok()
    )
    assert sorted(nodes(response)) == ["ok-1", "ok-2", "ok-3"]


def test_the_querys_own_token_decides(server: QueryServerInMemory) -> None:
    server.instance("bad5")
    for token, number in (("", 3), ("all", 4), ("ok", 3), ("unknown", 3)):
        server.create(name=f"ok{token}", token=token)
        assert len(nodes(server.execute(f"ok{token}", only_ok()))) == number


def test_permissions_to_queries(server: QueryServerInMemory) -> None:
    mine = server.create(name="ok-x", token="secret")
    other = server.create(name="other")
    with pytest.raises(PermissionDeniedError):
        server.create(only_ok(), name="bad")
    with pytest.raises(PermissionDeniedError):
        server.create(only_ok(), name="", template=TEMPLATE)
    listed = server.handle(methods.PREPARED_QUERY_LIST, o.DCSpecificRequest(), only_ok()).queries
    assert [(row.id, row.token) for row in listed] == [(mine, REDACTED)]
    assert len(server.handle(methods.PREPARED_QUERY_LIST, o.DCSpecificRequest()).queries) == 2
    get = q.PreparedQuerySpecificRequest(query_id=other)
    for method, request in (
        (methods.PREPARED_QUERY_GET, get),
        (methods.PREPARED_QUERY_EXPLAIN, q.PreparedQueryExecuteRequest(query_id_or_name="other")),
    ):
        with pytest.raises(PermissionDeniedError):
            server.handle(method, request, only_ok())
    assert server.handle(methods.PREPARED_QUERY_GET, get).queries[0].name == "other"
    for op, query in (
        (q.DELETE, q.PreparedQuery(id=other)),
        (q.UPDATE, q.PreparedQuery(id=other, name="ok-now")),
    ):
        with pytest.raises(PermissionDeniedError):
            server.handle(
                methods.PREPARED_QUERY_APPLY, q.PreparedQueryRequest(op=op, query=query), only_ok()
            )


def test_invalid_requests_are_refused(server: QueryServerInMemory) -> None:
    with pytest.raises(QueryNotFoundError, match="Query not found"):
        server.execute("nope")
    with pytest.raises(RequestError, match="Must be bound to a session"):
        server.create()
    with pytest.raises(RequestError, match=r"failed compiling template: .*not supported"):
        server.create(name="x", template=TEMPLATE, service=q.ServiceQuery(service="${1 + 1}"))
    query = q.PreparedQuery(id=server.create(name="there"))
    with pytest.raises(RequestError, match="Unknown prepared query operation: "):
        server.handle(methods.PREPARED_QUERY_APPLY, q.PreparedQueryRequest(op="what", query=query))


def test_a_query_that_changes_hands_while_a_template_is_checked_is_not_overwritten(
    server: QueryServerInMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    template = q.QueryTemplateOptions(type="name_prefix_match")
    query_id = server.create(name="ok-x", template=template)
    stored = server.store.queries.get(query_id).value
    assert stored is not None

    async def slowly(*_: Any) -> None:
        renamed = q.PreparedQueryRequest(op=q.UPDATE, query=replace(stored, name="db"))
        await server.apply(MessageType.PREPARED_QUERY, renamed)

    monkeypatch.setattr(PreparedQueryEndpoints, "_check_template", slowly)
    with pytest.raises(PermissionDeniedError):
        server.handle(
            methods.PREPARED_QUERY_APPLY,
            q.PreparedQueryRequest(op=q.UPDATE, query=stored),
            only_ok(),
        )


def test_a_query_for_an_unknown_session_does_not_reach_the_log() -> None:
    """Without a name, it needs no permissions."""
    server = QueryServerInMemory()
    before = server.index
    with pytest.raises(RequestError, match='invalid session "none"'):
        server.create(only_ok(), session="none")
    assert server.index == before


LARGE = q.ServiceQuery(service="web", tags=["x" * 60_000])


def new_session(server: QueryServerInMemory) -> str:
    session = Session(node="ok-1", node_checks=[])
    return str(server.handle(methods.SESSION_APPLY, SessionRequest(op="create", session=session)))


def test_queries_that_need_no_permissions_are_limited_for_each_session_and_for_all(
    server: QueryServerInMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(q, "SESSION_BYTES_MAX", 150_000)
    monkeypatch.setattr(q, "UNNAMED_BYTES_MAX", 200_000)
    first = new_session(server)
    second = new_session(server)
    nobody = authorizer_for("")
    ids = [server.create(nobody, session=first, service=LARGE) for _ in range(2)]
    with pytest.raises(RequestError, match="without a name of this session"):
        server.create(nobody, session=first, service=LARGE)
    server.create(nobody, session=second, service=LARGE)
    with pytest.raises(RequestError, match="without a name of all sessions"):
        server.create(nobody, session=second, service=LARGE)
    stored = q.PreparedQuery(id=ids[0], session=first, service=LARGE)
    for op in (q.UPDATE, q.DELETE):
        server.handle(
            methods.PREPARED_QUERY_APPLY, q.PreparedQueryRequest(op=op, query=stored), nobody
        )
    server.create(nobody, session=first, service=LARGE)
    server.create(
        authorizer_for('query_prefix "" { policy = "write" }'), session=first, service=LARGE
    )


async def test_queries_that_arrive_together_cannot_pass_the_limit(
    server: QueryServerInMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(q, "SESSION_BYTES_MAX", 150_000)
    query = q.PreparedQuery(session=new_session(server), service=LARGE)
    request = q.PreparedQueryRequest(op=q.CREATE, query=query)
    apply = server.apply
    handler: Any = server.table[methods.PREPARED_QUERY_APPLY].handler

    async def slowly(type_: MessageType, command: Any) -> Any:
        await asyncio.sleep(0)
        return await apply(type_, command)

    monkeypatch.setattr(server, "apply", slowly)
    calls = [handler(request, Call(authorizer_for(""), None)) for _ in range(10)]
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert sum(isinstance(result, str) for result in results) == 2


def test_a_query_for_a_peer_fails_over_to_the_own_catalog_of_a_datacenter() -> None:
    server = QueryServerInMemory()
    failover = q.QueryDatacenterOptions(datacenters=["far"])
    server.create(name="q", service=q.ServiceQuery("ok-web", failover, peer="east"))
    server.execute("q", token="all")
    assert [(name, bool(sent.query.service.peer)) for name, sent in server.requests] == [
        ("far", False)
    ]


@pytest.mark.parametrize(
    "labels", [{}, {"tags": ["!a"]}, {"node_meta": {"a": "b"}}, {"service_meta": {"a": "b"}}]
)
def test_a_result_says_if_its_query_names_no_tag_or_metadata(labels: dict[str, Any]) -> None:
    server = QueryServerInMemory()
    server.create(name="ok-q", service=q.ServiceQuery("ok-web", only_passing=True, **labels))
    assert bool(server.execute("ok-q").ignores_labels) == (not labels)
