"""Log outputs besides the terminal: rotated files with Consul's names, the journal, and syslog."""

import errno
import logging
import os
import re
import socket
import stat
import sys
import syslog
import time
from contextlib import suppress
from pathlib import Path
from typing import TextIO, override

from proconsul.runtime import portable, systemd
from proconsul.util.errors import ConfigError

SYSLOG = "/dev/log"
FACILITIES = {
    "KERN": 0, "USER": 1, "MAIL": 2, "DAEMON": 3, "AUTH": 4, "SYSLOG": 5, "LPR": 6, "NEWS": 7, "UUCP": 8,
    "CRON": 9, "AUTHPRIV": 10, "FTP": 11, **{f"LOCAL{number}": 16 + number for number in range(8)},
}  # fmt: skip
"""`syslog_facility` -> the code of RFC 3164."""
_STREAMS = {"/dev/stdout": 1, "/dev/stderr": 2}
"""Under systemd these are sockets, which cannot be opened by name."""

_SEVERITIES = (
    (logging.ERROR, syslog.LOG_ERR),
    (logging.WARNING, syslog.LOG_WARNING),
    (logging.INFO, syslog.LOG_NOTICE),
    (logging.DEBUG, syslog.LOG_INFO),
    (0, syslog.LOG_DEBUG),
)
"""The syslog severity for each minimum level, as in Consul's `logging/syslog.go`."""


class RotatingFile:
    """A file of lines that is renamed to `NAME-TIMESTAMP.EXT` when it is too large or too old.

    Pipes and devices are never rotated. All methods may block, and raise `OSError`.
    """

    def __init__(
        self,
        path: Path,
        *,
        bytes_max: int,
        age_s_max: float,
        archives_max: int,
        mode: int | None = None,
    ) -> None:
        """A limit of 0 is none, and `archives_max` -1 keeps no old file. `mode` overrides the umask."""
        self._path = path
        self._suffix = path.suffix or ".log"
        self._bytes_max = bytes_max
        self._age_s_max = age_s_max
        self._archives_max = archives_max
        self._mode = mode
        self._fd = -1
        self._size = 0
        self._since = 0.0
        self.is_regular = False

    def _stamped(self) -> Path:
        return self._path.with_name(f"{self._path.stem}-{time.time_ns()}{self._suffix}")

    def open(self) -> None:
        """Opens the current file for appending. If that fails, the previous one stays open."""
        path = self._path
        stream = _STREAMS.get(str(path))
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
        fd = os.dup(stream) if stream else os.open(path, flags, self._mode or 0o640)
        self.close()
        self._fd = fd
        status = os.fstat(fd)
        self._size = status.st_size
        self._since = time.monotonic()
        self.is_regular = not stream and stat.S_ISREG(status.st_mode)
        if self.is_regular and self._mode and self._mode != stat.S_IMODE(status.st_mode):
            os.fchmod(fd, self._mode)
        if self.is_regular and self._size:
            with suppress(OSError), path.open("rb") as file:
                if (
                    os.pread(file.fileno(), 1, self._size - 1) != b"\n"
                ):  # a crash has cut the last line
                    self._size += os.write(fd, b"\n")

    def is_open(self) -> bool:
        """Returns False also if another program has moved, deleted or truncated the file."""
        if self._fd < 0 or not self.is_regular:
            return self._fd >= 0
        try:
            status = self._path.stat()
        except FileNotFoundError:
            return False
        return os.path.samestat(status, os.fstat(self._fd)) and status.st_size >= self._size

    def capacity(self, limit: int) -> int:
        """Returns how many bytes fit into the file that the next write goes to, but at most `limit`."""
        left = self._bytes_max - self._size
        return min(limit, left if left > 0 else self._bytes_max or limit)

    def write(self, lines: bytes) -> None:
        """Appends all lines, or none if the disk is full. A rotation that fails is tried again next time."""
        is_old = 0 < self._age_s_max <= time.monotonic() - self._since
        if self.is_regular and self._size and (is_old or 0 < self._bytes_max <= self._size):
            self._rotate()
        written = 0
        try:
            while written < len(lines):
                written += os.write(self._fd, lines[written:])
        except OSError:
            if written and self.is_regular:
                with suppress(OSError):
                    os.ftruncate(self._fd, os.fstat(self._fd).st_size - written)
            raise
        self._size += written

    def sync(self) -> None:
        """Waits until the current file is on disk."""
        if self.is_regular:
            portable.sync_file(self._fd)

    def _rotate(self) -> None:
        if self._path.exists():
            self._path.rename(self._stamped())
        self.open()
        if self._archives_max:
            for path in self._archives()[max(self._archives_max, 0) :]:
                path.unlink(missing_ok=True)

    def _archives(self) -> list[Path]:
        """Returns the earlier files, the newest first."""
        name = re.compile(rf"{re.escape(self._path.stem)}-(\d{{19}}){re.escape(self._suffix)}")
        paths = self._path.parent.iterdir()
        return sorted((path for path in paths if name.fullmatch(path.name)), reverse=True)

    def close(self) -> None:
        """Closes the file if it is open. Never raises."""
        fd = self._fd
        self._fd = -1
        self.is_regular = False
        with suppress(OSError):
            os.close(fd)


