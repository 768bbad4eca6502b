"""A batch window stays open while events keep coming, but not for long."""

from __future__ import annotations

from proconsul.runtime.burst import QUIET_TURNS, Burst


def test_a_single_event_waits_for_nothing() -> None:
    burst = Burst(0.01, lambda: 0.0)
    burst.begin()
    assert not burst.continues()


def test_a_window_stays_open_while_a_throttled_task_waits() -> None:
    burst = Burst(0.01, lambda: 0.0)
    burst.begin()
    for _ in range(2):
        burst.count += 1
        assert [burst.continues() for _ in range(QUIET_TURNS)] == [True] * QUIET_TURNS
    assert not burst.continues()


def test_events_that_never_stop_end_at_the_time_limit() -> None:
    now = 0.0
    burst = Burst(0.01, lambda: now)
    burst.begin()
    for now, continues in ((0.009, True), (0.01, False)):  # noqa: B007 - the clock reads `now`
        burst.count += 1
        assert burst.continues() is continues
