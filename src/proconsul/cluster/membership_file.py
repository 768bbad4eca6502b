"""An agent's own copy of the membership record, which it needs before Raft has a leader.

A client has only the rows about its servers. A server appends its changes to a journal. The file and each
line state their version beside the rows, so no signature or digest covers it. All functions block.
"""

import logging
from pathlib import Path

import msgspec

from proconsul.domain.federation.membership import Membership
from proconsul.runtime.file_format import DAMAGE, FileFormat
from proconsul.runtime.journaled_file import JournaledFile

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
        rows: dict[str, str] = {}
        for change in _file(data_dir).changes():
            rows |= change.encode()
        saved = _FORMAT.read(data_dir / NAME)
        return Membership() if saved is None else saved.merged(Membership.decode(rows))
    except (OSError, *DAMAGE) as error:
        log.error("ignoring %s, which cannot be read: %s", data_dir / NAME, error)
        return Membership()


def write(data_dir: Path, membership: Membership) -> None:
    """Replaces the saved copy atomically and durably. Raises `OSError`."""
    _file(data_dir).replace(_encode(membership))


class Writer:
    """Saves successive versions."""

    def __init__(self, data_dir: Path) -> None:
        self._file = _file(data_dir)
        self._saved = Membership()

    def save(self, record: Membership) -> None:
        """Makes a later version of the record durable. Raises `OSError`."""
        if not self._file.append(_encode(record.since(self._saved))):
            self._file.replace(_encode(record))
        self._saved = record


def _file(data_dir: Path) -> JournaledFile[Membership]:
    return JournaledFile(data_dir / NAME, _FORMAT)


def _encode(record: Membership) -> bytes:
    rows = {key: msgspec.Raw(row) for key, row in record.encode().items()}
    return msgspec.json.encode(rows)
