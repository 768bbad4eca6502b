"""Writes of large values take turns, and small ones do not wait for them."""

from __future__ import annotations

import asyncio

from proconsul.domain.acl.authorizers import EVERYTHING
from proconsul.rpc.table import Call
from proconsul.server.large_values import AT_ONCE_MAX, LARGE_BYTES, LargeValues


def test_only_a_few_large_writes_are_under_way() -> None:
    async def scenario() -> None:
        begun, committed = list[int](), asyncio.Event()

        async def write(size: int, _call: Call) -> int:
            begun.append(size)
            await committed.wait()
            return size

        handler, sizes = LargeValues().in_turn(write, int), [LARGE_BYTES + 1] * 5 + [10]
        writes = [asyncio.ensure_future(handler(size, Call(EVERYTHING, None))) for size in sizes]
        await asyncio.sleep(0)
        assert begun == [LARGE_BYTES + 1] * AT_ONCE_MAX + [10]
        committed.set()
        assert await asyncio.gather(*writes) == sizes

    asyncio.run(scenario())
