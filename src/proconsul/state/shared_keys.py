"""Applies the command that changes copies of shared keys, and refuses all other writes to them.

No key of a copy is locked, so the end of a session never changes one.

See docs/design/replication.md.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from proconsul.domain.kv import types as domain
from proconsul.domain.kv.sharing import (
    KeyCopyRequest,
    PrefixChange,
    SharedPrefix,
    overlaps,
    read_only_message,
    record_key,
)
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.state import kv
from proconsul.state.errors import StateError
from proconsul.state.table import METADATA
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction


def written_prefixes(t: Tables, verb: str, key: str) -> Iterator[SharedPrefix]:
    """Yields the records of the shared prefixes that a write could change."""
    for prefix, record in t.shared_prefixes.items():
        if overlaps(key, prefix) if verb == domain.KV_DELETE_TREE else key.startswith(prefix):
            yield record


def refuse_write_to_copy(t: Tables, verb: str, key: str) -> None:
    """Raises `StateError` if a write could change a copy."""
    for record in written_prefixes(t, verb, key):
        if not record.is_original:
            raise StateError(read_only_message(record.prefix, record.version.primary))


def stamp_of(t: Tables, prefix: str) -> list[int]:
    """Returns a value that changes with any key under the prefix."""
    return [t.kvs.count(prefix), t.kvs.newest(prefix)]


def apply(tx: Transaction, parts: Sequence[KeyCopyRequest]) -> bool:
    """Applies all parts of a command. Returns False, and changes nothing, unless the keys are as expected."""
    changes = [change for part in parts for change in part.prefixes or ()]
    if any(row.expected and row.expected != stamp_of(tx.t, row.prefix) for row in changes):
        return False
    for change in changes:
        _write_record(tx, change)
    for part in parts:
        for key in part.deleted or ():
            kv.delete(tx, key)
        for row in part.rows or ():
            entry = domain.DirEntry(key=row.key, flags=row.flags, raw_value=row.raw_value)
            kv.set_entry(tx, entry)
    return True


def _write_record(tx: Transaction, change: PrefixChange) -> None:
    key = record_key(change.prefix)
    if not change.record:
        METADATA.delete(tx, key)
        return
    METADATA.put(tx, SystemMetadataEntry(key, change.record))
    record = tx.t.shared_prefixes.get(change.prefix)
    if record and not record.is_original:
        for locked in tx.t.locks.part(change.prefix):
            if row := tx.t.kvs.get(locked):
                kv.set_entry(tx, replace(row, session=""), update_session=True)
