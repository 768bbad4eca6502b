"""Writes of large values wait for each other, and small ones do not wait for them."""

import asyncio

from proconsul.server.context import LARGE_WRITE_BYTES, LARGE_WRITES_MAX
from tests.support.endpoint_support import ServerInMemory


async def test_only_a_few_large_writes_are_in_flight() -> None:
    begun: list[int] = []
    committed = asyncio.Event()

    async def write(size: int) -> int:
        async with server.write_slot(size):
            begun.append(size)
            await committed.wait()
        return size

    server = ServerInMemory()
    sizes = [LARGE_WRITE_BYTES + 1] * 5 + [10]
    writes = [asyncio.ensure_future(write(size)) for size in sizes]
    await asyncio.sleep(0)
    assert begun == [LARGE_WRITE_BYTES + 1] * LARGE_WRITES_MAX + [10]
    committed.set()
    assert await asyncio.gather(*writes) == sizes
