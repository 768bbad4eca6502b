"""Repeats a blocking query, by the rules of "Blocking Queries" in Consul's API documentation."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from proconsul.client.call import WAIT_S, ApiCall, ApiResponse
from proconsul.client.errors import ApiError, ClientClosedError
from proconsul.client.recipes.routine import (
    Routine,
    is_temporary,
    is_worth_logging,
    new_backoff,
    warn,
)

T = TypeVar("T")

ErrorHandler = Callable[[ApiError], object]

INTERVAL_S = 0.1
BURST = 3
"""A watch sends this many requests without delay, and then one in each interval."""


class Watcher(Generic[T]):
    """The state of one watch. Raises ValueError if the call cannot block."""

    def __init__(
        self, call: ApiCall[T], now: Callable[[], float], on_error: ErrorHandler | None = None
    ) -> None:
        self._call = call.after(0)
        self._now = now
        self._on_error = on_error
        self.backoff = new_backoff()
        self._position: int | str = 0
        self._next_at = float("-inf")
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
        # After a failure the next read does not block, since the servers may have been restored.
        previous, self._position = self._position, 0
        response: ApiResponse[T] = yield self._call.after(previous, wait_s)
        index = max(response.index, 1)  # 0 would never block
        if not response.index and (digest := response.headers.get("x-consul-contenthash")):
            self._position = digest
        elif isinstance(previous, str) or index >= previous:
            self._position = index
        return response

    def _report(self, error: ApiError) -> None:
        if self._on_error is not None and not isinstance(error, ClientClosedError):
            self._on_error(error)
        elif not is_temporary(error, has_succeeded=self._last is not None):
            raise error
        elif is_worth_logging(self.backoff):
            warn(f"watch {self._call.path}, and will try again", error)