class LogFile(logging.Handler):
    """The agent's log in a `RotatingFile`. A path that ends with a slash gets the name `consul.log`."""

    def __init__(self, path: str, *, bytes_max: int, age_s_max: float, archives_max: int) -> None:
        """Raises `ConfigError`."""
        super().__init__()
        self._is_failing = False
        directory, name = os.path.split(path)
        self._file = RotatingFile(
            Path(directory, name or "consul.log"),
            bytes_max=bytes_max,
            age_s_max=age_s_max,
            archives_max=archives_max,
        )
        try:
            self._file.open()
        except OSError as error:
            raise ConfigError(
                f"log_file: cannot write {error.filename}: {error.strerror}. Its directory must exist and"
                " belong to the agent's user"
            ) from error

    @override
    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._file.write(f"{self.format(record)}\n".encode("utf-8", "backslashreplace"))
        except OSError as error:  # the disk is full, or the file is closed
            if not self._is_failing:
                with suppress(OSError):
                    sys.stderr.write(f"log_file: lines are lost until it can be written: {error}\n")
            self._is_failing = True
        else:
            self._is_failing = False

    @override
    def close(self) -> None:
        self._file.close()
        super().close()


def _severity(record: logging.LogRecord) -> int:
    return next(code for level, code in _SEVERITIES if record.levelno >= level)


class SystemdJournal(logging.StreamHandler[TextIO]):
    """A stream that leads to systemd's journal, so that `journalctl -p` can select by level."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        # journalctl would show notices in bold.
        is_usual = record.levelno == logging.INFO
        return systemd.with_priority(
            syslog.LOG_INFO if is_usual else _severity(record), super().format(record)
        )


class Syslog(logging.Handler):
    """The machine's syslog (`enable_syslog`).

    Lines that it does not accept immediately are lost, because an agent must not stop when syslog does.
    """

    def __init__(self, facility: str, path: str = SYSLOG) -> None:
        """`facility` is one of `FACILITIES`."""
        super().__init__()
        self._facility = FACILITIES[facility.upper()]
        self._path = path
        self._socket: socket.socket | None = None

    @override
    def emit(self, record: logging.LogRecord) -> None:
        head = f"<{self._facility << 3 | _severity(record)}>consul[{os.getpid()}]: "
        line = (head + self.format(record)).encode("utf-8", "backslashreplace")
        for _ in range(2):  # syslog may have been restarted
            try:
                self._send(line)
                return
            except BlockingIOError:
                return
            except OSError:
                self._disconnect()

    def _send(self, line: bytes) -> None:
        connection = self._socket = self._socket or self._connect()
        if connection.type == socket.SOCK_STREAM:  # There, a line break ends a message.
            line = line.replace(b"\n", b"\\n") + b"\n"
        if connection.send(line) < len(line):
            self._disconnect()  # The next line must not continue this one.

    def _connect(self, kind: int = socket.SOCK_DGRAM) -> socket.socket:
        """Most daemons take datagrams, but syslog-ng is often set up with a stream."""
        connection = socket.socket(socket.AF_UNIX, kind)
        try:
            connection.setblocking(False)
            connection.connect(self._path)
        except OSError as error:
            connection.close()
            if error.errno == errno.EPROTOTYPE and kind == socket.SOCK_DGRAM:
                return self._connect(socket.SOCK_STREAM)
            raise
        return connection

    def _disconnect(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    @override
    def close(self) -> None:
        self._disconnect()
        super().close()
