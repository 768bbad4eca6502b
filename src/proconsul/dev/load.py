"""Steady calls between the services of a world, so that the console and `mesh top` have traffic to show."""

import contextlib
import threading
import time
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from proconsul.dev.api import Api

CALL_TIMEOUT_S = 2.0


class SteadyCalls(NamedTuple):
    """Calls to one upstream. They are sequential, so slow responses lower the rate."""

    upstream: Api
    per_second: float
    delay_ms: int = 0
    """How long the application waits before it responds."""
    status: int = 200
    """The HTTP status with which it responds."""


@contextlib.contextmanager
def steady_load(load: Iterable[SteadyCalls]) -> Iterator[None]:
    """Makes the calls in background threads until the block ends. They continue after a failure."""
    stopped = threading.Event()
    threads = [threading.Thread(target=_send, args=(calls, stopped), daemon=True) for calls in load]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stopped.set()
        for thread in threads:
            thread.join()


def _send(calls: SteadyCalls, stopped: threading.Event) -> None:
    due = time.monotonic()
    headers = {"x-respond-status": str(calls.status), "x-respond-after-ms": str(calls.delay_ms)}
    while not stopped.wait(due - time.monotonic()):
        with contextlib.suppress(OSError):
            calls.upstream.request("GET", "/", timeout_s=CALL_TIMEOUT_S, headers=headers)
        # It catches up after a slow call, but not after an outage.
        due = max(due + 1 / calls.per_second, time.monotonic() - CALL_TIMEOUT_S)
