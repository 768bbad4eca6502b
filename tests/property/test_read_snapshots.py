"""A view of a table is what the table was, whatever happens to it while it is read."""

from collections.abc import Callable
from copy import replace
from itertools import islice
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.catalog.types import (
    DeregisterRequest,
    HealthCheck,
    NodeService,
    RegisterRequest,
)
from proconsul.domain.kv.types import DirEntry, KVSRequest, TombstoneRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.state import kv, snapshot
from proconsul.state.catalog import results as catalog_results
from proconsul.state.fsm import Fsm
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util import steps
from proconsul.util.steps import Steps, run_to_completion

_NODE = st.sampled_from(["n1", "N2", "n3"])
_ID = st.sampled_from(["", "a", "B"])
_COMMANDS = st.one_of(
    st.builds(
        lambda node, id_, port: encode_command(
            MessageType.REGISTER,
            RegisterRequest(
                node=node,
                address="10.0.0.1",
                service=NodeService(id=id_, service=id_, port=port) if id_ else None,
                check=HealthCheck(node=node, check_id=id_, name=str(port)) if port % 2 else None,
            ),
        ),
        _NODE, _ID, st.integers(1, 4),
    ),
    st.builds(
        lambda node, service, check: encode_command(
            MessageType.DEREGISTER,
            DeregisterRequest(node=node, service_id=service, check_id=check),
        ),
        _NODE, _ID, _ID,
    ),
    st.builds(
        lambda op, key, value: encode_command(
            MessageType.KVS, KVSRequest(op=op, dir_ent=DirEntry.of(key, value))
        ),
        st.sampled_from(["set", "delete", "delete-tree"]),
        st.sampled_from(["k1", "k2", "k3"]),
        st.sampled_from([b"1", b"2"]),
    ),
    st.builds(
        lambda index: encode_command(
            MessageType.TOMBSTONE, TombstoneRequest(op="reap", reap_index=index)
        ),
        st.sampled_from([10, 200]),
    ),
    st.sampled_from(["n1", "n2"]).map(
        lambda node: encode_command(MessageType.DEREGISTER, DeregisterRequest(node=node))
    ),
)  # fmt: skip


@pytest.mark.ci
@settings(max_examples=400, deadline=None)
@given(
    st.lists(_COMMANDS, max_size=12),
    st.lists(st.tuples(_COMMANDS, st.integers(0, 2)), max_size=8),
)
def test_a_snapshot_shows_one_point_in_time(
    before: list[bytes], meanwhile: list[tuple[bytes, int]]
) -> None:
    size, snapshot._CHUNK_BYTES = snapshot._CHUNK_BYTES, 1  # one record per chunk
    try:
        fsm = Fsm()
        for index, command in enumerate(before, start=2):
            fsm.apply(index, command)
        expected = b"".join(fsm.snapshot())
        chunks = fsm.snapshot()
        found = b""
        for index, (command, drawn) in enumerate(meanwhile, start=100):
            fsm.apply(index, command)
            found += b"".join(islice(chunks, drawn))
        assert found + b"".join(chunks) == expected
        copy = Fsm()
        copy.restore([expected])
        assert b"".join(copy.snapshot()) == expected
    finally:
        snapshot._CHUNK_BYTES = size


_QUERIES: dict[str, Callable[[Store], Steps[QueryResult[Any]]]] = {
    "entries": lambda store: store.kv.entries("k"),
    "keys": lambda store: store.kv.keys("", "1"),
    "services": lambda store: store.catalog.services(),
    "service nodes": lambda store: store.catalog.service_nodes("a"),
    "instances": lambda store: store.catalog.check_service_nodes("a"),
    "all instances": lambda store: store.catalog.service_dump(),
}


def _one_step(query: Steps[QueryResult[Any]]) -> QueryResult[Any] | None:
    try:
        next(query)
    except StopIteration as done:
        response: QueryResult[Any] = done.value
        return response
    return None


