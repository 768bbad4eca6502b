"""The log lines of all simulated machines, with virtual times.

With `PROCONSUL_SIM_LOG=FILE`, the whole log of the last simulation is written to that file.
"""

import logging
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from proconsul.util.errors import ProconsulError
from tests.support.simulation.kernel import current


class Journal(logging.Handler):
    def __init__(self, clock: Callable[[], float]) -> None:
        super().__init__()
        self._clock = clock
        self.lines: list[str] = []
        self.crashes: list[str] = []
        """The lines about exceptions that only a bug can cause."""

    @contextmanager
    def recording(self) -> Iterator[None]:
        logger = logging.getLogger("proconsul")
        level = logger.level
        logger.setLevel(os.environ.get("PROCONSUL_SIM_LEVEL", "INFO"))
        try:
            with mock.patch.multiple(logger, handlers=[self], propagate=False):
                yield
        finally:
            logger.setLevel(level)
            if path := os.environ.get("PROCONSUL_SIM_LOG"):
                Path(path).write_text("\n".join(self.lines), encoding="utf-8")

    def emit(self, record: logging.LogRecord) -> None:
        machine = str(getattr(current(), "host", "-"))
        source = record.name.removeprefix("proconsul.")
        line = (
            f"{self._clock():8.3f} {machine:4} {record.levelname} {source}: {self.format(record)}"
        )
        self.lines.append(line)
        error = record.exc_info[1] if record.exc_info else None
        if error and not isinstance(error, ProconsulError | OSError):
            self.crashes.append(line)

    def summary(self, count: int = 30) -> str:
        """Returns the last warnings and errors, without repetitions."""
        latest: dict[str, str] = {}
        for line in reversed(self.lines):
            if line.split(maxsplit=3)[2] in ("WARNING", "ERROR"):
                latest.setdefault(re.sub(r"\b\d[\d.]*", "", line.strip()), line)
        return "\n".join(reversed(list(latest.values())[:count]))
