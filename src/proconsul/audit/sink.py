"""Writes audit events on a thread of its own, so that a full or hanging disk delays no request.

Events wait in a bounded queue until they are written. Those that do not fit are counted, and one line with
their number takes their place.

Denied and failed requests get only half of the queue. An agent starts with a full disk, but not with a path
that it may not write to. After a crash, a `start` follows without a `stop`, and events may be missing.
"""

import errno
import os
import select
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from proconsul.settings.telemetry import AuditSink
from proconsul.telemetry.log_outputs import RotatingFile
from proconsul.util.errors import ConfigError
from proconsul.util.exhaustion import NO_SPACE
from proconsul.util.refusal import Refusal

QUEUE_BYTES_MAX = 16 << 20
"""About 25,000 events. Anybody can cause a denial, so unsuccessful requests get only half of it."""
BATCH_BYTES = 256 * 1024
BATCH_S = 0.01
RETRY_S = SYNC_S = 1.0
HANGING_S = 5.0
WAIT_S = 2.0
"""How long the start and the end of an agent wait for the disk."""


class AuditFileSink:
    """One destination. Only `open` and `close` block."""

    def __init__(self, settings: AuditSink, gap_line: Callable[[int], bytes]) -> None:
        """`gap_line(count)` returns the line that stands for lost events. The thread calls it."""
        self.settings = settings
        self._gap_line = gap_line
        self._file = RotatingFile(
            Path(settings.path),
            bytes_max=settings.rotate_bytes,
            age_s_max=settings.rotate_duration_s,
            archives_max=settings.rotate_max_files,
            mode=settings.mode,
        )
        self.written = self.lost = 0
        self._changed = threading.Condition()
        """Guards the queue and its counts. It is never held during I/O."""
        self._lines: deque[bytes] = deque()
        self._bytes = 0
        self._gap = 0
        """Lost events that no line reports yet."""
        self._error: OSError | None = None
        self._busy_since: float | None = None
        self._sync_at: float | None = None
        """None while everything that was written is on disk."""
        self._has_tried = threading.Event()
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="audit", daemon=True)

    def open(self) -> None:
        """Starts writing. Raises `ConfigError` if the path is unusable, but not if its disk is full."""
        self._thread.start()
        self._has_tried.wait(WAIT_S)
        if (error := self._error) and error.errno not in {*NO_SPACE, errno.EIO}:
            raise ConfigError(
                f'audit.sink "{self.settings.name}": cannot write {self.settings.path}: {error.strerror}. '
                "Its directory must belong to the agent's user. Under systemd, use /var/log/proconsul or "
                "add the directory to ReadWritePaths"
            )

    def put(self, line: bytes, *, has_priority: bool) -> None:
        """Queues a line with its line break, or counts it as lost."""
        with self._changed:
            if self._bytes >= (QUEUE_BYTES_MAX if has_priority else QUEUE_BYTES_MAX // 2):
                self.lost += 1
                self._gap += 1
                return
            self._lines.append(line)
            self._bytes += len(line)
            self._changed.notify()

    def problem(self) -> Refusal | None:
        """Returns why nothing is being written, or None."""
        since = self._busy_since
        error = self._error
        if since is not None and time.monotonic() - since > HANGING_S:
            return Refusal("the disk does not respond")
        return None if error is None else Refusal(error.strerror or str(error))

    def close(self) -> None:
        """Writes the queued events. Those that the disk does not accept in `WAIT_S` count as lost."""
        with self._changed:
            self._closing.set()
            self._changed.notify()
        if self._thread.is_alive():
            self._thread.join(WAIT_S)
        self.lost += len(self._lines)

    def _run(self) -> None:
        while True:
            is_closing = self._closing.is_set()
            self._busy_since = time.monotonic()
            due = self.written + len(self._lines)
            try:
                self._write_batch()
                self._error = None
            except OSError as error:
                self._error = error
                self._file.close()  # deleting an open file would free no space
            self._busy_since = None
            self._has_tried.set()
            if is_closing and (self._error or not self._lines):
                self._file.close()
                return
            if self._error:
                self._closing.wait(RETRY_S)
            elif self.written >= due:
                self._closing.wait(BATCH_S)
                with self._changed:
                    timeout_s = None if self._sync_at is None else SYNC_S
                    self._changed.wait_for(lambda: self._lines or self._closing.is_set(), timeout_s)

    def _write_batch(self) -> None:
        file = self._file
        if not file.is_open():
            with suppress(FileExistsError):
                os.makedirs(directory := Path(self.settings.path).parent)
                readers = self.settings.mode & 0o044
                directory.chmod(0o700 | readers | readers >> 2)
            file.open()
        if self._lines:
            # The agent's own log may share a pipe, and only short writes to it are atomic.
            batch = self._peek(file.capacity(BATCH_BYTES) if file.is_regular else select.PIPE_BUF)
            file.write(b"".join(batch))
            self._remove(len(batch))
            self._sync_at = self._sync_at or time.monotonic() + SYNC_S
        is_last = self._closing.is_set() and not self._lines
        if self._sync_at is not None and (is_last or time.monotonic() >= self._sync_at):
            self._sync_at = None
            file.sync()

    def _peek(self, size: int) -> list[bytes]:
        """Returns the oldest lines that fit into `size` bytes, but at least one."""
        batch: list[bytes] = []
        with self._changed:
            for line in self._lines:
                if (size := size - len(line)) < 0 and batch:
                    break
                batch.append(line)
        return batch

    def _remove(self, count: int) -> None:
        with self._changed:
            self._bytes -= sum(len(self._lines.popleft()) for _ in range(count))
            self.written += count
            if self._gap and self._bytes < QUEUE_BYTES_MAX:
                self.put(self._gap_line(self._gap), has_priority=True)
                self._gap = 0
