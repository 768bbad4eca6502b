"""Slots that clients share. Time is virtual."""

from __future__ import annotations

import asyncio

from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.testing import virtual_time


def test_a_client_with_many_requests_delays_another_by_one_round() -> None:
    slots, served = FairSemaphore(2), list[str]()

    async def request(name: str) -> None:
        client.set(name)
        async with slots.slot():
            served.append(name)
            await asyncio.sleep(1)

    async def scenario() -> None:
        await asyncio.gather(*map(request, ["greedy"] * 50 + ["operator"]))

    virtual_time.run(scenario())
    assert served.index("operator") == 2
