"""Slots that clients share. Time is virtual."""

import asyncio

import pytest

from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import FairSemaphore


@pytest.mark.virtual_time
async def test_a_client_with_many_requests_delays_another_by_one_round() -> None:
    slots = FairSemaphore(2)
    served: list[str] = []

    async def request(name: str) -> None:
        client.set(name)
        async with slots.slot():
            served.append(name)
            await asyncio.sleep(1)

    await asyncio.gather(*map(request, ["greedy"] * 50 + ["operator"]))
    assert served.index("operator") == 2
