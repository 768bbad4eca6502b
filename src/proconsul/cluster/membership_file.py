"""An agent's own copy of the membership record, which it needs before Raft has a leader.

A client has only the rows about its servers. A server appends its changes to a journal, with one JSON
object on each line. Merging is idempotent, so a line may be read twice. The file and each line
state their version beside the rows, so no signature or digest covers it. All functions block.
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from proconsul.domain.federation.membership import Membership
from proconsul.runtime import atomic_file, portable, regular_file
from proconsul.runtime.file_format import DAMAGE, FileFormat, keep_unreadable

log = logging.getLogger("proconsul.federation")

NAME = "membership.json"
JOURNAL = "membership.journal"


def _decode(content: bytes) -> Membership:
    rows = msgspec.json.decode(content, type=dict[str, msgspec.Raw])
    return Membership.decode({key: bytes(row).decode() for key, row in rows.items()})


_FORMAT = FileFormat(_decode)


def read(data_dir: Path) -> Membership:
    """Returns the saved copy. It is empty if the file is missing or unreadable, and Raft then supplies it."""
    try:
        # The journal comes first, since a running server may compact it.
        changes, faults = _read_journal(data_dir)
        for fault in faults:
            log.warning("skipping a damaged line of %s: %s", data_dir / JOURNAL, fault)
        saved = _FORMAT.read(data_dir / NAME)
        return Membership() if saved is None else saved.merged(changes)
    except (OSError, *DAMAGE) as error:
        log.error("ignoring %s, which cannot be read: %s", data_dir / NAME, error)
        return Membership()


def write(data_dir: Path, membership: Membership) -> int:
    """Replaces the saved copy atomically and durably, and returns its size in bytes. Raises `OSError`.

    An unreadable file is renamed and kept. So is a journal that `read` could not use as a whole.
    """
    journal = data_dir / JOURNAL
    saved = _FORMAT.read_or_keep(data_dir / NAME)
    content = _encode(membership)
    atomic_file.write(data_dir / NAME, content.decode())
    if journal.exists():
        try:
            faults = [f"{NAME} was not read"] if saved is None else _read_journal(data_dir)[1]
        except OSError as error:
            faults = [str(error)]
        if faults:
            keep_unreadable(journal, faults[0])
        journal.unlink(missing_ok=True)
    return len(content)


class Writer:
    """Saves successive versions. It compacts the journal before that outgrows the file."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._saved = Membership()
        self._free_bytes = 0
        """It is 0 at the start and after a failure, when the journal may end with a torn line."""

    def save(self, record: Membership) -> None:
        """Makes a later version of the record durable. Raises `OSError`."""
        free_bytes, self._free_bytes = self._free_bytes, 0
        line = _encode(record.since(self._saved)) + b"\n"
        if len(line) <= free_bytes and (self._data_dir / NAME).exists():
            self._append(line)
            self._free_bytes = free_bytes - len(line)
        else:
            self._free_bytes = write(self._data_dir, record)
        self._saved = record

    def _append(self, line: bytes) -> None:
        path = self._data_dir / JOURNAL
        if not path.exists():
            atomic_file.replace(path, line.decode())
            return
        with path.open("ab") as journal:
            journal.write(line)
            journal.flush()
            portable.sync_file(journal.fileno())


def _read_journal(data_dir: Path) -> tuple[Membership, list[str]]:
    """Returns the rows, and the errors of the lines that it has skipped. The others do not depend on them.

    A last line without its end is no error. A crash has interrupted it, so nothing has relied on it.
    """
    try:
        lines = regular_file.read(data_dir / JOURNAL).splitlines(keepends=True)
    except FileNotFoundError:
        lines = []
    rows: dict[str, str] = {}
    faults = []
    for line in lines:
        try:
            rows |= _FORMAT.parse(line).encode()
        except DAMAGE as error:
            if line.endswith(b"\n"):
                faults.append(str(error))
    return Membership.decode(rows), faults


def _encode(record: Membership) -> bytes:
    rows = {key: msgspec.Raw(row) for key, row in record.encode().items()}
    return _FORMAT.stamped(msgspec.json.encode(rows))
