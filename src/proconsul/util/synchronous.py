"""Runs a coroutine without a task if it does not have to wait, which makes frequent reads cheaper."""

from collections.abc import Coroutine
from enum import Enum, auto
from typing import Any, Final


class _Unfinished(Enum):
    WOULD_WAIT = auto()


WOULD_WAIT: Final = _Unfinished.WOULD_WAIT
"""Differs from every result of a coroutine, including None."""


class WouldWait(BaseException):
    """Stops `run_synchronously` before work that must not be repeated. It is not an error."""


def run_synchronously[T](coroutine: Coroutine[Any, Any, T]) -> T | _Unfinished:
    """Returns the coroutine's result, or raises its error. If it suspends, returns `WOULD_WAIT`.

    A coroutine that suspends is closed. Its work up to that point must therefore be safe to repeat.
    """
    try:
        coroutine.send(None)
    except StopIteration as finished:
        result: T = finished.value
        return result
    except WouldWait:
        return WOULD_WAIT
    coroutine.close()
    return WOULD_WAIT
