"""Limits of durations hold on busy machines, and still tell long work from short."""

import pytest

from tests.support import durations
from tests.support.durations import assert_brief


@pytest.fixture(autouse=True)
def _idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(durations, "_known_work", lambda: durations.KNOWN_WORK_S)


def test_work_that_is_always_long_fails() -> None:
    with pytest.raises(AssertionError, match=r"never within 0\.1 s: 0\.2000 s"):
        assert_brief(lambda: 0.2, 0.1)


def test_one_attempt_within_the_limit_is_enough() -> None:
    attempts = iter([0.2, 0.3, 0.05])
    assert_brief(lambda: next(attempts), 0.1)


def test_a_slow_machine_has_more_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(durations, "_known_work", lambda: 3 * durations.KNOWN_WORK_S)
    assert_brief(lambda: 0.2, 0.1)
    with pytest.raises(AssertionError, match=r"3\.0 times as slow"):
        assert_brief(lambda: 0.4, 0.1)
