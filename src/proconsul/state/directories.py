"""The command that changes several config entries and a directory's record at once.

The command also changes the intention rows of the entries' destinations. It is conditional on the index and
the owner of each entry, and on the record's revision.

The docstring of `gitops` has the design.
"""

from msgspec.structs import replace

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.directories import (
    DELETIONS_MAX,
    DIRECTORIES,
    DIRECTORIES_MAX,
    EXPORTS_MAX,
    RECORD_BYTES_MAX,
    SUPERSEDED_MAX,
    ChangedEntry,
    Checkout,
    DirectoryRecord,
    EntryClaim,
)
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.transaction import (
    KEEP,
    EntryTransaction,
    TransactionChange,
)
from proconsul.state import config_entries, connect, final_state, records
from proconsul.state.errors import StateError
from proconsul.state.table import INTENTIONS
from proconsul.state.tables import DIRECTORY_RECORDS, Tables
from proconsul.state.transaction import Transaction


def stored_records(t: Tables) -> dict[str, DirectoryRecord]:
    """Returns the records of all directories, by their IDs."""
    prefix = DIRECTORIES.key()
    rows = (row for key, row in sorted(t.portable_records.items()) if key.startswith(prefix))
    return {record.id: record for record in (DIRECTORIES.decode(row.value) for row in rows)}


def is_current(t: Tables, request: EntryTransaction) -> bool:
    """Returns True if the entries and their claims are still as the request expects them."""
    stored = stored_records(t)
    if stored.get(request.directory, DirectoryRecord()).revision != request.revision:
        return False
    owners = {_key_of(claim): record.id for record in stored.values() for claim in record.claims}
    for change in request.changes:
        entry = config_entries.find(t, change.kind, change.name)
        index = entry.modify_index if entry else 0
        if (index, owners.get(change.key, "")) != (change.modify_index, change.owner):
            return False
    return True


def apply(tx: Transaction, request: EntryTransaction) -> bool:
    """Makes all changes. Returns False, and makes none, if a condition of the request fails.

    Raises `StateError` if the final state is invalid. The leader has checked that, but another write may have
    come in between.
    """
    if not is_current(tx.t, request):
        return False
    changes = [change for change in request.changes if change.op != KEEP]
    changes.sort(key=lambda change: config_entries.change_rank(change.op, change.kind))
    replaced = {change.key: tx.t.config_entries.get(change.key) for change in changes}
    for change in changes:
        _change_entry(tx, change)
    for key, reason in final_state.misfits(tx.t, replaced):
        raise StateError(f"{' '.join(key)}: {reason}")
    _change_records(tx, request)
    return True


def _change_entry(tx: Transaction, change: TransactionChange) -> None:
    if (
        change.kind == c.SERVICE_INTENTIONS
    ):  # The entry stands for the rows, too (docs/design/envoy.md).
        for row in tx.t.rows_to(change.name):
            INTENTIONS.delete(tx, INTENTIONS.key(row))
    config_entries.replace_unchecked(tx, change.kind, change.name, change.entry)


def _change_records(tx: Transaction, request: EntryTransaction) -> None:
    """An empty record stays, since it tells a directory that its export has been applied."""
    stored = stored_records(tx.t)
    if request.directory not in stored and len(stored) >= DIRECTORIES_MAX:
        _drop_empty(tx, stored)
    changed = {change.key for change in request.changes}
    for record_id in sorted({request.directory, *(row.owner for row in request.changes)} - {""}):
        record = stored.get(record_id, DirectoryRecord(record_id))
        claims = [claim for claim in record.claims if _key_of(claim) not in changed]
        if record_id == request.directory:
            claims += (change.claim for change in request.changes if change.claim)
            exports = dict.fromkeys(filter(None, (*record.exports, request.export)))
            record = replace(
                record,
                revision=request.next_revision,
                taken_over=(),
                exports=tuple(exports)[-EXPORTS_MAX:],
                checkouts=_with_checkout(record.checkouts, request.checkout, claims),
                superseded=_superseded_after(record, request),
            )
        else:
            lost = (claim for claim in record.claims if _key_of(claim) in changed)
            checkouts = record.checkouts if request.checkout else ()
            record = replace(record, taken_over=(*record.taken_over, *lost), checkouts=checkouts)
        if not request.keeps_superseded:
            record = replace(record, superseded=())
        put(tx, replace(record, claims=tuple(sorted(claims, key=_key_of))))
    tx.bump(DIRECTORY_RECORDS)
    tx.touch(DIRECTORY_RECORDS)


def _with_checkout(
    earlier: tuple[Checkout, ...], new: Checkout | None, claims: list[EntryClaim]
) -> tuple[Checkout, ...]:
    """Lists each entry only under the last checkout that has changed it, and forgets the oldest deletions."""
    if new is None:
        return ()
    checkouts = (*earlier, new)
    last = {_key_of(entry): at for at, row in enumerate(checkouts) for entry in row.entries}
    deleted = sorted(last.keys() - set(map(_key_of, claims)), key=lambda key: (last[key], key))
    for key in deleted[:-DELETIONS_MAX]:
        del last[key]
    trimmed = (
        replace(row, entries=[each for each in row.entries if last.get(_key_of(each)) == at])
        for at, row in enumerate(checkouts)
    )
    return tuple(row for row in trimmed if row.entries)


def _superseded_after(record: DirectoryRecord, request: EntryTransaction) -> tuple[EntryClaim, ...]:
    """Adds the versions that the request replaces, each once, and forgets the oldest ones."""
    digests = {_key_of(claim): claim.digest for claim in record.claims}
    replaced = dict.fromkeys(
        EntryClaim(change.kind, change.name, digests.get(change.key, ""))
        for change in request.changes
        if digests.get(change.key, "") != (change.claim.digest if change.claim else "")
        # Before its first apply, a directory had no version without the entry.
        and record.revision
    )
    kept = (version for version in record.superseded if version not in replaced)
    return (*kept, *replaced)[-SUPERSEDED_MAX:]


def _drop_empty(tx: Transaction, stored: dict[str, DirectoryRecord]) -> None:
    empty = [record.id for record in stored.values() if not record.claims]
    if not empty:
        raise StateError(f"at most {DIRECTORIES_MAX} directories can have entries: combine some")
    for record_id in empty:
        connect.delete_provider_state(tx, DIRECTORIES.key(record_id))


def put(tx: Transaction, record: DirectoryRecord) -> None:
    """Stores a record. Raises `StateError` if it is too large."""
    value = DIRECTORIES.encode(record)
    if len(value.encode()) > RECORD_BYTES_MAX:
        raise StateError(f"{len(record.claims)} entries are too many for one directory: split it")
    connect.set_provider_state(tx, records.message(DIRECTORIES.key(record.id), value))


def _key_of(claim: EntryClaim | ChangedEntry) -> tuple[str, str]:
    return entry_key(claim.kind, claim.name)
