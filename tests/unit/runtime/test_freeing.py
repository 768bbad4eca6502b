"""Long lists are freed in slices, and never while somebody has them."""

from __future__ import annotations

import asyncio

import pytest

from proconsul.runtime import freeing
from proconsul.runtime.freeing import LOOK_S
from proconsul.runtime.scheduler import Scheduler
from proconsul.testing import virtual_time


class _Row:
    def __init__(self, freed: list[int]) -> None:
        self._freed = freed

    def __del__(self) -> None:
        self._freed[-1] += 1


def test_a_list_is_emptied_in_slices_after_its_last_holder_has_dropped_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(freeing, "LONG_ROWS", 100)

    async def scenario() -> None:
        freed_by_turn, long_lists = [0], Scheduler(slice_s=0.0).freeing
        rows = [_Row(freed_by_turn) for _ in range(1000)]
        long_lists.add(rows)
        long_lists.add(rows)
        await asyncio.sleep(3.25 * LOOK_S)
        assert len(rows) == 1000
        del rows
        await asyncio.sleep(0.75 * LOOK_S)
        while sum(freed_by_turn) < 1000:
            freed_by_turn.append(0)
            await asyncio.sleep(0)
        assert max(freed_by_turn) < 500

    virtual_time.run(scenario())
