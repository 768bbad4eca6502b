"""Waits, in tests, for conditions that have no event of their own."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

POLL_S = 0.002


async def until(condition: Callable[[], object], seconds: float = 30.0) -> None:
    """Returns as soon as the condition holds. Raises `TimeoutError`, whose traceback shows the condition."""
    async with asyncio.timeout(seconds):
        while not condition():  # noqa: ASYNC110 - that is the purpose
            await asyncio.sleep(POLL_S)
