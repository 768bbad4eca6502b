"""The one way to wait for a condition: poll until a deadline, then report what was last seen.

Wait only for something that must happen. A check that something never happens is asserted once, since a
retry would hide the violation.
"""

import linecache
import time
from collections.abc import Callable
from functools import partial

from proconsul.dev.spec import WorldError

WAIT_TIMEOUT_S = 120.0
"""The usual deadline. It only ends waits that are hopeless: gossip repairs a loss within two minutes."""


class Missing(Exception):
    """A condition that does not hold yet raises this. The text says what is missing."""


class WaitTimeoutError(WorldError):
    """A condition did not hold in time. `seen` is its last result, or the exception that it raised."""

    def __init__(self, condition: object, what: str, timeout_s: float, seen: object) -> None:
        if isinstance(seen, Missing | OSError):
            last = f"missing: {str(seen) or type(seen).__name__}"
        elif isinstance(seen, Exception):
            last = f"last error: {type(seen).__name__}: {seen}"
        else:
            last = f"last result: {seen!r}"
        super().__init__(f"{what or _describe(condition)}: not within {timeout_s:g} s; {last}")
        self.__cause__ = seen if isinstance(seen, Exception) else None


def until[T](
    condition: Callable[[], T],
    what: str = "",
    timeout_s: float = WAIT_TIMEOUT_S,
    interval_s: float = 0.05,
    *,
    accept: Callable[[T], object] = lambda _: True,
    not_yet: tuple[type[Exception], ...] = (OSError,),
) -> T:
    """Calls `condition` until it holds, and returns its result. Raises WaitTimeoutError.

        the condition                           the wait
        returns a result that `accept` takes    ends with that result
        returns another result                  goes on
        raises Missing, or one of `not_yet`     goes on
        raises anything else                    fails immediately

    By default every result is accepted, even False. So a predicate needs `accept=bool`. The condition is
    called at least once, and a call is never interrupted. Without `what`, the error names the condition.
    """
    tolerated: tuple[type[Exception], ...] = (Missing, *not_yet)
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            result = condition()
        except tolerated as error:
            seen: object = error
        else:
            if accept(result):
                return result
            seen = result
        if time.monotonic() >= deadline:
            raise WaitTimeoutError(condition, what, timeout_s, seen)
        time.sleep(interval_s)


def equals(wanted: object) -> Callable[[object], bool]:
    """Returns an `accept` for one value. Unlike a comparison in the condition, it lets the error show it."""
    return lambda found: found == wanted


def _describe(condition: object) -> str:
    """Returns the name of a function, or the first line of a lambda's source."""
    if isinstance(condition, partial):
        return _describe(condition.func)
    name: str = getattr(condition, "__name__", repr(condition))
    if name == "<lambda>" and (code := getattr(condition, "__code__", None)):
        return linecache.getline(code.co_filename, code.co_firstlineno).strip() or name
    return name
