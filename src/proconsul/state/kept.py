"""Keeps the snapshot records of features that we lack, for the way back to Consul (ADR 25).

No query reads them. A record stays the same byte for byte until Consul's leader changes it through the log.
These commands are applied as Consul applies them, since one of its servers may install our snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import Any

from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.messages import open_request, snapshot_record
from proconsul.state.errors import StateError
from proconsul.state.tables import CONFIG_ENTRIES, Tables, entry_key
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower
from proconsul.wire import msgpack
from proconsul.wire.protobuf import ProtoReader, field, read_fields

_UPSERT_WITH_STATUS = "upsert-with-status-cas"
_RESOURCE_VERSION = 3


def _resource_key(resource_id: bytes) -> Hashable:
    """Returns (group, kind, name, tenancy)."""
    fields = ProtoReader(resource_id)
    type_ = ProtoReader(fields.data(3))
    return type_.string(1), type_.string(3), fields.string(2), fields.data(4)


_KEYS: dict[MessageType, Callable[[ProtoReader], Hashable]] = {
    MessageType.PEERING_WRITE: lambda peering: go_lower(peering.string(2)),
    MessageType.PEERING_TRUST_BUNDLE_WRITE: lambda bundle: go_lower(bundle.string(2)),
    MessageType.PEERING_SECRETS_WRITE: lambda secrets: secrets.string(1),
    MessageType.RESOURCE_OPERATION: lambda resource: _resource_key(resource.data(1)),
}
"""These records are protobuf in a byte field of msgpack."""
TYPES = frozenset({*_KEYS, MessageType.CENSUS})


def restore(tx: Transaction, type_: MessageType, body: bytes | memoryview) -> None:
    """Inserts or replaces one record. Raises `WireError`."""
    records = tx.group(tx.t.kept, type_)
    key: Hashable = len(records)
    if type_ is MessageType.CONFIG_ENTRY:
        key = _entry_key(*open_request(body)[1:])
    elif type_ in _KEYS:
        key = _KEYS[type_](ProtoReader(msgpack.as_bytes(msgpack.unpack(body))))
    tx.put(records, key, bytes(body))


def dump(tables: Tables) -> Iterator[tuple[MessageType, bytes]]:
    """Returns the records as they are now."""
    groups = sorted(tables.kept.items())
    return iter([(MessageType(type_), body) for type_, rows in groups for body in rows.values()])


def get(tables: Tables, type_: MessageType, key: Hashable) -> bytes:
    """Returns the protobuf message in a record, which is empty if there is none."""
    body = tables.kept.get(type_, {}).get(key)
    return msgpack.as_bytes(msgpack.unpack(body)) if body else b""


def put(tx: Transaction, type_: MessageType, message: bytes, changes: dict[int, Any]) -> None:
    """Stores a protobuf message with new values, by field number. A list is a repeated field."""
    fields = [pair for pair in read_fields(message) if pair[0] not in changes]
    for number, value in changes.items():
        fields += [
            (number, item) for item in (value if isinstance(value, list) else [value]) if item
        ]
    fields.sort(key=lambda pair: pair[0])
    restore(tx, type_, msgpack.pack(b"".join(field(*pair) for pair in fields)))


def apply_resource(tx: Transaction, body: bytes) -> None:
    """Writes or deletes a resource if its UID and version match (`internal/storage/raft`)."""
    type_, request = MessageType.RESOURCE_OPERATION, ProtoReader(body)
    written = ProtoReader(request.data(2)).data(1)
    subject = ProtoReader(written or request.data(3))
    version = subject.string(_RESOURCE_VERSION if written else 2)
    key = _resource_key(subject.data(1))
    stored = ProtoReader(get(tx.t, type_, key))
    uids = {ProtoReader(row.data(1)).string(1) for row in (subject, stored)}
    if version != stored.string(_RESOURCE_VERSION) or (version and len(uids) > 1):
        raise StateError("the resource has another version or UID")
    if written:
        put(tx, type_, written, {_RESOURCE_VERSION: str(tx.index)})
    else:
        tx.ungroup(tx.t.kept, type_, key)


def _entry_key(kind: str, struct: bytes) -> tuple[str, str]:
    return entry_key(kind, decode_large(struct, c.AnyConfigEntry).name)


def apply_entry(tx: Transaction, op: str, kind: str, struct: bytes) -> bool:
    """Writes or deletes a config entry of a kind that we lack. Returns True if that changed the state."""
    type_, key = MessageType.CONFIG_ENTRY, _entry_key(kind, struct)
    if op not in {c.UPSERT, c.UPSERT_CAS, _UPSERT_WITH_STATUS, c.DELETE, c.DELETE_CAS}:
        raise StateError(f"invalid config entry operation type: {op}")
    record, entry = tx.t.kept.get(type_, {}).get(key), msgpack.unpack_large(struct)
    stored = msgpack.unpack_large(open_request(record)[2]) if record else {}
    if op.endswith("-cas") and entry.get(b"ModifyIndex", 0) != stored.get(b"ModifyIndex", 0):
        return False
    if op in {c.DELETE, c.DELETE_CAS}:
        if not stored:
            return False
        tx.ungroup(tx.t.kept, type_, key)
    else:
        if b"Status" in entry and op != _UPSERT_WITH_STATUS:  # only Consul's controllers set it
            entry[b"Status"] = stored.get(b"Status", {b"Conditions": None})
        entry |= {b"CreateIndex": stored.get(b"CreateIndex", tx.index), b"ModifyIndex": tx.index}
        restore(tx, type_, snapshot_record(kind, msgpack.pack(entry)))
    tx.bump(CONFIG_ENTRIES)
    tx.touch(CONFIG_ENTRIES)
    return True
