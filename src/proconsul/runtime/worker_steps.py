"""Runs a computation whose steps may be long on worker threads, in turns with the event loop.

It is only for data that no other code uses meanwhile, such as the tables of a snapshot that is being read.
The interpreter interrupts a long step, so the loop keeps running. A thread that computes without a pause
would delay every system call of the loop, though. So the worker stops after a slice, and the loop starts the
next one in its next turn. Steps that are always short, or that read the state, are for `scheduler`.
"""

from __future__ import annotations

import asyncio
import time
from typing import TypeVar

from proconsul.util.steps import Steps

T = TypeVar("T")

SLICE_S = 0.004
"""After this time, the worker begins no further step."""


async def finished_on_worker(steps: Steps[T]) -> T:
    """Runs all steps and returns their result. After a cancellation, the present slice still finishes."""
    while (result := await asyncio.to_thread(_run_slice, steps)) is None:
        pass
    return result[0]


def _run_slice(steps: Steps[T]) -> tuple[T] | None:
    """Returns the result in a tuple, or None if there are more steps."""
    until = time.monotonic() + SLICE_S
    try:
        while time.monotonic() < until:
            next(steps)
    except StopIteration as done:
        return (done.value,)
    return None
