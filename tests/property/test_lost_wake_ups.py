"""Known changes that once left a blocking query asleep, under the checks of `test_fuzz_wake_ups`."""

from __future__ import annotations

from contextlib import aclosing

import pytest

from tests.property.wake_commands import RULES, Command
from tests.property.wake_examples import CHANGES, FILLED
from tests.property.wake_queries import ALWAYS_EMPTY, BLOCKING
from tests.property.wake_watchers import WRITE_S, WatchedServer

pytestmark = pytest.mark.virtual_time


async def _changed_methods(
    rules: str | None, before: list[Command], writes: list[Command]
) -> set[str]:
    async with aclosing(WatchedServer(rules)) as server:
        for command in before:
            server.commit(command)
        await server.check(WRITE_S)
        for command in writes:
            await server.write(command)
        return server.changed


@pytest.mark.parametrize("change", CHANGES)
async def test_watchers_notice_that(change: str) -> None:
    for rules in (None, *RULES[:2]):
        await _changed_methods(rules, FILLED, CHANGES[change])


async def test_the_examples_change_the_result_of_every_blocking_query() -> None:
    writes = [
        *FILLED,
        *CHANGES["the policy of the token changes"],
        *CHANGES["a service moves behind a gateway"],
        *CHANGES["the token is deleted"],
    ]
    assert await _changed_methods(None, [], writes) == set(BLOCKING) - ALWAYS_EMPTY


async def test_indexes_still_rise_when_the_local_ones_are_merged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.state.watch.LOCAL_INDEXES_MAX", 1)
    writes = [command for commands in CHANGES.values() for command in commands]
    await _changed_methods(None, FILLED, writes)
