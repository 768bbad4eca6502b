"""The delays between retries."""

import random
import re
from pathlib import Path

import proconsul
from proconsul.runtime.backoff import Backoff


def test_the_delay_doubles_up_to_its_limit_until_a_success() -> None:
    backoff = Backoff(1, 5, jitter=0)
    assert [backoff.fail() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert backoff.delay_s() == backoff.fail() == 1


def test_delays_stay_spread_below_the_limit_in_a_long_outage() -> None:
    backoff = Backoff(1, 8, rng=random.Random(0), failures=100_000)
    delays = [backoff.fail() for _ in range(100)]
    assert 6 <= min(delays) < 6.5
    assert 7.5 < max(delays) <= 8


def test_no_module_doubles_a_delay_by_itself() -> None:
    doubling = re.compile(
        r"min\((2 \* [\w.]+|[\w.]+ \* 2), |2 ?\*\* ?\S*(attempt|failures)|_s \*= 2\b"
    )
    sources = Path(proconsul.__file__).parent.rglob("*.py")
    assert [path for path in sources if doubling.search(path.read_text())] == []
