"""The verb `get-or-empty` of transactions."""

from proconsul.domain.kv.txn import TxnKVOp, TxnOp, TxnReadRequest, TxnRequest
from proconsul.domain.kv.types import DirEntry
from proconsul.rpc import methods
from tests.support.endpoint_support import ServerInMemory, authorizer_for


def op(verb: str, key: str) -> TxnOp:
    return TxnOp(kv=TxnKVOp(verb, DirEntry.of(key, b"v")))


def test_get_or_empty_returns_exactly_its_key_as_it_was_at_that_point() -> None:
    read = op("get-or-empty", "a")
    ops = [op("set", "ab"), read, op("get-tree", "a"), op("set", "a"), read]
    results = ServerInMemory().handle(methods.TXN_APPLY, TxnRequest(ops=ops)).results
    found = [(row.kv.key, row.kv.value) for row in results]
    assert found == [("ab", b""), ("a", b""), ("ab", b"v"), ("a", b""), ("a", b"v")]


def test_get_or_empty_needs_only_the_permission_to_read() -> None:
    request = TxnReadRequest(ops=[op("get-or-empty", "secret"), op("get-or-empty", "a")])
    out = ServerInMemory().handle(
        methods.TXN_READ, request, authorizer_for('key "a" { policy = "read" }')
    )
    assert [row.kv for row in out.results] == [DirEntry(key="a")]
