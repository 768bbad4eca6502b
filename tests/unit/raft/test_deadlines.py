"""Many futures, each with its own deadline, and one timer."""

import asyncio
from typing import Any

import pytest

from proconsul.raft.errors import ApplyTimeout
from proconsul.raft.requests import Deadlines


@pytest.mark.asyncio_loop  # uvloop rounds its clock and its timers to milliseconds
async def test_each_future_ends_at_its_own_time_whatever_the_order() -> None:
    loop = asyncio.get_running_loop()
    deadlines = Deadlines()
    began = loop.time()
    ended: dict[str, float] = {}
    futures: dict[str, asyncio.Future[Any]] = {}
    for name, after_s in (("late", 0.2), ("soon", 0.05), ("never", 60.0), ("middle", 0.1)):
        future = futures[name] = loop.create_future()
        deadlines.add(future, began + after_s, name)
        future.add_done_callback(lambda _, name=name: ended.setdefault(name, loop.time()))
    completed = loop.create_future()
    deadlines.add(completed, began + 0.07, "answered")
    completed.set_result("in time")
    for name in ("soon", "middle", "late"):
        with pytest.raises(ApplyTimeout, match=name):
            await futures[name]
    assert list(ended) == ["soon", "middle", "late"]
    assert ended["soon"] - began >= 0.05
    assert ended["late"] - began >= 0.2
    assert completed.result() == "in time"
    assert not futures["never"].done()


async def test_a_completed_future_is_forgotten_long_before_its_deadline() -> None:
    loop = asyncio.get_running_loop()
    deadlines = Deadlines()
    for _ in range(1000):
        future = loop.create_future()
        deadlines.add(future, loop.time() + 30, "apply")
        future.set_result(None)
    assert len(deadlines) == 1
