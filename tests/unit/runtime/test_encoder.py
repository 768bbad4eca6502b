"""Long bodies of many clients need bounded memory, and shorter ones do not wait for longer ones."""

import asyncio
import math
from collections.abc import Hashable, Iterator
from functools import partial

import pytest

from proconsul.runtime import encoder
from proconsul.runtime.clients import BusyError, client
from proconsul.runtime.encoder import Encoder, join_batches
from proconsul.runtime.single_flight import SingleFlight
from tests.support.scheduling import one_step_at_a_time, use_clock

MIB = 1 << 20
BATCH = bytes(MIB // 4)


class _World:
    """Its bodies repeat one object, so they only pretend to need their memory."""

    def __init__(self, cache_s: float = math.inf) -> None:
        one_step_at_a_time()
        self.encoder = Encoder(cache_s)
        self.held = self.peak = 0
        self.finished: list[int] = []

    def _encode(self, size: int) -> Iterator[bytes]:
        made = 0
        try:
            while made < size:
                made += len(BATCH)
                self.held += len(BATCH)
                self.peak = max(self.peak, self.held)
                yield BATCH
        finally:
            self.held -= made
        self.finished.append(size)

    async def get(self, who: Hashable, size: int, key: Hashable = None, rows: int = 100) -> int:
        client.set(who)
        body = self.encoder.encode(size, rows, partial(self._encode, size), key)
        assert not isinstance(body, bytes)
        return sum(map(len, await body if isinstance(body, SingleFlight) else body))


async def test_a_long_body_that_fits_the_loop_iteration_need_not_be_awaited() -> None:
    use_clock(float)
    assert Encoder().encode(1, 1000, lambda: iter([b"a", b"b"])) == (b"ab",)


@pytest.mark.parametrize(
    ("size", "is_watched", "runs"),
    [(10, False, 2), (10, True, 1), (encoder.CHUNK_BYTES + 1, False, 1)],
)
async def test_a_small_body_is_cached_only_for_blocking_queries(
    size: int, is_watched: bool, runs: int
) -> None:
    bodies = [bytes(size)] * 2
    cache = Encoder()
    for _ in range(2):
        cache.encode("value", 1, lambda: iter([bodies.pop()]), "key", is_watched=is_watched)
    assert 2 - len(bodies) == runs


async def test_the_memory_does_not_grow_with_the_number_of_clients() -> None:
    world = _World()
    assert await asyncio.gather(*(world.get(n, 20 * MIB) for n in range(60))) == [20 * MIB] * 60
    assert world.peak <= 2 * encoder.ENCODING_BYTES_MAX + encoder.SLOTS * 20 * MIB


@pytest.mark.ci
@pytest.mark.parametrize("size", [MIB // 2, 3 * MIB])
@pytest.mark.parametrize("who", [0, "another"])
async def test_a_moderate_body_does_not_wait_for_huge_ones(size: int, who: Hashable) -> None:
    world = _World()
    huge = [asyncio.create_task(world.get(n % 5, 1000 * MIB)) for n in range(20)]
    for _ in range(3000):
        await asyncio.sleep(0)
    await world.get(who, size)
    assert world.finished == [size]
    for task in huge:
        task.cancel()


@pytest.mark.virtual_time
async def test_a_body_is_shared_only_for_an_equal_key_and_value_and_until_it_expires() -> None:
    world = _World(cache_s=1)
    await asyncio.gather(*(world.get(n, MIB, "key") for n in range(20)))
    await world.get("late", MIB, "key")
    assert world.finished == [MIB]
    assert await world.get("a", 2 * MIB, "key") == 2 * MIB
    await asyncio.sleep(2)
    assert not world.encoder._entries


async def test_the_cache_is_bounded_in_bytes() -> None:
    world = _World()
    for key in range(20):
        await world.get("a", 10 * MIB, key)
    await world.get("a", 20 * MIB, "too large")
    assert list(world.encoder._entries) == [14, 15, 16, 17, 18, 19]


async def test_abandoned_and_failed_bodies_leave_nothing_behind(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.runtime.single_flight.LINGER_S", 0)

    def failing() -> Iterator[bytes]:
        yield BATCH
        raise ValueError("no encoding")

    world = _World()
    for iterations in range(0, 600, 37):
        tasks = [asyncio.create_task(world.get("a", 10_000 * MIB, n)) for n in range(5)]
        for _ in range(iterations):
            await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        body = world.encoder.encode(None, 100, failing, "failing")
        assert isinstance(body, SingleFlight)
        with pytest.raises(ValueError, match="no encoding"):
            await body
    await world.get("a", 20 * MIB)
    assert not world.encoder._entries
    assert world.held == world.encoder._rows.total == world.encoder._encoding.total == 0


async def test_waiting_bodies_are_limited_in_rows_but_moderate_ones_are_still_accepted() -> None:
    world = _World()
    large = [world.get(who, MIB, rows=1_000_000) for who in "aaabbc"]
    results = await asyncio.gather(*large, world.get("a", MIB), return_exceptions=True)
    assert [at for at, result in enumerate(results) if isinstance(result, BusyError)] == [2, 5]


def test_large_rows_are_encoded_one_by_one_and_small_ones_together() -> None:
    batches = join_batches([b"x", BATCH, BATCH] + [b"x"] * 40)
    assert [*map(len, batches)] == [1 + len(BATCH), len(BATCH), 32, 8]


async def test_a_body_of_gigabytes_is_refused_before_it_is_in_memory() -> None:
    world = _World()
    with pytest.raises(encoder.ResponseTooLargeError):
        await world.get("a", 20_000 * MIB)
    assert world.peak < 600 * MIB
