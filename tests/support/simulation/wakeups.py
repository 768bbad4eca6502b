"""Counts the timers that wake a simulated agent, by the function that set them."""

import sys
from collections import Counter
from collections.abc import Callable
from types import FrameType
from typing import Any, NamedTuple

import pytest

from tests.support.simulation.kernel import Handle, Process
from tests.support.simulation.machine import Machine

SETTLE_S = 15
"""Only timers that are set during the count or this long before it are seen."""
TOGETHER_S = 0.002
_WAITS = ("runtime.time_limit", "runtime.wakeup", "runtime.polling", "rpc.blocking")


class Wakeups(NamedTuple):
    timers: Counter[str]
    """All timers that have fired."""
    alone: Counter[str]
    """Those that woke the agent, since no other timer had just fired."""


def count_wakeups(machine: Machine, seconds: float) -> Wakeups:
    """Lets `SETTLE_S` pass, and then counts for `seconds`. Both event loops of a server count as one."""
    found = Wakeups(Counter(), Counter())
    process = machine.running["agent"]
    begins = process.time() + SETTLE_S
    ends = begins + seconds
    fired_at = 0.0

    def call_at(when: float, callback: Callable[..., object], *args: Any, **options: Any) -> Handle:
        name = _setter(sys._getframe(1))

        def counted() -> None:
            nonlocal fired_at
            now = process.time()
            if name and begins <= now < ends:
                found.timers[name] += 1
                if now - fired_at > TOGETHER_S:
                    found.alone[name] += 1
                fired_at = now
            callback(*args)

        return Process.call_at(process, when, counted, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(process, "call_at", call_at)
        machine.federation.sleep(SETTLE_S + seconds)
    return found


def _setter(frame: FrameType | None) -> str:
    """Returns "" for a timer of the simulated network."""
    while frame is not None:
        package, _, module = frame.f_globals["__name__"].partition(".")
        if module == "support.simulation.network":
            break
        if package == "proconsul" and module not in _WAITS:
            return f"{module}.{frame.f_code.co_qualname}"
        frame = frame.f_back
    return ""
