"""How often a spoke tries to join other spokes that are off (docs/design/gossip.md). The time is virtual."""

import asyncio
from collections import Counter
from collections.abc import Sequence

import pytest

from proconsul.federation.transport.joining import WanJoiner
from proconsul.runtime.wakeup import Signal
from proconsul.util.errors import ProconsulError


@pytest.mark.virtual_time
async def test_the_attempts_for_many_missing_spokes_do_not_come_in_a_burst() -> None:
    names = [f"dc{number}" for number in range(90)]
    by_minute = Counter[float]()

    async def join(_addresses: Sequence[str]) -> int:
        by_minute[asyncio.get_running_loop().time() // 60] += 1
        raise ProconsulError("it is off")

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(
            WanJoiner(lambda: names, join, Signal(), distant=lambda: names).run(), 1500
        )
    assert by_minute.total() >= len(names)
    assert max(by_minute.values()) <= 35, by_minute
