"""Measures the loop iterations in calls of functions, which is the same on every machine."""

import asyncio
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from proconsul.state import fsm
from proconsul.util.errors import ProconsulError


class Calls:
    """Counts the calls of functions on this thread, except for those that apply commands to the state."""

    def __init__(self) -> None:
        self.count = self._applying = 0

    def note(self, frame: FrameType, event: str, _argument: object) -> None:
        if frame.f_code.co_filename == fsm.__file__:
            self._applying += (event == "call") - (event == "return")
        elif not self._applying and event in {"call", "c_call"}:
            self.count += 1

    async def most_in_an_iteration(self, work: Callable[[], Any]) -> int:
        """Returns the most calls in one loop iteration while `work` runs, which may be refused."""
        task = asyncio.ensure_future(work())
        most = 0
        sys.setprofile(self.note)
        try:
            while not task.done():
                before = self.count
                await asyncio.sleep(0)
                most = max(most, self.count - before)
        finally:
            sys.setprofile(None)
        assert isinstance(task.exception(), ProconsulError | None), task.exception()
        return most
