"""Every verb on keys, alone and in transactions, against a model of the permissions."""

from itertools import product
from typing import Any
from unittest import mock

import pytest

from proconsul.acl.filtering import AclFilter
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.kv.txn import TxnKVOp, TxnOp
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.log.messages import MessageType
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Call
from proconsul.server.kv.hidden_keys import HiddenKeys
from proconsul.state.watch import Watch
from proconsul.util.errors import ProconsulError
from tests.support.acl_model import LEVELS, AclModel
from tests.support.endpoint_support import ServerInMemory

KEYS = ("a", "a/", "a/b", "a/b/c", "ab", "b")
MODELS = [
    AclModel("key", [*outer, (is_prefix, name, level)], default_allow=default_allow)
    for outer, default_allow in (([], False), ([], True), ([(True, "", "write")], False))
    for is_prefix, name, level in product((False, True), ("a", "a/b"), LEVELS)
]
WRITES = ("set", "cas", "delete", "delete-cas", "lock", "unlock")


async def _fill(server: ServerInMemory) -> ServerInMemory:
    for key in set(KEYS) - _stored(server):
        await server.apply(MessageType.KVS, KVSRequest(op="set", dir_ent=DirEntry.of(key)))
    return server


def _stored(server: ServerInMemory) -> set[str]:
    return {key for key in KEYS if server.store.kv.get(key).value}


async def _call(server: ServerInMemory, model: AclModel, name: str, **fields: Any) -> Any:
    method = METHODS[name]
    return await server.table[method].handler(
        method.request(**fields), Call(model.authorizer, None)
    )


def _ops(verb: str, key: str) -> list[TxnOp]:
    return [TxnOp(kv=TxnKVOp(verb, DirEntry.of(key)))]


async def _is_allowed(
    server: ServerInMemory, model: AclModel, name: str, verb: str, key: str
) -> bool:
    """Returns False if ACLs deny the operation. It may still fail for other reasons."""
    index = server.index
    entry = DirEntry.of(key)
    fields = {"op": verb, "dir_ent": entry} if name == "KVS.Apply" else {"ops": _ops(verb, key)}
    try:
        outcome = await _call(server, model, name, **fields)
    except ProconsulError as error:
        outcome = error
    is_allowed = "Permission denied" not in str(outcome)
    assert is_allowed or server.index == index, "a denied operation has reached the log"
    return is_allowed


@pytest.mark.parametrize("name", ["KVS.Apply", "Txn.Apply"])
async def test_a_tree_is_deleted_only_if_every_possible_key_in_it_is_writable(name: str) -> None:
    server = ServerInMemory()
    for model, tree in product(MODELS, ("", *KEYS)):
        expected = all(model.allows("write", key) for key in model.names_below(tree))
        await _fill(server)
        assert await _is_allowed(server, model, name, "delete-tree", tree) == expected, (
            model,
            tree,
        )
        assert _stored(server) == {key for key in KEYS if not (expected and key.startswith(tree))}


@pytest.mark.parametrize(
    ("name", "verb", "level"),
    [
        *product(("KVS.Apply", "Txn.Apply"), WRITES, ["write"]),
        *product(("Txn.Read", "Txn.Apply"), ("check-index", "check-session"), ["read"]),
        *product(("Txn.Read", "Txn.Apply"), ["check-not-exists"], ["write"]),  # as in Consul
    ],
)
async def test_a_verb_needs_its_permission_on_the_key(name: str, verb: str, level: str) -> None:
    server = await _fill(ServerInMemory())
    for model, key in product(MODELS, ("a", "a/b/c")):
        expected = model.allows(level, key)
        assert await _is_allowed(server, model, name, verb, key) == expected, (model, key)


@pytest.mark.parametrize("name", ["Txn.Read", "Txn.Apply"])
@pytest.mark.parametrize("verb", ["get", "get-or-empty", "get-tree"])
async def test_a_transaction_returns_exactly_the_readable_keys(name: str, verb: str) -> None:
    server = await _fill(ServerInMemory())
    for model, start in product(MODELS, ("a", "a/b")):
        requests = [key for key in KEYS if key.startswith(start)] if verb == "get-tree" else [start]
        response = await _call(server, model, name, ops=_ops(verb, start))
        found = [result.kv.key for result in response.results]
        assert found == [key for key in requests if model.allows("read", key)], (model, start)


async def test_reads_return_exactly_the_readable_keys() -> None:
    server = await _fill(ServerInMemory())
    for model, start in product(MODELS, KEYS):
        expected = [key for key in KEYS if key.startswith(start) and model.allows("read", key)]
        entries = (await _call(server, model, "KVS.List", key=start)).entries or []
        keys = (await _call(server, model, "KVS.ListKeys", prefix=start)).keys or []
        assert [entry.key for entry in entries] == keys == expected, (model, start)
        if start not in expected:
            with pytest.raises(PermissionDeniedError):
                await _call(server, model, "KVS.Get", key=start)


async def test_one_denied_operation_stops_the_whole_transaction() -> None:
    server = await _fill(ServerInMemory())
    model = AclModel("key", [(False, "a/b", "deny")], default_allow=True)
    ops = _ops("delete", "a") + _ops("delete-tree", "a") + _ops("delete", "b")
    response = await _call(server, model, "Txn.Apply", ops=ops)
    assert [error.op_index for error in response.errors] == [1]
    assert _stored(server) == set(KEYS)


async def test_a_visible_key_beside_a_folder_does_not_mask_a_hidden_one_inside() -> None:
    server = await _fill(ServerInMemory())
    for hidden, is_reported in (("a/b", True), ("a", True), ("ab", False)):
        model = AclModel("key", [(False, hidden, "deny")], default_allow=True)
        response = await _call(server, model, "KVS.List", key="a", token="t")
        assert bool(response.is_filtered) == is_reported, hidden


async def test_a_lock_with_a_malformed_session_does_not_reach_the_log() -> None:
    server = ServerInMemory()
    entry = DirEntry.of("a", session="short")
    index = server.index
    model = AclModel("key", [], default_allow=True)
    with pytest.raises(ProconsulError, match="UUID must be 36 characters"):
        await _call(server, model, "KVS.Apply", op="lock", dir_ent=entry)
    assert server.index == index


async def test_the_key_of_a_folder_itself_is_not_reported_as_hidden() -> None:
    server = await _fill(ServerInMemory())
    model = AclModel("key", [(False, "b", "deny")], default_allow=True)
    assert not (await _call(server, model, "KVS.List", key="a/", token="t")).is_filtered


@pytest.mark.parametrize("hidden", ["a/b", "b"])
async def test_a_cached_listing_lasts_until_its_last_hidden_key_is_deleted(hidden: str) -> None:
    server = await _fill(ServerInMemory())
    model = AclModel("key", [(False, hidden, "deny")], default_allow=True)
    keys = HiddenKeys(server.store, "a/", AclFilter(model.authorizer, "t"))
    for key in ("a/", "a/b", "a/b/c"):
        keys.shows(key)
    watch = mock.Mock(Watch)
    keys.watched(watch)
    (is_current,) = watch.cached_while.call_args.args
    assert is_current()
    await server.apply(MessageType.KVS, KVSRequest(op="delete", dir_ent=DirEntry.of(hidden)))
    assert is_current() == (hidden == "b")
