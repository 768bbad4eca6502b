"""A JSON file with a journal of later changes beside it, so that a write costs as much as its change.

The journal of `NAME.json` is `NAME.journal`. Each line has the format of the file, and the reader merges it
into the file's value. Merging must be idempotent: a crash between replacing the file and deleting the
journal leaves lines that the file already contains. All methods block, and may raise `OSError`.
"""

import logging
from pathlib import Path

from proconsul.runtime import atomic_file, portable, regular_file
from proconsul.runtime.file_format import DAMAGE, FileFormat, keep_unreadable

log = logging.getLogger("proconsul.agent")


class JournaledFile[T]:
    """The journal never outgrows the file, so compacting at most triples the bytes of all changes."""

    def __init__(self, path: Path, file_format: FileFormat[T], journal_bytes: int = 0) -> None:
        """The journal of a smaller file may still grow to `journal_bytes`."""
        self.path = path
        self._journal_bytes = journal_bytes
        self._journal = path.with_suffix(".journal")
        self._format = file_format
        self._free_bytes = 0
        """It is 0 at the start and after a failure, when the journal may end with a torn line."""

    def changes(self) -> list[T]:
        """Returns the lines of the journal. Damaged ones are logged and skipped."""
        changes, faults = self._read_journal()
        for fault in faults:
            log.warning("skipping a damaged line of %s: %s", self._journal, fault)
        return changes

    def append(self, content: bytes) -> bool:
        """Makes a change durable. Returns False if the caller must `replace` the file instead."""
        free_bytes, self._free_bytes = self._free_bytes, 0
        line = self._format.stamped(content) + b"\n"
        if len(line) > free_bytes or not self.path.exists():
            return False
        if self._journal.exists():
            with self._journal.open("ab") as journal:
                journal.write(line)
                journal.flush()
                portable.sync_file(journal.fileno())
        else:
            atomic_file.replace(self._journal, line.decode())
        self._free_bytes = free_bytes - len(line)
        return True

    def replace(self, content: bytes) -> None:
        """Replaces the file atomically and durably, and then removes the journal.

        An unreadable file is renamed and kept. So is a journal that could not be used as a whole.
        """
        self._free_bytes = 0
        saved = self._format.read_or_keep(self.path)
        content = self._format.stamped(content)
        atomic_file.write(self.path, content.decode())
        if self._journal.exists():
            try:
                is_alone = saved is None
                faults = [f"{self.path.name} was not read"] if is_alone else self._read_journal()[1]
            except OSError as error:
                faults = [str(error)]
            if faults:
                keep_unreadable(self._journal, faults[0])
            self._journal.unlink(missing_ok=True)
        self._free_bytes = max(len(content), self._journal_bytes)

    def delete(self) -> None:
        """Deletes the journal and the file."""
        self._journal.unlink(missing_ok=True)
        self.path.unlink(missing_ok=True)

    def _read_journal(self) -> tuple[list[T], list[str]]:
        """Returns the changes, and the errors of the lines that it has skipped.

        A last line without its end is no error. A crash has interrupted it, so nothing has relied on it.
        """
        try:
            lines = regular_file.read(self._journal).splitlines(keepends=True)
        except FileNotFoundError:
            lines = []
        changes = []
        faults = []
        for line in lines:
            try:
                changes.append(self._format.parse(line))
            except DAMAGE as error:
                if line.endswith(b"\n"):
                    faults.append(str(error))
        return changes, faults
