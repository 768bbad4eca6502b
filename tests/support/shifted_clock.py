"""Advances the clocks of real processes, through the library in `shifted_clock.c`."""

import shutil
import struct
import subprocess
import time
from pathlib import Path

import pytest


class ShiftedClock:
    """Processes that start with `environment` follow it. The test is skipped without a C compiler.

    With `is_wrong`, only the wall clock moves, as if somebody had set it. Otherwise time passes, so the
    timers of Python expire, too.
    """

    def __init__(self, directory: Path, *, is_wrong: bool = False) -> None:
        if not (compiler := shutil.which("cc")):
            pytest.skip("the C compiler `cc` is needed to build shifted_clock.c")
        library = directory / "shifted_clock.so"
        source = Path(__file__).with_suffix(".c")
        subprocess.run([compiler, "-shared", "-fPIC", "-O1", "-o", library, source], check=True)
        self._file = directory / "clock-offset"
        self._file.write_bytes(bytes(8))
        self.offset_s = 0
        self.environment = {"LD_PRELOAD": str(library), "SHIFTED_CLOCK_FILE": str(self._file)}
        if is_wrong:
            self.environment["SHIFTED_CLOCK_WALL_ONLY"] = "1"

    @property
    def now_s(self) -> float:
        return time.time() + self.offset_s

    def advance(self, seconds: float) -> None:
        self.set_offset(self.offset_s + int(seconds))

    def set_offset(self, offset_s: int) -> None:
        """Only a wrong clock may go back."""
        self.offset_s = offset_s
        with self._file.open("r+b") as file:  # The processes have mapped it, so it must not shrink.
            file.write(struct.pack("q", self.offset_s))
