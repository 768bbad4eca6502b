"""A batch window stays open while events keep coming, but not for long."""

from proconsul.runtime.batch_window import QUIET_ITERATIONS, BatchWindow


def test_a_single_event_waits_for_nothing() -> None:
    window = BatchWindow(0.01, lambda: 0.0)
    window.begin()
    assert not window.continues()


def test_a_window_stays_open_while_a_throttled_task_waits() -> None:
    window = BatchWindow(0.01, lambda: 0.0)
    window.begin()
    for _ in range(2):
        window.count += 1
        assert [window.continues() for _ in range(QUIET_ITERATIONS)] == [True] * QUIET_ITERATIONS
    assert not window.continues()


def test_events_that_never_stop_end_at_the_time_limit() -> None:
    now = 0.0
    window = BatchWindow(0.01, lambda: now)
    window.begin()
    for now, continues in ((0.009, True), (0.01, False)):  # noqa: B007 - the clock reads `now`
        window.count += 1
        assert window.continues() is continues
