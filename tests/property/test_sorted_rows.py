"""`SortedRows` behaves like a sorted `dict`, and a part of it never changes."""

from collections.abc import Callable
from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.state import sorted_rows
from proconsul.state.sorted_rows import SortedRows

_KEYS = st.text("ab\udcff\U0010ffff", max_size=4)
_ROWS = st.dictionaries(_KEYS, st.integers(1, 99), max_size=30)
_CHUNKS = st.sampled_from([1, 2, 5, 512])
_CHANGES = st.lists(
    st.tuples(st.sampled_from(["put", "put", "pop", "cut", "part"]), _KEYS, st.integers(1, 99)),
    max_size=40,
)


def _below(model: dict[str, int], prefix: str) -> dict[str, int]:
    return {key: row for key, row in model.items() if key.startswith(prefix)}


def _assert_equal(table: SortedRows[int], model: dict[str, int], prefix: str) -> None:
    below = _below(model, prefix)
    assert list(table.items()) == sorted(model.items())
    assert (len(table), bool(table)) == (len(model), bool(model))
    assert [table.get(key) for key in (prefix, *model)] == [model.get(prefix), *model.values()]
    assert (table.count(prefix), table.has_prefix(prefix)) == (len(below), bool(below))
    assert table.newest(prefix) == max(below.values(), default=0)
    assert table.newest("") == max(model.values(), default=0)


@pytest.mark.ci
@settings(max_examples=500, deadline=None)
@given(_ROWS, _CHANGES, _CHUNKS)
def test_changes_and_their_undoing_match_a_dict_and_leave_parts_alone(
    start: dict[str, int], changes: list[tuple[str, str, int]], chunk: int
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_rows, "CHUNK_ROWS_MAX", chunk)
        table = SortedRows[int](index_of=int)
        model = dict(start)
        table.extend(dict(sorted(start.items())))
        parts: list[tuple[SortedRows[int], dict[str, int]]] = []
        undo: list[Callable[[], object]] = []
        for change, key, row in changes:
            if change == "put":
                before = table.put(key, row)
                assert before == model.get(key)
                model[key] = row
                undo.append(partial(table.put, key, before) if before else partial(table.pop, key))
            elif change == "pop" and key in model:
                undo.append(partial(table.put, key, model[key]))
                assert table.pop(key) == model.pop(key)
            elif change == "cut" and _below(model, key):
                parts.append(
                    (table.cut(key), {name: model.pop(name) for name in _below(model, key)})
                )
                undo.append(partial(table.paste, parts[-1][0]))
            else:
                parts.append((table.part(key), _below(model, key)))
            _assert_equal(table, model, key)
        for step in reversed(undo):
            step()
        _assert_equal(table, start, "a")
        for part, expected in parts:
            _assert_equal(part, expected, "b")


@pytest.mark.ci
@settings(max_examples=200, deadline=None)
@given(st.lists(_ROWS, max_size=4), _CHUNKS)
def test_many_rows_are_taken_in_any_order(batches: list[dict[str, int]], chunk: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_rows, "CHUNK_ROWS_MAX", chunk)
        table = SortedRows[int](index_of=int)
        model: dict[str, int] = {}
        for batch in batches:
            table.extend(dict(batch))
            model |= batch
        _assert_equal(table, model, "a")


@given(st.sets(st.text("ab/", min_size=1, max_size=4)), st.text("ab/", max_size=6))
def test_ancestors_are_the_prefixes_of_a_key(keys: set[str], wanted: str) -> None:
    table = SortedRows[str]()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("proconsul.state.sorted_rows.CHUNK_ROWS_MAX", 2)
        for key in sorted(keys):
            table.put(key, key)
    assert set(table.ancestors(wanted)) == set(filter(wanted.startswith, keys))
