"""The caller's side of blocking queries: repeats one with the index of its last response."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Protocol

from proconsul.runtime.backoff import Backoff
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.errors import ProconsulError

FIRST_RETRY_S = 0.25


class _Indexed(Protocol):
    @property
    def index(self) -> int: ...


async def follow[IndexedT: _Indexed](
    fetch: Callable[[int], Awaitable[IndexedT]],
    on_error: Callable[[Exception], None],
    backoff: Backoff | None = None,
) -> AsyncGenerator[IndexedT]:
    """Yields every response of `fetch(min_query_index)`, also an unchanged one, and never ends.

    A `ProconsulError` or `TimeoutError` goes to `on_error`, before `backoff` counts it. The next query
    does not block, because after a restore the same index may stand for other data.
    """
    index = 0
    backoff = backoff or Backoff(FIRST_RETRY_S, QUERY_RETRY_S)
    while True:
        try:
            response = await fetch(index)
        except (ProconsulError, TimeoutError) as error:
            index = 0
            on_error(error)
            await backoff.wait()
        else:
            index = max(response.index, 1)  # 0 would never block
            backoff.reset()
            yield response
