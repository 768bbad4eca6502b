"""A leader deletes what has expired only if a wrong wall clock cannot be the reason.

See docs/design/certificates.md.
"""

import asyncio

import pytest

from proconsul.server.timers.expiry import JUMP_S_MIN, PLAUSIBLE_FROM_NS, ExpiryClock

pytestmark = pytest.mark.virtual_time

LIFETIME_S = 60


async def has_ended(*, jump_s: float, ends_s: int, after_s: int, start_s: int = 0) -> bool:
    """The clock starts near the earliest plausible time, and jumps at 60 s. All times count from then."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    offset_s = float(start_s)
    clock = ExpiryClock(lambda: PLAUSIBLE_FROM_NS + int(loop.time() - began_s + offset_s) * 10**9)
    await asyncio.sleep(LIFETIME_S)
    offset_s += jump_s
    clock.read()
    await asyncio.sleep(after_s)
    clock.read()
    return clock.has_ended(PLAUSIBLE_FROM_NS + ends_s * 10**9, LIFETIME_S * 10**9)


@pytest.mark.parametrize(
    ("jump_s", "ends_s", "after_s", "expected"),
    [
        (0, 60, 0, True),
        (0, 61, 0, False),
        (JUMP_S_MIN, 70, 0, True),
        (JUMP_S_MIN + 1, 70, 0, False),
        (1000, 70, 9, False),
        (1000, 70, 10, True),
        (1000, 500, LIFETIME_S - 1, False),
        (1000, 500, LIFETIME_S, True),
    ],
)
async def test_a_large_jump_ends_no_period_until_a_lifetime_has_passed(
    jump_s: float, ends_s: int, after_s: int, expected: bool
) -> None:
    assert await has_ended(jump_s=jump_s, ends_s=ends_s, after_s=after_s) == expected


async def test_the_time_with_an_implausible_clock_does_not_count_as_probation() -> None:
    assert not await has_ended(jump_s=0, ends_s=0, after_s=0, start_s=-1)
