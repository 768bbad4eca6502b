"""Runs the agent's own long work in slices.

Unlike `Scheduler`, this never refuses or stops work. It is for work that has to be completed and that does
not run in many tasks at once. It is not for the requests of clients.
"""

from __future__ import annotations

import asyncio
import time
from typing import TypeVar

from proconsul.util.steps import Steps

T = TypeVar("T")

SLICE_S = 0.0005
"""Less than the slice of `Scheduler`, since such work often starts or cancels tasks, which takes time
later."""


async def in_slices(steps: Steps[T]) -> T:
    """Runs `steps` and returns the result. It does not suspend if they end within one slice."""
    while True:
        until = time.perf_counter() + SLICE_S
        try:
            next(steps)
            while time.perf_counter() < until:
                next(steps)
        except StopIteration as done:
            result: T = done.value
            return result
        await asyncio.sleep(0)
