"""Slots that clients share. Time is virtual."""

from __future__ import annotations

import asyncio

from proconsul.runtime.fair_slots import FairSlots
from proconsul.runtime.scheduler import client
from proconsul.testing import virtual_time


def test_a_client_with_many_requests_delays_another_by_one_round() -> None:
    slots, served = FairSlots(2), list[str]()

    async def request(name: str) -> None:
        client.set(name)
        async with slots.slot():
            served.append(name)
            await asyncio.sleep(1)

    async def scenario() -> None:
        await asyncio.gather(*map(request, ["greedy"] * 50 + ["operator"]))

    virtual_time.run(scenario())
    assert served.index("operator") == 2
