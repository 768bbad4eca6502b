"""When shared work begins, is reused, and is cancelled."""

import asyncio

import pytest

from proconsul.runtime.single_flight import SingleFlight

pytestmark = pytest.mark.virtual_time


def _begin() -> asyncio.Task[float]:
    """The work takes a second, and returns when it began."""
    return asyncio.create_task(asyncio.sleep(1, asyncio.get_running_loop().time()))


async def test_a_result_is_shared_until_it_is_no_longer_fresh() -> None:
    flight = SingleFlight(_begin, fresh_s=5)
    first = await flight
    await asyncio.sleep(4)
    assert await flight == first
    await asyncio.sleep(2)
    assert await flight > first


@pytest.mark.parametrize(
    ("cancels", "others", "is_cancelled"), [(True, 0, True), (True, 1, False), (False, 0, False)]
)
async def test_work_is_cancelled_only_without_waiters(
    cancels: bool, others: int, is_cancelled: bool
) -> None:
    flight = SingleFlight(_begin, cancels=cancels)
    work = flight.start()
    waiters = [asyncio.ensure_future(flight) for _ in range(1 + others)]
    await asyncio.sleep(0.1)
    waiters[0].cancel()
    await asyncio.sleep(2)
    assert work.cancelled() == is_cancelled
    await flight
    assert (flight.start() is not work) == is_cancelled
