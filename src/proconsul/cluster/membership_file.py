"""An agent's own copy of the membership record, which it needs before Raft has a leader (ADR 38).

A client has only the rows about its servers. A server appends its changes to a journal, with one JSON
object on each line (ADR 67). Merging is idempotent, so a line may be read twice. All functions block.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path

import msgspec

from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.runtime import atomic_file, portable, regular_file

log = logging.getLogger("proconsul.federation")

NAME = "membership.json"
JOURNAL = "membership.journal"


def read(data_dir: Path) -> Membership:
    """Returns the saved copy. It is empty if the file is missing or damaged, and Raft then supplies it."""
    try:
        changes = _read_journal(data_dir)  # It comes first, since a running server may compact it.
        return Membership.decode(_decode(regular_file.read(data_dir / NAME))).merged(changes)
    except FileNotFoundError:
        return Membership()
    except (OSError, ValueError, msgspec.DecodeError, DomainError) as error:
        log.error("ignoring %s, which cannot be read: %s", data_dir / NAME, error)
        return Membership()


def write(data_dir: Path, membership: Membership) -> int:
    """Replaces the saved copy atomically and durably, and returns its size in bytes. Raises `OSError`."""
    content = _encode(membership)
    atomic_file.write(data_dir / NAME, content.decode())
    (data_dir / JOURNAL).unlink(missing_ok=True)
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


def _read_journal(data_dir: Path) -> Membership:
    """Skips damaged lines, such as a crash may leave. The others do not depend on them."""
    rows: dict[str, str] = {}
    with suppress(FileNotFoundError):
        for line in regular_file.read(data_dir / JOURNAL).splitlines():
            try:
                rows |= Membership.decode(_decode(line)).encode()
            except (ValueError, msgspec.DecodeError, DomainError) as error:
                log.warning("skipping a damaged line of %s: %s", data_dir / JOURNAL, error)
    return Membership.decode(rows)


def _decode(content: bytes) -> dict[str, str]:
    rows = msgspec.json.decode(content, type=dict[str, msgspec.Raw])
    return {key: bytes(row).decode() for key, row in rows.items()}


def _encode(record: Membership) -> bytes:
    return msgspec.json.encode({key: msgspec.Raw(row) for key, row in record.encode().items()})
