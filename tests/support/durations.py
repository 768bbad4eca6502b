"""Checks that work takes little time, in tests that run beside others on machines of any speed.

A busy machine makes work slower, never faster: processes share caches, and a virtual processor may be taken
away while its clock continues. So a limit has to hold in only one of several attempts, and it grows with
the time that a known piece of work takes at that moment.
"""

import time
from collections.abc import Callable

ATTEMPTS = 5
KNOWN_WORK_S = 0.004
"""The time of `_known_work` on an idle machine. Limits refer to such a machine."""


def assert_brief(measure: Callable[[], float], limit_s: float) -> None:
    """Raises AssertionError if `measure` returns more than `limit_s` seconds in every attempt."""
    found: list[str] = []
    for _ in range(ATTEMPTS):
        took_s = measure()
        slowness = max(1.0, _known_work() / KNOWN_WORK_S)
        if took_s < limit_s * slowness:
            return
        found.append(f"{took_s:.4f} s on a machine {slowness:.1f} times as slow")
    raise AssertionError(f"never within {limit_s} s: {', '.join(found)}")


def _known_work() -> float:
    """Returns the seconds that this thread needs for a fixed piece of work."""
    began = time.thread_time()
    rows = {str(number): number for number in range(20_000)}
    assert len(rows) == 20_000
    return time.thread_time() - began
