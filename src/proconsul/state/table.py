"""Tables whose rows go into snapshots as they are, one record for each row.

A row is the struct from `domain` that RPC and HTTP use as well. It is decoded once: when a command is
applied, or when a snapshot is restored. Fields that a later version of Consul wrote and that our struct
lacks are kept in `Tables.unknown` under the row's key. Readers never see them. Snapshots give them back
(`domain.codec.unknown_fields`). So a command is applied like this:

    request, unknown = decode_whole(body, ACLPolicyBatchSetRequest)
    for policy, rest in each_with_unknown(request.policies, unknown, b"Policies"):
        POLICIES.put(tx, policy, rest)

To keep another type of rows, add a `Table` here and its type to `TableRow`.
"""

from collections.abc import Callable, Iterator
from typing import Any

from msgspec import Struct

from proconsul.domain.acl.types import (
    ACLAuthMethod,
    ACLBindingRule,
    ACLPolicy,
    ACLRole,
    ACLToken,
)
from proconsul.domain.base import GoStruct
from proconsul.domain.codec.unknown_fields import Unknown, decode_whole, encode_whole
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.queries.types import PreparedQuery
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.state import intention_index, kv
from proconsul.state.keys import uuid_key
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from proconsul.util.errors import WireError
from proconsul.util.gocase import go_lower

type TableRow = (
    ACLToken
    | ACLPolicy
    | ACLRole
    | ACLBindingRule
    | ACLAuthMethod
    | Intention
    | PreparedQuery
    | SystemMetadataEntry
)


class Table[Row: TableRow](Struct, frozen=True):
    """How the rows of one type are kept. The rows themselves are in `Tables`."""

    record: MessageType
    """The type of its records in snapshots."""
    type: type[Row]
    noun: str
    """What errors call a row."""
    index: str
    """Its name in the table of indexes, and the key that its readers watch. One row has (index, key)."""
    key: Callable[[Row], str]
    name: Callable[[Row], str] = lambda _: ""
    """Another key, which no other row may have; "" for a row without one."""
    note: Callable[[Transaction, str, Row | None, Row | None], None] = lambda *_: None
    """Maintains further indexes. It gets the key, the old row and the new one."""

    def rows(self, tables: Tables) -> dict[str, Row]:
        """All rows, by key."""
        return tables.rows.get(self.record, {})

    def named(self, tables: Tables, name: str) -> Row | None:
        """The row with this `name`."""
        key = tables.names.get(self.record, {}).get(name)
        return None if key is None else self.rows(tables)[key]

    def put(self, tx: Transaction, row: Row, unknown: Unknown | None = None) -> None:
        """Insert or replace a row, with the indexes that Consul would give it."""
        existing = self.rows(tx.t).get(self.key(row))
        self.insert(tx, tx.stamp(row, existing), unknown)
        tx.bump(self.index)
        tx.touch(self.index, (self.index, self.key(row)))

    def insert(self, tx: Transaction, row: Row, unknown: Unknown | None = None) -> None:
        """Insert or replace a row that has its indexes. Raises `WireError` if it has no key."""
        key = self.key(row)
        name = self.name(row)
        if not key:
            raise WireError(f"record of type {int(self.record)} without an ID")
        self._clear(tx, key)
        self.note(tx, key, self.rows(tx.t).get(key), row)
        tx.put(tx.group(tx.t.rows, self.record), key, row)
        if name:
            tx.put(tx.group(tx.t.names, self.record), name, key)
        if unknown:
            tx.put(tx.t.unknown, (self.record, key), unknown)

    def delete(self, tx: Transaction, key: str) -> None:
        """Delete a row, if it is there."""
        if key in self.rows(tx.t):
            self._clear(tx, key)
            self.note(tx, key, self.rows(tx.t)[key], None)
            tx.ungroup(tx.t.rows, self.record, key)
            tx.bump(self.index)
            tx.touch(self.index, (self.index, key))

    def _clear(self, tx: Transaction, key: str) -> None:
        """Remove what is kept beside a row."""
        row = self.rows(tx.t).get(key)
        names = tx.t.names.get(self.record, {})
        if row is not None and names.get(name := self.name(row)) == key:
            tx.ungroup(tx.t.names, self.record, name)
        if (self.record, key) in tx.t.unknown:
            tx.remove(tx.t.unknown, (self.record, key))

    def restore(self, tx: Transaction, body: memoryview) -> None:
        """Insert the row of a snapshot's record. Raises `WireError`."""
        self.insert(tx, *decode_whole(body, self.type))


def _note_links(tx: Transaction, key: str, old: ACLToken | None, new: ACLToken | None) -> None:
    tx.reindex(tx.t.linked_tokens, key, old.link_ids if old else (), new.link_ids if new else ())


TOKENS = Table(
    MessageType.ACL_TOKEN_SET,
    ACLToken,
    "token",
    "acl-tokens",
    key=lambda token: token.secret_id,
    name=lambda token: uuid_key(token.accessor_id),
    note=_note_links,
)
POLICIES = Table(
    MessageType.ACL_POLICY_SET,
    ACLPolicy,
    "policy",
    "acl-policies",
    key=lambda policy: uuid_key(policy.id),
    name=lambda policy: go_lower(policy.name),
)
ROLES = Table(
    MessageType.ACL_ROLE_SET,
    ACLRole,
    "role",
    "acl-roles",
    key=lambda role: uuid_key(role.id),
    name=lambda role: go_lower(role.name),
)
BINDING_RULES = Table(
    MessageType.ACL_BINDING_RULE_SET,
    ACLBindingRule,
    "binding rule",
    "acl-binding-rules",
    key=lambda rule: uuid_key(rule.id),
)
AUTH_METHODS = Table(
    MessageType.ACL_AUTH_METHOD_SET,
    ACLAuthMethod,
    "auth method",
    "acl-auth-methods",
    key=lambda method: go_lower(method.name),
    name=lambda method: go_lower(method.name),
)
INTENTIONS = Table(
    MessageType.INTENTION,
    Intention,
    "intention",
    "connect-intentions",
    key=lambda intention: uuid_key(intention.id),
    name=lambda intention: "\0".join(intention.sides) if all(intention.sides) else "",
    note=intention_index.note_row,
)
QUERIES = Table(
    MessageType.PREPARED_QUERY,
    PreparedQuery,
    "prepared query",
    "prepared-queries",
    key=lambda query: uuid_key(query.id),
    name=lambda query: go_lower(query.name),
)
METADATA = Table(
    MessageType.SYSTEM_METADATA,
    SystemMetadataEntry,
    "record",
    "system-metadata",
    key=lambda entry: go_lower(entry.key),
    note=kv.note_shared_prefix,
)

TABLES: dict[MessageType, Table[Any]] = {
    table.record: table
    for table in (
        TOKENS,
        POLICIES,
        ROLES,
        BINDING_RULES,
        AUTH_METHODS,
        INTENTIONS,
        QUERIES,
        METADATA,
    )
}
"""By the type of their records in snapshots."""


def dump(
    tables: Tables, visit: Callable[[GoStruct], GoStruct]
) -> Iterator[tuple[MessageType, bytes]]:
    """The records of all these tables as they are now. Each row passes `visit` when it is encoded."""
    rows = [
        (record, key, row) for record in TABLES for key, row in tables.rows.get(record, {}).items()
    ]
    unknown = dict(tables.unknown)
    return (
        (record, encode_whole(visit(row), unknown.get((record, key)))) for record, key, row in rows
    )
