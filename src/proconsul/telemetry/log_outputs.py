"""Log outputs besides the terminal: rotated files with Consul's names, and syslog."""

from __future__ import annotations

import logging
import os
import re
import socket
import syslog
import time
from pathlib import Path
from typing import BinaryIO

from typing_extensions import override

from proconsul.util.errors import ConfigError

SYSLOG = "/dev/log"
FACILITIES = {
    "KERN": 0, "USER": 1, "MAIL": 2, "DAEMON": 3, "AUTH": 4, "SYSLOG": 5, "LPR": 6, "NEWS": 7, "UUCP": 8,
    "CRON": 9, "AUTHPRIV": 10, "FTP": 11, **{f"LOCAL{number}": 16 + number for number in range(8)},
}  # fmt: skip
"""`syslog_facility` -> the code of RFC 3164."""

_SEVERITIES = (
    (logging.ERROR, syslog.LOG_ERR),
    (logging.WARNING, syslog.LOG_WARNING),
    (logging.INFO, syslog.LOG_NOTICE),
    (logging.DEBUG, syslog.LOG_INFO),
    (0, syslog.LOG_DEBUG),
)
"""The syslog severity for each minimum level, as in Consul's `logging/syslog.go`."""


class LogFile(logging.Handler):
    """A log file that is replaced when it is too large or too old.

    A path with an extension names the current file. It becomes `NAME-TIMESTAMP.EXT` when the next one begins,
    as in current versions of Consul. A directory, or a name without an extension, is the beginning of every
    name: `consul-TIMESTAMP.log` or `NAME-TIMESTAMP.log`, as in Consul 1.8.
    """

    def __init__(self, path: str, *, bytes_max: int, age_s_max: float, archives_max: int) -> None:
        """`bytes_max` 0 and `archives_max` 0 mean no limit. `archives_max` -1 keeps no old file.

        Raises `ConfigError`.
        """
        super().__init__()
        directory, name = os.path.split(path)
        stem, extension = os.path.splitext(name or "consul")
        self._directory, self._stem, self._extension = Path(directory), stem, extension or ".log"
        self._current = Path(path) if extension else None
        self._bytes_max, self._age_s_max, self._archives_max = bytes_max, age_s_max, archives_max
        try:
            self._file = self._open()
        except OSError as error:
            raise ConfigError(
                f"log_file: cannot write {error.filename}: {error.strerror}. Its directory must exist and"
                " belong to the agent's user"
            ) from error

    def _stamped(self) -> Path:
        return self._directory / f"{self._stem}-{time.time_ns()}{self._extension}"

    def _open(self) -> BinaryIO:
        file = open(  # noqa: SIM115 - it stays open
            self._current or self._stamped(),
            "ab",
            buffering=0,
            opener=lambda path, flags: os.open(path, flags, 0o640),
        )
        self._written, self._since = file.tell(), time.monotonic()
        return file

    @override
    def emit(self, record: logging.LogRecord) -> None:
        line = f"{self.format(record)}\n".encode("utf-8", "backslashreplace")
        try:
            too_old = time.monotonic() - self._since >= self._age_s_max
            if too_old or 0 < self._bytes_max <= self._written:
                self._rotate()
            self._written += len(line)
            self._file.write(line)
        except (OSError, ValueError):  # the disk is full, or the file is closed
            self.handleError(record)

    def _rotate(self) -> None:
        """Begins another file.

        If that fails, it continues with the old one and tries again at the next line.
        """
        if self._current is not None and self._current.exists():
            self._current.rename(self._stamped())
        old, self._file = self._file, self._open()
        old.close()
        if self._archives_max:
            archives = self._archives(Path(self._file.name))
            for path in archives[: len(archives) - max(self._archives_max, 0)]:
                path.unlink(missing_ok=True)

    def _archives(self, current: Path) -> list[Path]:
        """Returns the earlier files, the oldest first."""
        name = re.compile(rf"{re.escape(self._stem)}-(\d+){re.escape(self._extension)}")
        found = [
            (int(match[1]), path)
            for path in self._directory.iterdir()
            if (match := name.fullmatch(path.name)) and path != current
        ]
        return [path for _, path in sorted(found)]

    @override
    def close(self) -> None:
        self._file.close()
        super().close()


class Syslog(logging.Handler):
    """The machine's syslog (`enable_syslog`).

    Lines that it does not accept immediately are lost, because an agent must not stop when syslog does.
    """

    def __init__(self, facility: str, path: str = SYSLOG) -> None:
        """`facility` is one of `FACILITIES`."""
        super().__init__()
        self._facility, self._path = FACILITIES[facility.upper()], path
        self._socket: socket.socket | None = None

    @override
    def emit(self, record: logging.LogRecord) -> None:
        severity = next(code for level, code in _SEVERITIES if record.levelno >= level)
        head = f"<{self._facility << 3 | severity}>consul[{os.getpid()}]: "
        line = (head + self.format(record)).encode("utf-8", "backslashreplace")
        for _ in range(2):  # syslog may have been restarted
            try:
                if self._socket is None:
                    self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
                    self._socket.setblocking(False)
                    self._socket.connect(self._path)
                self._socket.send(line)
                return
            except BlockingIOError:
                return
            except OSError:
                self._disconnect()

    def _disconnect(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    @override
    def close(self) -> None:
        self._disconnect()
        super().close()
