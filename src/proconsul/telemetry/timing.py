"""Measures durations on the event loop as metrics, in milliseconds."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from proconsul.telemetry.metrics import Metrics


@contextlib.contextmanager
def timed(metrics: Metrics, name: str) -> Iterator[None]:
    """Adds a sample of how long the block took, also if it raised."""
    clock = asyncio.get_running_loop().time
    started = clock()
    try:
        yield
    finally:
        metrics.sample(name, (clock() - started) * 1000)
