"""The asynchronous twin of `proconsul.dev.waiting.until`, for tests whose subject shares their event loop."""

import asyncio
import inspect
from collections.abc import Callable
from functools import partial
from typing import Any

from proconsul.dev.waiting import Missing, WaitTimeoutError

POLL_S = 0.002


async def until(
    condition: Callable[[], Any],
    what: str = "",
    timeout_s: float = 30.0,
    interval_s: float = POLL_S,
    *,
    accept: Callable[[Any], object] = bool,
    not_yet: tuple[type[Exception], ...] = (),
) -> Any:
    """Returns the first result of `condition` that `accept` takes. Raises WaitTimeoutError.

    The condition may return a coroutine, which is awaited and never interrupted. Missing and the exceptions
    in `not_yet` count as a refused result. Times are those of the loop, so they may be virtual.
    """
    clock = asyncio.get_running_loop().time
    tolerated: tuple[type[Exception], ...] = (Missing, *not_yet)
    deadline = clock() + timeout_s
    while True:
        seen = None
        try:
            seen = condition()
            if inspect.iscoroutine(seen):
                seen = await seen
        except tolerated as error:
            seen = error
        else:
            if accept(seen):
                return seen
        if clock() >= deadline:
            raise WaitTimeoutError(condition, what, timeout_s, seen)
        await asyncio.sleep(interval_s)


eventually = partial(until, timeout_s=60.0, interval_s=0.05)
"""The defaults for a condition about another process, such as Envoy or Consul."""
