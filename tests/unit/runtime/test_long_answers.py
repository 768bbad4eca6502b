"""Long answers of many clients: their memory is limited, and shorter ones do not wait for longer ones."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable
from functools import partial

import pytest

from proconsul.domain.kv import DirEntry, IndexedDirEntries
from proconsul.interfaces.http.compression import SharedEncodings
from proconsul.interfaces.http.json_body import Rows, long_json
from proconsul.rpc import encoding as answer_steps
from proconsul.runtime import encoder as long_answers
from proconsul.runtime.clients import BusyError, client
from proconsul.runtime.encoder import Encoding, LongAnswers
from proconsul.server import query_cache as shared_reads
from proconsul.util.steps import Steps, Tally

MIB = 1 << 20
STEP_BYTES = MIB // 4


class _World:
    """Makes answers that only pretend to have their size."""

    def __init__(self) -> None:
        self.answers = LongAnswers()
        self.held = self.peak = 0
        self.finished: list[str] = []

    def _encode(self, name: str, size: int, tally: Tally) -> Steps[str]:
        try:
            while tally.size < size:
                tally.size += STEP_BYTES
                self.held += STEP_BYTES
                self.peak = max(self.peak, self.held)
                yield
        finally:
            self.held -= tally.size
        self.finished.append(name)
        return name

    def encoding(self, name: str, size: int, rows: int = 0) -> Encoding[str]:
        return self.answers.encoding(partial(self._encode, name, size), rows)


def _ask(who: Hashable, encoding: Encoding[str]) -> asyncio.Task[str]:
    async def ask() -> str:
        client.set(who)
        return await encoding.result()

    return asyncio.create_task(ask())


async def _pass(iterations: int) -> None:
    for _ in range(iterations):
        await asyncio.sleep(0)


def test_the_memory_does_not_grow_with_the_number_of_clients() -> None:
    async def run() -> None:
        world = _World()
        await asyncio.gather(*(_ask(n, world.encoding(str(n), 20 * MIB)) for n in range(60)))
        assert len(world.finished) == 60
        assert world.peak <= 32 * MIB + 8 * 8 * MIB + 4 * 20 * MIB + 44 * STEP_BYTES

    asyncio.run(run())


@pytest.mark.parametrize("size", [MIB // 2, 3 * MIB])
@pytest.mark.parametrize("who", [0, "another"])
def test_a_moderate_answer_does_not_wait_for_huge_ones(size: int, who: Hashable) -> None:
    async def run() -> None:
        world = _World()
        huge = [_ask(n % 5, world.encoding("huge", 10_000 * MIB)) for n in range(20)]
        await _pass(5000)
        await _ask(who, world.encoding("moderate", size))
        assert world.finished == ["moderate"]
        for task in huge:
            task.cancel()

    asyncio.run(run())


def test_a_shared_answer_does_not_wait_in_the_queue_of_the_client_that_asked_first() -> None:
    async def run() -> None:
        world = _World()
        shared = world.encoding("shared", MIB)
        greedy = [_ask("greedy", world.encoding("own", MIB)) for _ in range(50)]
        await asyncio.gather(*greedy, _ask("greedy", shared), _ask("modest", shared))
        assert world.finished.count("shared") == 1
        assert world.finished.index("shared") < 4

    asyncio.run(run())


def test_abandoned_and_failed_answers_give_their_places_back() -> None:
    def failing(_tally: Tally) -> Steps[str]:
        yield
        raise ValueError("no encoding")

    async def run() -> None:
        world = _World()
        for iterations in range(0, 300, 7):
            asking = [_ask("one", world.encoding("left", 100 * MIB)) for _ in range(5)]
            await _pass(iterations)
            for task in asking:
                task.cancel()
            with pytest.raises(ValueError, match="no encoding"):
                await _ask("one", world.answers.encoding(failing, 0))
        assert await _ask("one", world.encoding("last", 20 * MIB)) == "last"
        assert not any(lane._holders or lane._waiting for lane in world.answers.lanes)
        assert not world.answers.rows.used

    asyncio.run(run())


def test_waiting_answers_are_limited_in_rows_but_moderate_ones_are_still_accepted() -> None:
    async def run() -> None:
        world = _World()
        clients = ["a", "a", "a", "b", "b", "c"]
        asking = [_ask(who, world.encoding(who, MIB, 1_000_000)) for who in clients]
        asking.append(_ask("a", world.encoding("moderate", MIB, 200)))
        results = await asyncio.gather(*asking, return_exceptions=True)
        refused = [at for at, result in enumerate(results) if isinstance(result, BusyError)]
        assert refused == [2, 5]

    asyncio.run(run())


@pytest.mark.parametrize("interface", ["http", "rpc"])
def test_both_interfaces_count_the_bytes_of_different_answers(
    interface: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_answers, "LANES", ((50_000, 2), (float("inf"), 1)))
    tallies: list[Tally] = []
    peak = 0

    def watched(
        steps: Steps[list[bytes]] | Steps[tuple[bytes, ...]], tally: Tally
    ) -> Steps[tuple[bytes, ...]]:
        nonlocal peak
        tallies.append(tally)
        try:
            for _ in steps:
                peak = max(peak, sum(each.size for each in tallies))
                yield
        finally:
            tallies.remove(tally)
        return (b"",)

    async def run() -> None:
        http, rpc = SharedEncodings(), shared_reads.Encodings()

        async def ask(number: int) -> None:
            client.set(number)
            if interface == "http":
                rows = Rows(["x" * 1000] * 500, list)
                await http.long(lambda tally: watched(long_json(rows, tally), tally))
            else:
                await rpc.encoded(IndexedDirEntries(entries=[DirEntry.of("k", bytes(1000))] * 500))

        await asyncio.gather(*map(ask, range(20)))

    monkeypatch.setattr(
        shared_reads,
        "encode_steps",
        lambda rows, tally: watched(answer_steps.encode_steps(rows, tally), tally),
    )
    asyncio.run(run())
    assert 400_000 < peak < 1_000_000
