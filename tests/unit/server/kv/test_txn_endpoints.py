"""`Txn.*` on a state in memory."""

from typing import Any

import msgspec
import pytest
from msgspec import Raw

from proconsul.domain.acl.authorizer import AllowAll, Authorizer
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.kv import session as s
from proconsul.domain.kv import txn
from proconsul.domain.kv import types as kv
from proconsul.domain.log.commands import check_command
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.server.reads import RequestError
from proconsul.util.errors import WireError
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import ServerInMemory, only_ok
from tests.support.trees import in_words_of_1_8


def apply(server: ServerInMemory, *parts: txn.TxnOp, authorizer: Authorizer | None = None) -> Any:
    table = server.table
    handler = table[methods.TXN_APPLY].handler
    request = txn.TxnRequest(datacenter="dc1", ops=list(parts))
    return run_blocking(handler(request, Call(authorizer or AllowAll(), None)))  # type: ignore[arg-type]


def node_op(name: str, verb: str = "set", **fields: Any) -> txn.TxnOp:
    return txn.TxnOp(node=txn.TxnNodeOp(verb, c.Node(node=name, address="10.0.0.1", **fields)))


def service_op(node: str, name: str, verb: str = "set", **fields: Any) -> txn.TxnOp:
    service = c.NodeService(service=name, **fields)
    return txn.TxnOp(service=txn.TxnServiceOp(verb, node, service))


def check_op(verb: str = "set", **fields: Any) -> txn.TxnOp:
    return txn.TxnOp(check=txn.TxnCheckOp(verb, c.HealthCheck(**fields)))


@pytest.mark.parametrize(
    "unknown",
    [
        txn.TxnOp(),
        txn.TxnOp(kv=txn.TxnKVOp("put", kv.DirEntry(key="a"))),
        node_op("n", "put"),
        service_op("n", "web", "put"),
        check_op("put", node="n", name="ping"),
        txn.TxnOp(session=txn.TxnSessionOp("put")),
        txn.TxnOp(intention=Raw(encode({"Op": "put", "Intention": {}}))),
    ],
)
def test_an_unknown_operation_never_reaches_the_log(unknown: txn.TxnOp) -> None:
    """Consul 2.0.4 would stop at the entry, and again after each restart."""
    request = txn.TxnRequest(ops=[node_op("n"), unknown])
    with pytest.raises(WireError, match=r'no operation specified|unknown \w+ verb "put"'):
        check_command(MessageType.TXN, encode(request))


def test_a_catalog_operation_gets_the_defaults_of_a_registration() -> None:
    response = apply(
        ServerInMemory(),
        node_op("ok-n"),
        service_op("ok-n", "ok-web"),
        check_op(node="ok-n", name="ok-check", status="passing"),
        authorizer=only_ok(),
    )
    assert not response.errors
    node, service, check = response.results
    assert (node.node.node, service.service.id) == ("ok-n", "ok-web")
    assert check.check.check_id == "ok-check"


@pytest.mark.parametrize(
    ("part", "text"),
    [
        (node_op(""), "Must provide node"),
        (node_op("ok-n", id="x"), "Bad node ID: uuid string is wrong length"),
        (node_op("n"), "Permission denied"),
        (service_op("ok-n", "", id="x"), "Must provide service name with ID"),
        (service_op("ok-n", "ok-web", address="0.0.0.0"), "Invalid service address"),
        (service_op("ok-n", "web"), "Permission denied"),
        (check_op(node="n", name="c"), "Permission denied"),
        (check_op(node="ok-n", service_id="w", service_name="w"), "Permission denied"),
    ],
)
def test_why_an_operation_is_refused(part: txn.TxnOp, text: str) -> None:
    response = apply(ServerInMemory(), node_op("ok-first"), part, authorizer=only_ok())
    assert response.results is None
    assert [(error.op_index, in_words_of_1_8(error.what)) for error in response.errors] == [
        (1, text)
    ]


def test_results_are_filtered_by_what_may_be_read() -> None:
    server = ServerInMemory()
    apply(
        server,
        node_op("n"),
        service_op("n", "web"),
        check_op(node="n", check_id="c", status="passing"),
    )
    operations = (
        node_op("n", "get"),
        service_op("n", "", "get", id="web"),
        check_op("get", node="n", check_id="c"),
    )
    assert len(apply(server, *operations).results) == 3
    assert apply(server, *operations, authorizer=only_ok()).results == []


@pytest.mark.parametrize("body", [5, {"Op": "create", "Intention": {"ID": "i"}}])
def test_nobody_changes_intentions_by_a_transaction(body: Any) -> None:
    part = txn.TxnOp(intention=Raw(msgspec.msgpack.encode(body)))
    response = apply(ServerInMemory(), part)
    assert [error.what for error in response.errors] == [
        "intentions cannot be changed in a transaction"
    ]


