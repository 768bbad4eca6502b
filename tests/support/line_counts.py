"""Measures how much work runs in one loop iteration, in lines of Python instead of time."""

import asyncio
import sys
from collections.abc import Awaitable
from types import FrameType
from typing import Any

from proconsul.util.steps import Steps
from tests.support.scheduling import use_clock

LINE_S = 2e-6
"""A slice of `Scheduler` has a thousand lines, and its budgets are not reached."""


class Lines:
    """Counts the lines that this thread runs. The scheduler uses that number as its clock."""

    def __init__(self, *ignored: str) -> None:
        """Lines do not count in files whose paths end with one of `ignored`."""
        self.count = 0
        self._ignored = ignored

    def clock(self) -> float:
        return self.count * LINE_S

    def _trace(self, frame: FrameType, _event: str, _argument: Any) -> Any:
        if frame.f_code.co_filename.endswith(self._ignored):
            return None
        self.count += 1
        return self._trace

    async def busiest_iteration(self, work: Awaitable[Any]) -> int:
        """Returns the most lines that ran in one loop iteration until `work` was done."""
        most = 0
        tracer = sys.gettrace()
        use_clock(self.clock)
        sys.settrace(self._trace)
        try:
            task = asyncio.ensure_future(work)
            while not task.done():
                before = self.count
                await asyncio.sleep(0)
                most = max(most, self.count - before)
        finally:
            sys.settrace(tracer)
        task.result()
        return most

    def busiest_step(self, steps: Steps[Any]) -> int:
        """Returns the most lines that one of the steps ran."""
        most = 0
        tracer = sys.gettrace()
        sys.settrace(self._trace)
        try:
            before = self.count
            for _ in steps:
                most = max(most, self.count - before)
                before = self.count
        finally:
            sys.settrace(tracer)
        return max(most, self.count - before)
