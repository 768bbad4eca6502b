"""The bounds on log lines."""

from proconsul.util.throttle import (
    LINES,
    MESSAGES_MAX,
    PERIOD_S,
    REPEAT_AFTER_S,
    LogDeduplicator,
    Throttle,
)


def test_lines_beyond_the_bound_are_counted_and_reported_later() -> None:
    throttle = Throttle()
    assert [throttle.take(5.0) for _ in range(LINES + 3)] == [0] * LINES + [None] * 3
    assert throttle.take(5.0 + PERIOD_S / 2) is None
    assert throttle.take(5.0 + PERIOD_S) == 4
    assert throttle.take(5.0 + PERIOD_S) == 0


def test_the_same_is_logged_once_in_a_while() -> None:
    deduplicator = LogDeduplicator()
    assert [deduplicator.should_log("a", at) for at in (0.0, 1.0, REPEAT_AFTER_S - 1)] == [
        True,
        False,
        False,
    ]
    assert deduplicator.should_log("b", 1.0), "something else"
    assert [deduplicator.should_log("a", REPEAT_AFTER_S + at) for at in (0.0, 1.0)] == [True, False]


def test_a_lasting_fault_is_logged_ever_less_often_and_a_new_one_promptly() -> None:
    deduplicator = LogDeduplicator()
    logged = [at for at in range(0, 12_000, 10) if deduplicator.should_log("a", at)]
    assert logged == [0, 30, 90, 210, 450, 930, 1890, 3810, 7650, 11_490]
    assert [at for at in range(12_600, 12_640, 10) if deduplicator.should_log("a", at)] == [
        12_600,
        12_630,
    ]


def test_names_that_callers_choose_do_not_pile_up() -> None:
    deduplicator = LogDeduplicator()
    assert all(deduplicator.should_log(str(number), 1.0) for number in range(3 * MESSAGES_MAX))
    assert len(deduplicator._logged) <= MESSAGES_MAX
