"""Keeps the logs of a failed test, whose own directories are about to be removed.

Only logs are copied. Keys, tokens in configuration files and the agents' data are not.
"""

import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

DESTINATION_VARIABLE = "PROCONSUL_TEST_LOGS"


def keep_logs(directories: Iterable[Path]) -> str | None:
    """Copies the logs below the directories. Returns a message with their new path, or None without logs.

    The copies go to a new directory in `$PROCONSUL_TEST_LOGS`, by default in the one for temporary files.
    It never raises OSError, which would hide the failure of the test.
    """
    logs = [(directory, log) for directory in directories for log in _logs_below(directory)]
    if not logs:
        return None
    try:
        destination = _new_directory()
        for directory, log in logs:
            copy = destination / log.relative_to(directory.parent)
            copy.parent.mkdir(parents=True, exist_ok=True)
            with suppress(FileNotFoundError):  # A running program may rotate its log.
                shutil.copyfile(log, copy)
    except OSError as error:
        return f"The logs could not be kept: {error}"
    return f"The logs are kept in {destination}"


def _logs_below(directory: Path) -> Iterator[Path]:
    for folder, _, names in os.walk(directory):
        for name in names:
            path = Path(folder, name)
            if (name == "log" or name.endswith(".log")) and os.path.isfile(path):
                yield path


def _new_directory() -> Path:
    parent = Path(os.environ.get(DESTINATION_VARIABLE) or tempfile.gettempdir())
    parent.mkdir(parents=True, exist_ok=True)
    test = os.environ.get("PYTEST_CURRENT_TEST", "").partition("::")[2].rpartition(" ")[0]
    name = re.sub(r"\W", "_", test)[:60] or "run"
    return Path(tempfile.mkdtemp(prefix=f"proconsul-logs-{name}-", dir=parent))
