"""Copies the rows that decide about access, and writes them into a snapshot's state before its restore.

These are the ACL tables, both forms of intentions, the config entries with the records of their directories,
and the tokens in prepared queries. The rows keep their indexes, so a check-and-set that began before the
restore still succeeds. `server.operator.access_differences` compares the same rows.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from proconsul.domain.federation.deletions import JOURNAL, PROMOTION_INDEXES
from proconsul.domain.federation.promotion import CONFLICTS, RECONCILED
from proconsul.domain.kv.sharing import record_key
from proconsul.domain.mesh.config_entries.directories import DIRECTORIES, DirectoryRecord
from proconsul.domain.mesh.intentions.types import FORMAT_KEY
from proconsul.domain.queries.types import PreparedQuery
from proconsul.state import config_entries, directories
from proconsul.state.acl import BOOTSTRAP
from proconsul.state.table import (
    AUTH_METHODS,
    BINDING_RULES,
    INTENTIONS,
    METADATA,
    POLICIES,
    QUERIES,
    ROLES,
    TOKENS,
    Table,
)
from proconsul.state.tables import CONFIG_ENTRIES, DIRECTORY_RECORDS, INTENTION_ENTRIES, Tables
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower

_TABLES: tuple[Table[Any], ...] = (POLICIES, ROLES, AUTH_METHODS, BINDING_RULES, TOKENS, INTENTIONS)
_INDEXES = (*(table.index for table in _TABLES), CONFIG_ENTRIES, INTENTION_ENTRIES)


def copy_access(live: Tables) -> Tables:
    """Returns tables with these rows as they are now, without derived ones. A thread may read them."""
    copy = Tables()
    copy.rows = {record: rows.copy() for record, rows in live.rows.items()}
    copy.config_entries = live.config_entries.copy()
    copy.unknown = live.unknown.copy()
    copy.kept = {record: rows.copy() for record, rows in live.kept.items()}
    copy.shared_prefixes = live.shared_prefixes.copy()
    copy.portable_records = live.portable_records.copy()
    copy.index = {
        name: live.index[name] for name in (BOOTSTRAP, DIRECTORY_RECORDS) if name in live.index
    }
    return copy


def keep_logins(present: Tables, tx: Transaction) -> None:
    """Replaces the tokens from logins by the present ones, even if their auth method is missing."""
    _keep_rows(present, tx, TOKENS, lambda token: bool(token.auth_method))


def keep_checkouts(present: Tables, tx: Transaction) -> None:
    """Keeps which checkout has last changed each entry, so that older ones stay outdated.

    The claims are the snapshot's, as the entries are.
    """
    saved = directories.stored_records(tx.t)
    for now in directories.stored_records(present).values():
        record = saved.get(now.id, DirectoryRecord(now.id))
        if record.checkouts != now.checkouts:
            directories.put(tx, replace(record, checkouts=now.checkouts))
            tx.bump(DIRECTORY_RECORDS)


def keep_access(present: Tables, tx: Transaction) -> None:
    """Replaces all rows that decide about access by the present ones. Raises `StateError`."""
    _keep_rows(present, tx, METADATA, lambda row: row.key == FORMAT_KEY)
    for table in _TABLES:
        _keep_rows(present, tx, table, lambda _: True)
    config_entries.replace_all(tx, present)
    _keep_records(present, tx, (DIRECTORIES.key(),))
    _keep_sharing(present, tx)
    for query in list(QUERIES.rows(tx.t).values()):
        if query.token and query.token != (token := present_token(present, query)):
            QUERIES.put(tx, replace(query, token=token))
    for name, index in present.index.items():
        tx.bump(name, index)
    for name in _INDEXES:  # the snapshot's indexes may be lower than those of the rows
        tx.bump(name)


def keep_promotions(present: Tables, tx: Transaction, *, with_journal: bool) -> None:
    """Keeps the conflicts of forced promotions, so that a restore neither ends nor repeats their review.

    The journal of deletions describes the ACLs and intentions, and so goes back only if access does.
    """
    kept = CONFLICTS.key(), RECONCILED.key()
    _keep_rows(present, tx, METADATA, lambda row: row.key.startswith(kept))
    if with_journal:
        _keep_records(present, tx, (JOURNAL.key(), PROMOTION_INDEXES.key()))


def present_token(present: Tables, query: PreparedQuery) -> str:
    """Returns the token with which a snapshot's query runs now. It is "" if that was deleted or changed."""
    now = QUERIES.rows(present).get(QUERIES.key(query))
    is_unchanged = now and (now.name, now.template) == (query.name, query.template)
    return now.token if now and is_unchanged and now.service.is_same(query.service) else ""


def _keep_rows(
    present: Tables, tx: Transaction, table: Table[Any], is_kept: Callable[[Any], bool]
) -> None:
    wanted = {key: row for key, row in table.rows(present).items() if is_kept(row)}
    names = set(map(table.name, wanted.values())) - {""}
    for key, row in list(table.rows(tx.t).items()):
        if is_kept(row) or table.name(row) in names:
            table.delete(tx, key)
    for key, row in wanted.items():
        table.insert(tx, row, present.unknown.get((table.record, key)))
    if wanted:
        tx.bump(table.index)


def _keep_records(present: Tables, tx: Transaction, prefix: tuple[str, ...]) -> None:
    for key in [key for key in tx.t.portable_records if key.startswith(prefix)]:
        tx.remove(tx.t.portable_records, key)
    for key, row in present.portable_records.items():
        if key.startswith(prefix):
            tx.put(tx.t.portable_records, key, row)


def _keep_sharing(present: Tables, tx: Transaction) -> None:
    """Lets the `shared-keys` entries that are newer than the snapshot serve its keys.

    Keys that came from an earlier primary may be missing in it, so their entry becomes suspended instead.
    """
    for prefix, record in present.shared_prefixes.items():
        is_complete = record.is_original and not record.has_changed_primary
        if is_complete and prefix not in tx.t.shared_prefixes:
            METADATA.put(tx, METADATA.rows(present)[go_lower(record_key(prefix))])
