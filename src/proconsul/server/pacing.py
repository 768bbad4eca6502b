"""Runs long work of the server's own loops in slices. Requests use `drivers.turns` instead.

A duty of the leader must neither be refused because too many requests wait, nor wait behind them.
"""

from __future__ import annotations

import asyncio
import time
from typing import TypeVar

from proconsul.util.steps import Steps

T = TypeVar("T")

SLICE_S = 0.001


async def in_slices(steps: Steps[T]) -> T:
    """Returns the result of `steps`. It does not suspend if they end within one slice."""
    try:
        while True:
            until = time.perf_counter() + SLICE_S
            next(steps)
            while time.perf_counter() < until:
                next(steps)
            await asyncio.sleep(0)
    except StopIteration as done:
        result: T = done.value
        return result
