"""`until` and its asynchronous twin repeat the same things, and report a timeout in the same words."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from proconsul.dev import waiting
from proconsul.dev.waiting import Missing, WaitTimeoutError, equals
from tests.support import waiting as async_waiting
from tests.support.blocking import run_blocking

type Until = Callable[..., Any]


def in_a_loop(*arguments: Any, **options: Any) -> Any:
    return run_blocking(async_waiting.until(*arguments, **options))


both = pytest.mark.parametrize("until", [waiting.until, in_a_loop])


def next_outcome(outcomes: list[object]) -> object:
    if isinstance(outcome := outcomes.pop(0), Exception):
        raise outcome
    return outcome


@both
def test_a_wait_goes_on_until_a_result_is_accepted(until: Until) -> None:
    outcomes = [Missing("a leader"), KeyError("Node"), 1, 2, 3]
    read = partial(next_outcome, outcomes)
    assert until(read, interval_s=0, accept=equals(2), not_yet=(LookupError,)) == 2
    assert outcomes == [3]


@both
def test_a_failed_assertion_is_not_retried_by_default(until: Until) -> None:
    with pytest.raises(AssertionError, match="a stranger got in"):
        until(partial(next_outcome, [AssertionError("a stranger got in"), True]))


@both
@pytest.mark.parametrize(
    ("outcome", "words"),
    [
        (503, "last result: 503"),
        (Missing("a leader"), "missing: a leader"),
        (KeyError("Node"), "last error: KeyError: 'Node'"),
    ],
)
def test_a_timeout_says_what_was_awaited_and_last_seen(
    until: Until, outcome: object, words: str
) -> None:
    read = partial(next_outcome, [outcome])
    with pytest.raises(WaitTimeoutError) as raised:
        until(read, "dc2 responds", 0, accept=equals(200), not_yet=(LookupError,))
    assert str(raised.value) == f"dc2 responds: not within 0 s; {words}"


@both
def test_a_condition_without_a_description_is_named_by_its_source(until: Until) -> None:
    members = ["s1"]
    with pytest.raises(WaitTimeoutError, match=r"lambda: len\(members\) == 3"):
        until(lambda: len(members) == 3, timeout_s=0, accept=bool)
    with pytest.raises(WaitTimeoutError, match=r"^next_outcome: "):
        until(partial(next_outcome, [False]), timeout_s=0, accept=bool)


@pytest.mark.virtual_time
async def test_a_coroutine_is_awaited_even_beyond_the_deadline() -> None:
    assert await async_waiting.until(lambda: asyncio.sleep(5, "late"), timeout_s=1) == "late"
