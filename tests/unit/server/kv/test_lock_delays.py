"""Keys that nobody may lock for a while."""

import time

from proconsul.server.kv.leader import LockDelays
from tests.support.durations import assert_brief


def test_locks_rest_for_a_bounded_time() -> None:
    now = [100.0]
    delays = LockDelays(lambda: now[0])
    delays.begin(["a"], 15_000_000_000)
    delays.begin(["b"], 3_600_000_000_000)
    assert delays.holds("a")
    assert not delays.holds("c")
    now[0] += 15
    assert not delays.holds("a")
    assert delays.holds("b")
    now[0] += 45
    assert not delays.holds("b")  # a minute at the most
    for i in range(1000):
        delays.begin([str(i)], 1)
        now[0] += 1
    assert len(delays._until) < 10


def test_a_delay_costs_no_more_when_thousands_of_others_are_running() -> None:
    """Each one used to look through all others, which took ten seconds here."""

    def beginning() -> float:
        delays = LockDelays(lambda: 0.0)
        began = time.thread_time()
        for number in range(20_000):
            delays.begin([str(number)], 15_000_000_000)
        return time.thread_time() - began

    assert_brief(beginning, 1.0)
