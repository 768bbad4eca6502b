"""After a long command, the copies that readers used meanwhile are freed in steps."""

from __future__ import annotations

from proconsul.state.tables import Tables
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
