"""The hundreds of queries of one proxy do not run in one turn of the loop."""

from __future__ import annotations

import asyncio
import itertools
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.agent.proxies import queries
from proconsul.agent.proxies.upstreams import Upstreams
from proconsul.domain.catalog import Upstream
from proconsul.runtime.scope import TaskScope


def test_an_upstream_takes_a_step_even_before_its_chain_is_known() -> None:
    upstreams = Upstreams(Mock(get=lambda *_: None), "dc1", "domain")
    assert list(upstreams.collect(Upstream(destination_name="db")))


def test_queries_that_are_started_together_begin_in_several_turns(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(queries, "TaskPace", lambda: TaskPace(itertools.count(0, 0.001).__next__))
    begun: list[int] = []

    async def question(_query: queries.Query, number: int) -> Any:
        begun.append(number)
        await asyncio.Event().wait()

    async def run() -> None:
        async with TaskScope("test") as scope:
            running = queries.Queries("dc1", Mock(), Mock(), scope)
            for number in range(50):
                running.listen(queries.Key(question, (number,), ""), asyncio.Event())
            while (before := len(begun)) < 50:
                await asyncio.sleep(0)
                assert len(begun) - before <= 4

    asyncio.run(run())
