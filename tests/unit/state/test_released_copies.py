"""After a long command, the copies that readers used meanwhile are freed in steps. So is a replaced state."""

from __future__ import annotations

from proconsul.state.tables import Tables, released
from proconsul.state.transaction import Unchanged

_ROWS = 5120


def _with_copied_index() -> tuple[Tables, Unchanged]:
    written = Tables()
    written.index.update((str(number), number) for number in range(_ROWS))
    written.node_ids["id"] = "node"
    unchanged = Unchanged(written)
    unchanged.keep(written.index)
    return written, unchanged


def test_a_copy_is_emptied_in_steps_and_the_written_tables_stay() -> None:
    written, unchanged = _with_copied_index()
    assert len(list(unchanged.release())) >= len(Tables.__slots__) + _ROWS // 512
    assert (len(written.index), written.node_ids) == (_ROWS, {"id": "node"})


def test_a_copy_that_a_query_still_uses_is_not_emptied() -> None:
    _, unchanged = _with_copied_index()
    seen = unchanged.tables
    list(unchanged.release())
    assert len(seen.index) == _ROWS


def test_a_copy_that_a_query_iterates_over_is_not_emptied() -> None:
    _, unchanged = _with_copied_index()
    rows = iter(unchanged.tables.index.values())
    list(unchanged.release())
    assert len(list(rows)) == _ROWS


def test_one_large_group_is_emptied_in_steps() -> None:
    table = {"web": dict.fromkeys(range(_ROWS))}
    assert len(list(released(table))) >= _ROWS // 512
    assert not table


def test_the_rows_of_small_groups_count_for_a_step() -> None:
    table = {number: dict.fromkeys(range(256)) for number in range(100)}
    assert len(list(released(table))) == 50


def test_a_group_that_another_table_shares_is_not_emptied() -> None:
    written = {"web": dict.fromkeys(range(_ROWS))}
    list(released(written.copy()))
    assert len(written["web"]) == _ROWS
