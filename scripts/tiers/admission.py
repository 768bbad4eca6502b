"""Lets `make test-all` start a further batch only while the machine has CPU time to spare.

A fixed number of batches suits only one machine. On a slower one, five large federations take all its
time, and their calls time out although nothing is wrong. So a batch starts only after an interval with
spare time, and the next interval shows what that batch needs.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

INTERVAL_S = 10
"""A batch has collected its tests and started its agents after this time."""
SPARE_SHARE = 0.25


class CpuTicks(NamedTuple):
    """The ticks of all cores since the boot."""

    spare: int
    """Ticks at a low priority count too, because the simulations take all time that others leave."""
    total: int


def parse_ticks(stat: str) -> CpuTicks:
    """Reads the first line of /proc/stat. Its columns after the eighth are included in earlier ones."""
    ticks = [int(column) for column in stat.split()[1:9]]
    _user, nice, _system, idle, waiting_for_disk, *_others = ticks
    return CpuTicks(nice + idle + waiting_for_disk, sum(ticks))


def _read_ticks() -> CpuTicks:
    return parse_ticks(Path("/proc/stat").read_text())


class CpuAdmission:
    """Admits at most one batch in each interval."""

    def __init__(
        self,
        read_ticks: Callable[[], CpuTicks] = _read_ticks,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._read_ticks = read_ticks
        self._clock = clock
        self._ticks = read_ticks()
        self._read_at_s = clock()

    def admit(self) -> bool:
        """Returns True if an interval has ended in which the machine had time to spare."""
        if self._clock() < self._read_at_s + INTERVAL_S:
            return False
        earlier = self._ticks
        self._ticks = self._read_ticks()
        self._read_at_s = self._clock()
        spare = self._ticks.spare - earlier.spare
        return spare >= SPARE_SHARE * (self._ticks.total - earlier.total)
