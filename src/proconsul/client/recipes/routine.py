"""The type of a routine, and the rule for which errors a routine retries."""

from collections.abc import Callable, Generator
from typing import Any
lazy import logging

from proconsul.client.call import ApiCall, ApiResponse
from proconsul.client.errors import ApiError, NoResponseError
from proconsul.runtime.backoff import Backoff
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.printable import printable
lazy from proconsul.domain import error_decoder, errors

type Routine[T] = Generator[ApiCall[Any] | float, Any, T]

FIRST_RETRY_S = 0.25
TIMEOUT_S_MIN = 5.0
"""The shortest timeout of a recipe's request, even if the TTL or the time until the deadline is shorter."""


def result_of[T](call: ApiCall[T]) -> Routine[T]:
    """Sends a call, and returns its result. Raises `ApiError`."""
    response: ApiResponse[T] = yield call
    return response.result()


def with_timeouts[T](routine: Routine[T], timeout_s: Callable[[], float]) -> Routine[T]:
    """Runs a routine, and limits each of its calls to `timeout_s()`, but not below `TIMEOUT_S_MIN`."""
    try:
        step = next(routine)
        while True:
            if isinstance(step, ApiCall):
                step = step.with_timeout_at_most(max(timeout_s(), TIMEOUT_S_MIN))
            try:
                outcome = yield step
            except ApiError as error:
                step = routine.throw(error)
            else:
                step = routine.send(outcome)
    except StopIteration as end:
        result: T = end.value
        return result


def new_backoff() -> Backoff:
    """Returns the delays between the attempts to reach the agent."""
    return Backoff(FIRST_RETRY_S, QUERY_RETRY_S)


def is_worth_logging(backoff: Backoff) -> bool:
    """Returns True if the next failure is the 1st, 2nd, 4th, 8th... in a row."""
    return (backoff.failures + 1).bit_count() == 1


def is_temporary(error: ApiError, *, has_succeeded: bool = True) -> bool:
    """Returns True if the same call may succeed later.

    Agents also respond with 500 to mistakes such as an invalid filter or an unknown datacenter. So an
    unknown 500 counts as temporary only for a call that has succeeded before.
    """
    outages = (
        NoResponseError, errors.NoLeaderError, errors.NoServersError, errors.DeposedError,
        errors.DatacenterNotAvailableError, errors.NotReadyForConsistentReadsError,
        error_decoder.NotExecutedError, error_decoder.ConnectionEndedError,
        error_decoder.UndecidedError, errors.OutcomeUnknownError, error_decoder.NodeNotReadyError,
    )  # fmt: skip
    if isinstance(error, outages) or error.status in {408, 429, 502, 503, 504}:
        return True
    return error.status == 500 and has_succeeded


def warn(activity: str, error: Exception) -> None:
    """Logs an error that is not raised."""
    logging.getLogger("proconsul.client").warning("cannot %s: %s", activity, printable(str(error)))
