"""Known changes that once left a blocking query asleep, under the checks of `test_fuzz_wake_ups`."""

from contextlib import aclosing

import pytest

from proconsul.domain.catalog.types import DeregisterRequest
from proconsul.domain.log.messages import MessageType as Type
from tests.property.wake_commands import RULES, Command
from tests.property.wake_examples import CHANGES, FILLED, PEERED
from tests.property.wake_peers import CATALOG_COMMANDS, CHANGED, DELETED, imported
from tests.property.wake_queries import BLOCKING
from tests.property.wake_watchers import WRITE_S, WatchedServer

pytestmark = [pytest.mark.virtual_time, pytest.mark.ci]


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


@pytest.mark.parametrize("rules", [None, RULES[1]], ids=["management", "service"])
async def test_watchers_notice_a_peering_from_its_start_to_its_deletion(rules: str | None) -> None:
    writes = [write for writes in CHANGES.values() for write in writes]
    imports = [imported(write) for write in writes if write[0] in CATALOG_COMMANDS]
    removal = [imported((Type.DEREGISTER, DeregisterRequest(node=node))) for node in ("n1", "n2")]
    life = [*PEERED, *imports, *CHANGED, DELETED[0], *removal, *DELETED[1:]]
    await _changed_methods(rules, FILLED, life)


async def test_the_examples_change_the_result_of_every_blocking_query() -> None:
    writes = [
        *FILLED,
        *PEERED,
        *CHANGES["the policy of the token changes"],
        *CHANGES["a service moves behind a gateway"],
        *CHANGES["the node of a leaf's holder comes, moves and leaves"],
        *CHANGES["the token is deleted"],
    ]
    assert await _changed_methods(None, [], writes) == set(BLOCKING)


async def test_indexes_still_rise_when_the_local_ones_are_merged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.state.watch.LOCAL_INDEXES_MAX", 1)
    writes = [command for commands in CHANGES.values() for command in commands]
    await _changed_methods(None, FILLED, writes)
