"""Advances the clocks of real processes, through the library in `shifted_clock.c`."""

from __future__ import annotations

import shutil
import struct
import subprocess
import time
from pathlib import Path

import pytest


class ShiftedClock:
    """Processes that start with `environment` follow it. The test is skipped without a C compiler."""

    def __init__(self, directory: Path) -> None:
        if not (compiler := shutil.which("cc")):
            pytest.skip("the C compiler `cc` is needed to build shifted_clock.c")
        library = directory / "shifted_clock.so"
        source = Path(__file__).with_suffix(".c")
        subprocess.run([compiler, "-shared", "-fPIC", "-O1", "-o", library, source], check=True)
        self._file = directory / "clock-offset"
        self._file.write_bytes(bytes(8))
        self._offset_s = 0
        self.environment = {"LD_PRELOAD": str(library), "SHIFTED_CLOCK_FILE": str(self._file)}

    @property
    def now_s(self) -> float:
        return time.time() + self._offset_s

    def advance(self, seconds: float) -> None:
        self._offset_s += int(seconds)
        with self._file.open("r+b") as file:  # The processes have mapped it, so it must not shrink.
            file.write(struct.pack("q", self._offset_s))
