"""The change from rows to entries in the state, and snapshots that Consul 1.9 and later restore safely.

Consul ignores entries until it has migrated, and its migration overwrites them with the rows. A snapshot
with entries therefore always shows Consul the migrated state. Our own records travel in a field that
Consul drops, so that we restore exactly what was saved (docs/design/envoy.md).

                             not migrated                                     migrated
    stored                   rows, or the entry of a destination that has     entries
                             ever needed one
    a new intention is       a source if it has permissions or its            a source
                             destination has an entry, and otherwise a row
    entries in the log       have a type that Consul skips                    have Consul's type and rules
    servers of Consul 1.8    may join while there are no entries, which       may not join
                             are then refused

The primary migrates once any datacenter has a server of Consul 1.9 or later, and secondaries follow. A
datacenter waits while it has a server of 1.8. So a federation that has met only 1.8 can go back, after its
entries are replaced by rows. After the migration, going back needs an earlier snapshot.

Rows for `db` and for `DB` become one entry, with the denials of both and the allowances of one. Until then,
writing that entry is refused. If Consul migrates a snapshot by itself, it turns the namespace `*` into
`default`, which can change the precedence.
"""

from collections.abc import Iterator

from msgspec import Raw

from proconsul.compat.releases import Release
from proconsul.domain.base import NIL, GoStruct, bytes_of, encode, raw_bytes
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.codec.unknown_fields import encode_whole
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.messages import open_request, snapshot_record
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions.entries import (
    as_entries,
    for_consul,
    has_later_matchers,
    without_conditions,
)
from proconsul.domain.mesh.intentions.types import FORMAT_ENTRIES, FORMAT_KEY
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.state import config_entries, intention_index
from proconsul.state.intention_graph import misfit
from proconsul.state.table import INTENTIONS, METADATA
from proconsul.state.tables import CONFIG_ENTRIES, INTENTION_ENTRIES, Tables
from proconsul.state.transaction import Transaction
from proconsul.wire.msgpack_depth import cut_deep_values

_BEGUN = "intention-migration"
"""The index at which a leader last wrote an entry in Consul's way, before the end of the migration."""


class _Carrier(GoStruct, frozen=True, gc=False):
    """Consul reads this as a row of system metadata, by default the one that ends the migration."""

    key: str = FORMAT_KEY
    value: str = FORMAT_ENTRIES
    original: Raw = NIL
    """A whole record, with its type byte."""


class _Substitute(GoStruct, frozen=True, gc=False):
    is_substitute: bool = False


def migrated_entries(tables: Tables) -> Iterator[c.ServiceIntentionsConfigEntry]:
    """Returns the entries that a migration would leave now. Each is converted when it is needed.

    Permissions that lack their protocol or JWT provider become denials, because Consul refuses them.
    """
    if tables.intentions_migrated:
        return iter(tables.intention_entries())
    others = dict(tables.config_entries)
    return (
        without_conditions(entry)
        if misfit(entry, lambda *key: others.get(entry_key(*key)))
        else entry
        for entry in _merged(tables)
    )


def _merged(tables: Tables) -> Iterator[c.ServiceIntentionsConfigEntry]:
    rows = [] if tables.intentions_migrated else list(INTENTIONS.rows(tables).values())
    return as_entries(rows, tables.intention_entries())


def _looks_migrated(tables: Tables) -> bool:
    """True if the state is not migrated, but Consul would read its snapshot as migrated."""
    is_plain = tables.intentions_migrated or _BEGUN in tables.index
    return not is_plain and bool(tables.intention_entries())


def catch_up(tx: Transaction) -> None:
    """Call before a command of Consul 1.9 or later, whose leader may have restored such a snapshot."""
    if _looks_migrated(tx.t):
        for entry in _merged(tx.t):
            key = entry_key(entry.KIND, entry.name)
            intention_index.note_entry(tx, entry.name, tx.t.config_entries.get(key), entry)
            tx.put(tx.t.config_entries, key, entry)
        finish(tx)


def apply_entry(tx: Transaction, body: bytes) -> bool | None:
    """Applies Consul's command for config entries. With intentions, it is a step of the migration."""
    if not tx.t.intentions_migrated and open_request(body)[1] == c.SERVICE_INTENTIONS:
        catch_up(tx)
        tx.bump(_BEGUN)
    return config_entries.apply(tx, body)


def finish(tx: Transaction) -> None:
    """Deletes all rows, and marks the state as migrated (Consul's operation `delete-all`)."""
    for key in list(INTENTIONS.rows(tx.t)):
        INTENTIONS.delete(tx, key)
    for index in (INTENTIONS.index, CONFIG_ENTRIES):
        tx.bump(index)
        tx.touch(index)
    tx.touch(INTENTION_ENTRIES)
    METADATA.put(tx, SystemMetadataEntry(FORMAT_KEY, FORMAT_ENTRIES))


def adapt_records(
    tables: Tables, groups: list[Iterator[tuple[MessageType, bytes]]], reader: Release
) -> list[Iterator[tuple[MessageType, bytes]]]:
    """Returns the records of a snapshot. If `reader` would misread the intentions, it gets substitutes."""
    if not _looks_migrated(tables) and not any(
        source.datacenter
        or scope_of(source)
        or has_later_matchers(source.permissions or (), reader)
        for entry in tables.intention_entries()
        for source in entry.sources or ()
    ):
        return groups
    structs = (
        encode_whole(for_consul(e, reader), {b"IsSubstitute": True}) for e in _merged(tables)
    )
    substitutes = (
        (MessageType.CONFIG_ENTRY, snapshot_record(c.SERVICE_INTENTIONS, s)) for s in structs
    )
    return [*(map(_hidden, group) for group in groups), substitutes]


def _hidden(record: tuple[MessageType, bytes]) -> tuple[MessageType, bytes]:
    type_, body = record
    if type_ is MessageType.INTENTION or (
        type_ is MessageType.CONFIG_ENTRY and open_request(body)[1] == c.SERVICE_INTENTIONS
    ):
        return MessageType.SYSTEM_METADATA, encode(
            _Carrier(original=raw_bytes(bytes((type_,)) + body))
        )
    return record


def hide_own_kind(reader: Release, record: tuple[MessageType, bytes]) -> tuple[MessageType, bytes]:
    """Wraps the record of an entry whose kind `reader` lacks, since its leader would panic in a restore."""
    type_, body = record
    if reader.has(c.ENTRY_TYPES[kind := open_request(body)[1]].NEEDS):
        return record
    return hide_from_consul("dropped-kind", kind, bytes((type_,)) + body)


def hide_from_consul(key: str, value: str, record: bytes) -> tuple[MessageType, bytes]:
    """Wraps a record with its type byte. Consul restores a row of system metadata in its place."""
    return MessageType.SYSTEM_METADATA, encode(_Carrier(key, value, raw_bytes(record)))


def original_record(record: bytes) -> bytes:
    """Reverses `adapt_records` for one record with its type byte. Returns b"" for a substitute."""
    if record[0] == MessageType.SYSTEM_METADATA:
        return bytes_of(decode_large(cut_deep_values(record)[1:], _Carrier).original) or record
    if record[0] == MessageType.CONFIG_ENTRY and b"IsSubstitute" in record:
        return (
            b"" if decode_large(open_request(record[1:])[2], _Substitute).is_substitute else record
        )
    return record