@settings(max_examples=100, deadline=None)
@given(
    st.lists(_COMMANDS, max_size=12),
    st.lists(st.tuples(_COMMANDS, st.lists(st.sampled_from(sorted(_QUERIES)))), max_size=8),
)
def test_a_query_in_steps_gives_what_it_would_have_given_synchronously(
    before: list[bytes], meanwhile: list[tuple[bytes, list[str]]]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        for module in (steps, kv, catalog_results):
            patch.setattr(module, "ROWS_PER_STEP", 1)
        fsm = Fsm()
        for index, command in enumerate(before, start=2):
            fsm.apply(index, command)
        running: list[tuple[Steps[QueryResult[Any]], QueryResult[Any]]] = []
        for index, (command, begun) in enumerate(
            [(before[0], sorted(_QUERIES)), *meanwhile] if before else meanwhile, start=100
        ):
            for name in begun:
                expected = run_to_completion(_QUERIES[name](fsm.store))
                query = _QUERIES[name](fsm.store)
                if _one_step(query) is None:
                    running.append((query, expected))
            fsm.apply(index, command)
            for query, expected in list(running):
                response = _one_step(query)
                if response is not None:
                    assert response[:2] == expected[:2]
                    running.remove((query, expected))
        for query, expected in running:
            assert run_to_completion(query)[:2] == expected[:2]


_SERVICE = NodeService(id="a", service="a", port=80)
_CHECK = HealthCheck(node="n1", check_id="b", name="b")
_BEFORE = [
    (MessageType.REGISTER, RegisterRequest(node="n3", address="10.0.0.1")),
    (MessageType.REGISTER, RegisterRequest(node="n1", address="10.0.0.1")),
    (MessageType.REGISTER, RegisterRequest(node="n2", address="10.0.0.1", service=_SERVICE)),
    (MessageType.REGISTER, RegisterRequest(node="n1", address="10.0.0.1", check=_CHECK)),
    (MessageType.KVS, KVSRequest(op="set", dir_ent=DirEntry.of("k1", b"1"))),
    (MessageType.KVS, KVSRequest(op="set", dir_ent=DirEntry.of("k2", b"1"))),
    (MessageType.KVS, KVSRequest(op="delete", dir_ent=DirEntry.of("k2"))),
]
_MEANWHILE = [
    (MessageType.REGISTER, RegisterRequest(node="n0", address="10.0.0.1")),
    (MessageType.REGISTER, RegisterRequest(node="n1", address="10.0.0.2")),
    (MessageType.REGISTER, RegisterRequest(node="n1", address="10.0.0.1", service=_SERVICE)),
    (
        MessageType.REGISTER,
        RegisterRequest(node="n1", address="10.0.0.1", check=replace(_CHECK, output="x")),
    ),
    (MessageType.DEREGISTER, DeregisterRequest(node="n1")),
    (MessageType.DEREGISTER, DeregisterRequest(node="n3")),
    (MessageType.DEREGISTER, DeregisterRequest(node="n2", service_id="a")),
    (MessageType.DEREGISTER, DeregisterRequest(node="n1", check_id="b")),
    (MessageType.KVS, KVSRequest(op="set", dir_ent=DirEntry.of("k0", b"1"))),
    (MessageType.KVS, KVSRequest(op="set", dir_ent=DirEntry.of("k1", b"2"))),
    (MessageType.KVS, KVSRequest(op="delete", dir_ent=DirEntry.of("k1"))),
    (MessageType.KVS, KVSRequest(op="delete-tree", dir_ent=DirEntry.of("k2"))),
    (MessageType.TOMBSTONE, TombstoneRequest(op="reap", reap_index=10)),
]


@pytest.mark.parametrize(("type_", "request_"), _MEANWHILE)
def test_no_command_shows_in_an_older_snapshot(type_: MessageType, request_: object) -> None:
    fsm = Fsm()
    for index, (before, request) in enumerate(_BEFORE, start=2):
        fsm.apply(index, encode_command(before, request))
    expected = b"".join(fsm.snapshot())
    chunks = fsm.snapshot()
    fsm.apply(20, encode_command(type_, request_))
    assert b"".join(chunks) == expected


def test_a_snapshot_that_has_begun_a_node_does_not_show_its_later_rows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def registration(name: str) -> bytes:
        service = NodeService(id=name, service=name)
        check = HealthCheck(node="n", check_id=name)
        request = RegisterRequest(node="n", address="10.0.0.1", service=service, check=check)
        return encode_command(MessageType.REGISTER, request)

    monkeypatch.setattr(snapshot, "_CHUNK_BYTES", 1)
    fsm = Fsm()
    fsm.apply(2, registration("early"))
    expected = b"".join(fsm.snapshot())
    chunks = fsm.snapshot()
    first = next(chunks)
    fsm.apply(3, registration("late"))
    assert first + b"".join(chunks) == expected
