"""Model-based checks of the KV store and its watches, and fuzzing of what peers may send."""

from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.state.errors import FsmError
from proconsul.state.fsm import Fsm
from proconsul.util.steps import run_to_completion
from proconsul.wire.msgpack import pack

_SETTINGS = settings(max_examples=150, deadline=None)

_keys = st.text(alphabet="ab/", min_size=0, max_size=4)
_ops = st.tuples(
    st.sampled_from(["set", "delete", "delete-tree", "cas", "delete-cas"]),
    _keys.filter(bool),
    st.sampled_from([b"", b"1", b"2"]),
    st.integers(0, 12),
)


def _model(rows: dict[str, tuple[bytes, int]], op: tuple[str, str, bytes, int], at: int) -> None:
    kind, key, value, expected = op
    if kind == "cas" and expected != (rows[key][1] if key in rows else 0):
        return
    if kind == "delete-cas" and (key not in rows or rows[key][1] != expected):
        return
    if kind in {"set", "cas"}:
        if key not in rows or rows[key][0] != value:
            rows[key] = (value, at)
    elif kind in {"delete", "delete-cas"}:
        rows.pop(key, None)
    else:
        for row in [row for row in rows if row.startswith(key)]:
            del rows[row]


def _recorder(woken: set[tuple[str, str]], name: tuple[str, str]) -> Callable[[], None]:
    return lambda: woken.add(name)


@_SETTINGS
@given(st.lists(_ops, max_size=25), st.lists(_keys, min_size=1, max_size=5))
def test_kv_against_a_model(ops: list[tuple[str, str, bytes, int]], watched: list[str]) -> None:
    fsm = Fsm()
    rows: dict[str, tuple[bytes, int]] = {}
    for at, op in enumerate(ops, start=2):
        kind, key, value, expected = op
        before = dict(rows)
        indexes = {
            watched_key: run_to_completion(fsm.store.kv.entries(watched_key)).index
            for watched_key in watched
        }
        woken: set[tuple[str, str]] = set()
        for watched_key in watched:
            fsm.store.kv.get(watched_key).watch.add(_recorder(woken, ("key", watched_key)))
            run_to_completion(fsm.store.kv.entries(watched_key)).watch.add(
                _recorder(woken, ("prefix", watched_key))
            )
        request = KVSRequest(op=kind, dir_ent=DirEntry.of(key, value, modify_index=expected))
        fsm.apply(at, encode_command(MessageType.KVS, request))
        _model(rows, op, at)
        entries = run_to_completion(fsm.store.kv.entries("")).value
        assert {row.key: (row.value, row.modify_index) for row in entries} == rows
        assert [row.key for row in entries] == sorted(rows)
        changed = {row for row in {*before, *rows} if before.get(row) != rows.get(row)}
        assert woken == {
            (how, watched_key)
            for watched_key in watched
            for how in ("key", "prefix")
            if (
                watched_key in changed
                if how == "key"
                else any(c.startswith(watched_key) for c in changed)
            )
        }
        for watched_key in watched:  # never backwards, and onwards whenever something changed
            now = run_to_completion(fsm.store.kv.entries(watched_key)).index
            assert now >= 1
            if ("prefix", watched_key) in woken:
                assert now > indexes[watched_key] or now == at
            if watched_key and watched_key in rows and watched_key in changed:
                assert fsm.store.kv.get(watched_key).index == at
    copy = Fsm()
    copy.restore(fsm.snapshot())
    assert b"".join(copy.snapshot()) == b"".join(fsm.snapshot())


@_SETTINGS
@given(st.integers(0, 255), st.binary(max_size=200))
def test_any_log_entry_is_applied_or_refused(type_: int, body: bytes) -> None:
    fsm = Fsm()
    before = b"".join(fsm.snapshot())
    try:
        fsm.apply(5, bytes((type_,)) + body)
    except FsmError:
        assert b"".join(fsm.snapshot()) == before


@_SETTINGS
@given(st.integers(0, 31), st.recursive(
    st.none() | st.integers(-5, 1 << 64 - 1) | st.binary(max_size=8) | st.floats() | st.booleans(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(
        st.sampled_from(
            ["Op", "Key", "DirEnt", "State", "Service", "Check", "Node", "ID", "Ops", "KV", "Roots",
             "Tokens", "Entry", "Kind", "Name", "Value", "Coord", "Config"]
        ), inner, max_size=5),
    max_leaves=15,
))  # fmt: skip
def test_any_shape_is_applied_or_refused(type_: int, body: object) -> None:
    try:
        data = pack(body)
    except OverflowError, ValueError:
        return
    fsm = Fsm()
    try:
        fsm.apply(5, bytes((type_,)) + data)
    except FsmError:
        return
    copy = Fsm()
    copy.restore(fsm.snapshot())


@_SETTINGS
@given(st.binary(max_size=300))
def test_any_snapshot_is_restored_or_refused(data: bytes) -> None:
    fsm = Fsm()
    try:
        fsm.restore([b"\x81\xa9LastIndex\x05" + data])
    except FsmError:
        return


@pytest.mark.parametrize("extensions", [b"\x08", b"\x0d\x00", b"\x12\xff", b"\x08" + b"\xff" * 12])
def test_malformed_chunk_information(extensions: bytes) -> None:
    with pytest.raises(FsmError):
        Fsm().apply(5, b"x", extensions, 1)
