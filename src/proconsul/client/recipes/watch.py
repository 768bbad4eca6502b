"""Repeats a blocking query, by the rules of "Blocking Queries" in Consul's API documentation."""

from collections.abc import Callable

from proconsul.client.call import WAIT_S, ApiCall, ApiResponse
from proconsul.client.errors import ApiError, ClientClosedError
from proconsul.client.recipes.routine import (
    Routine,
    is_temporary,
    is_worth_logging,
    new_backoff,
    warn,
)

type ErrorHandler = Callable[[ApiError], object]

INTERVAL_S = 0.1
BURST = 3
"""A watch sends this many requests without delay, and then one in each interval."""
PAUSE_S_MAX = 1.0
"""If the caller takes longer for a result, the next request does not block."""


class Watcher[T]:
    """The state of one watch. Raises ValueError if the call cannot block."""

    def __init__(
        self, call: ApiCall[T], now: Callable[[], float], on_error: ErrorHandler | None = None
    ) -> None:
        if not isinstance(call, ApiCall):
            raise TypeError("a watch needs a call: write calls.kv.get(...), not client.kv.get(...)")
        self._call = call.after(0)
        self._now = now
        self._on_error = on_error
        self.backoff = new_backoff()
        self._position: int | str = 0
        self._next_at = float("-inf")
        self._received_at = float("-inf")
        self._last: ApiResponse[T] | None = None

    def next_change(self) -> Routine[T]:
        """Returns the first result, or the next one that differs. Raises permanent errors."""
        while True:
            try:
                response = yield from self.poll()
            except ApiError as error:
                self._report(error)
                yield self.backoff.fail()
                continue
            self.backoff.reset()
            last, self._last = self._last, response
            result = response.result()
            # The last result is decoded again, because the caller may have changed its copy.
            if last is None or (response.body != last.body and result != last.result()):
                return result

    def poll(self, wait_s: float = WAIT_S) -> Routine[ApiResponse[T]]:
        """Returns the next response, which may be unchanged. Raises `ApiError`."""
        now = self._now()
        self._next_at = max(self._next_at + INTERVAL_S, now - (BURST - 1) * INTERVAL_S)
        if self._next_at > now:
            yield self._next_at - now
        # The index may have gone back during a failure or a pause, and the query would not notice.
        previous = self._position if now - self._received_at < PAUSE_S_MAX else 0
        self._position = 0
        response: ApiResponse[T] = yield self._call.after(previous, wait_s)
        self._received_at = self._now()
        is_early = self._received_at - now < wait_s / 2
        self._position = _next_position(previous, response, is_early=is_early)
        return response

    def _report(self, error: ApiError) -> None:
        if self._on_error is not None and not isinstance(error, ClientClosedError):
            self._on_error(error)
        elif not is_temporary(error, has_succeeded=self._last is not None):
            raise error
        elif is_worth_logging(self.backoff):
            warn(f"watch {self._call.path}, and will try again", error)


def _next_position[T](
    previous: int | str, response: ApiResponse[T], *, is_early: bool
) -> int | str:
    """Returns the index or hash for the next query, or 0 to read without blocking."""
    if not response.index:
        return response.headers.get("x-consul-contenthash") or 1  # 0 would never block
    has_gone_back = isinstance(previous, int) and response.index < previous
    # A restore makes Consul end its blocking queries early, with their old result and index.
    return 0 if has_gone_back or (response.index == previous and is_early) else response.index