async def test_a_transaction_destroys_sessions_for_tokens_that_may_write_them_and_leaves_their_locks() -> (
    None
):
    server = ServerInMemory()
    node = c.RegisterRequest(
        node="n",
        address="10.0.0.1",
        check=c.HealthCheck(node="n", check_id="serfHealth", status="passing"),
    )
    await server.apply(MessageType.REGISTER, node)
    request = s.SessionRequest(op="create", session=s.Session(id="5e55", node="n"))
    await server.apply(MessageType.SESSION, request)
    lock = kv.KVSRequest(op="lock", dir_ent=kv.DirEntry(key="k", session="5e55"))
    assert await server.apply(MessageType.KVS, lock) is True
    end = txn.TxnOp(session=txn.TxnSessionOp("delete", s.Session(id="5e55")))
    refused = apply(server, end, authorizer=only_ok())
    assert [error.what for error in refused.errors] == [
        "Permission denied: token lacks permission 'session:write'"
    ]
    assert not apply(server, end).errors
    row = server.store.kv.get("k").value
    assert server.store.sessions.get("5e55").value is None
    assert row is not None
    assert row.session == "5e55"
    again = apply(server, txn.TxnOp(kv=txn.TxnKVOp("set", kv.DirEntry(key="other"))), end)
    assert [error.what for error in again.errors] == [
        "failed to delete session: failed deleting session: not found"
    ]
    assert server.store.kv.get("other").value is None


async def test_a_read_only_transaction_does_not_write() -> None:
    server = ServerInMemory()
    handler = server.table[methods.TXN_READ].handler
    parts = [
        txn.TxnOp(kv=txn.TxnKVOp("check-not-exists", kv.DirEntry(key="k"))),
        txn.TxnOp(kv=txn.TxnKVOp("set", kv.DirEntry(key="k"))),
    ]
    response = await handler(txn.TxnReadRequest(ops=parts), Call(AllowAll(), None))  # type: ignore[arg-type]
    assert [(error.op_index, error.what) for error in response.errors] == [
        (1, "cannot write in a read-only transaction")
    ]


async def test_a_value_that_is_no_bytes_never_gets_into_the_log() -> None:
    server = ServerInMemory()
    entry = kv.DirEntry(key="k", raw_value=Raw(b"\x05"))
    response = apply(server, txn.TxnOp(kv=txn.TxnKVOp("set", entry)))
    assert [error.what for error in response.errors] == ["the value must be bytes"]
    handler = server.table[methods.KVS_APPLY].handler
    request = kv.KVSRequest(op="set", dir_ent=entry)
    with pytest.raises(RequestError, match="the value must be bytes"):
        await handler(request, Call(AllowAll(), None))  # type: ignore[arg-type]


_FIRST_ID = "11111111-0000-4000-8000-000000000000"
_SECOND_ID = "22222222-0000-4000-8000-000000000000"


def key_op(verb: str, key: str = "k") -> txn.TxnOp:
    return txn.TxnOp(kv=txn.TxnKVOp(verb, kv.DirEntry(key=key)))


def server_with_two_nodes() -> ServerInMemory:
    server = ServerInMemory()
    health = check_op(node="a", check_id="serfHealth", status="passing")
    assert not apply(server, node_op("a", id=_FIRST_ID), node_op("b", id=_SECOND_ID), health).errors
    return server


@pytest.mark.parametrize(
    ("write", "reason"),
    [
        (check_op("cas", node="absent", name="c"), "Missing node"),
        (check_op("cas", node="a", name="c", service_id="absent"), "Missing service"),
        (node_op("a", "cas", id=_SECOND_ID), "is reserved"),
    ],
)
def test_a_cas_whose_index_matches_but_whose_write_fails_commits_nothing(
    write: txn.TxnOp, reason: str
) -> None:
    server = server_with_two_nodes()
    if write.node:
        index = server.store.tables.nodes["a"].modify_index
        write = node_op("a", "cas", id=_SECOND_ID, modify_index=index)
    response = apply(server, check_op("cas", node="a", name="fine"), write, key_op(kv.KV_SET))
    [error] = response.errors
    assert error.op_index == 1
    assert reason in error.what
    assert "k" not in server.store.tables.kvs


def test_a_cas_has_one_result_or_one_error_at_its_place() -> None:
    server = server_with_two_nodes()
    ops = [
        key_op(kv.KV_DELETE),
        node_op("c", "cas"),
        key_op(kv.KV_GET_OR_EMPTY),
        check_op("cas", node="c", name="x"),
        node_op("b", "delete"),
        key_op(kv.KV_SET),
    ]
    results = apply(server, *ops).results
    kinds = [next(f for f in ("kv", "node", "check") if getattr(row, f)) for row in results]
    assert kinds == ["node", "kv", "check", "kv"]
    errors = apply(server, *ops).errors
    assert [(error.op_index, "stale" in error.what) for error in errors] == [(1, True), (3, True)]
