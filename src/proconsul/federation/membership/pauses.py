"""Notices that this server has not run for a while, as after SIGSTOP, a suspend or a paused virtual machine.

The server may have been replaced or deposed meanwhile, like one that was off. A stopped process sees a gap in
the loop's clock, and a suspended machine only in the wall clock. A guest whose clocks both stood still
notices nothing until its time is corrected.
"""

import asyncio
import time
from collections.abc import Callable

from proconsul.runtime.polling import next_poll

TICK_S = 5.0
PAUSE_S_MIN = 20.0
"""No server counts as lost after a shorter silence, and a merely busy one must not hold back its writes."""


class PauseDetector:
    """Compares the clocks at each `check`, since a request can be handled before any timer after a pause."""

    def __init__(self, on_resume: Callable[[], None]) -> None:
        self._on_resume = on_resume
        self._loop_s = self._wall_s = float("inf")
        """The clocks at the last check. They are infinite before the first."""

    def check(self) -> None:
        """Calls `on_resume` if a pause has ended since the last check."""
        loop_s = asyncio.get_running_loop().time()
        wall_s = time.time()
        gap_s = max(loop_s - self._loop_s, wall_s - self._wall_s)
        self._loop_s = loop_s
        self._wall_s = wall_s
        if gap_s >= PAUSE_S_MIN:
            self._on_resume()

    async def run(self) -> None:
        """Keeps the gaps short while the process runs, until it is cancelled."""
        while True:
            self.check()
            await next_poll(TICK_S)
