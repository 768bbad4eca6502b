"""Keeps the snapshot records of features that we lack, for the way back to Consul.

No query reads them. A record stays the same byte for byte until Consul's leader changes it through the log.
These commands are applied as Consul applies them, since one of its servers may install our snapshot.
The census and the feature gates have no public format, so their commands change nothing.

See docs/design/compatibility.md.
"""

from collections.abc import Callable, Hashable, Iterator

lazy from google.protobuf.message import Message

from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.messages import open_request, snapshot_record
from proconsul.proto import parse
from proconsul.state.errors import StateError
from proconsul.state.tables import CONFIG_ENTRIES, Tables
from proconsul.state.transaction import Transaction
from proconsul.wire import msgpack
lazy from proconsul.proto import resource_pb2


def _resource_key(identity: resource_pb2.ResourceId) -> Hashable:
    return identity.type.group, identity.type.kind, identity.name, identity.tenancy


_KEYS: dict[MessageType, Callable[[bytes], Hashable]] = {
    MessageType.RESOURCE_OPERATION: lambda row: _resource_key(parse(resource_pb2.Resource, row).id),
}
"""These records are protobuf in a byte field of msgpack."""
TYPES = frozenset({*_KEYS, MessageType.CENSUS, MessageType.FEATURE_GATES})


def restore(tx: Transaction, type_: MessageType, body: bytes | memoryview) -> None:
    """Inserts or replaces one record. Raises `WireError`."""
    records = tx.group(tx.t.kept, type_)
    key: Hashable = len(records)
    if type_ is MessageType.CONFIG_ENTRY:
        key = _entry_key(*open_request(body)[1:])
    elif type_ in _KEYS:
        key = _KEYS[type_](msgpack.as_bytes(msgpack.unpack(body)))
    tx.put(records, key, bytes(body))


def dump(tables: Tables) -> Iterator[tuple[MessageType, bytes]]:
    """Returns the records as they are now."""
    groups = sorted(tables.kept.items())
    return iter([(MessageType(type_), body) for type_, rows in groups for body in rows.values()])


def get(tables: Tables, type_: MessageType, key: Hashable) -> bytes:
    """Returns the protobuf message in a record, which is empty if there is none."""
    body = tables.kept.get(type_, {}).get(key)
    return msgpack.as_bytes(msgpack.unpack(body)) if body else b""


def put(tx: Transaction, type_: MessageType, message: Message) -> None:
    """Inserts or replaces a protobuf record, including the fields that its schema lacks."""
    restore(tx, type_, msgpack.pack(message.SerializeToString(deterministic=True)))


def apply_resource(tx: Transaction, body: bytes) -> None:
    """Writes or deletes a resource if its UID and version match (`internal/storage/raft`)."""
    type_ = MessageType.RESOURCE_OPERATION
    request = parse(resource_pb2.Operation, body)
    is_write = request.write.HasField("resource")
    subject = request.write.resource if is_write else request.delete
    key = _resource_key(subject.id)
    stored = parse(resource_pb2.Resource, get(tx.t, type_, key))
    if subject.version != stored.version or (stored.version and subject.id.uid != stored.id.uid):
        raise StateError("the resource has another version or UID")
    if is_write:
        subject.version = str(tx.index)
        put(tx, type_, subject)
    else:
        tx.ungroup(tx.t.kept, type_, key)


def _entry_key(kind: str, struct: bytes) -> tuple[str, str]:
    return entry_key(kind, decode_large(struct, c.AnyConfigEntry).name)


def apply_entry(tx: Transaction, op: str, kind: str, struct: bytes) -> bool:
    """Writes or deletes a config entry of a kind that we lack. Returns True if that changed the state."""
    type_ = MessageType.CONFIG_ENTRY
    key = _entry_key(kind, struct)
    if op not in {c.UPSERT, c.UPSERT_CAS, c.UPSERT_WITH_STATUS_CAS, c.DELETE, c.DELETE_CAS}:
        raise StateError(f"invalid config entry operation type: {op}")
    record = tx.t.kept.get(type_, {}).get(key)
    entry = msgpack.unpack_large(struct)
    stored = msgpack.unpack_large(open_request(record)[2]) if record else {}
    if op.endswith("-cas") and entry.get(b"ModifyIndex", 0) != stored.get(b"ModifyIndex", 0):
        return False
    if op in {c.DELETE, c.DELETE_CAS}:
        if not stored:
            return False
        tx.ungroup(tx.t.kept, type_, key)
    else:
        if b"Status" in entry and op != c.UPSERT_WITH_STATUS_CAS:
            entry[b"Status"] = stored.get(b"Status", {b"Conditions": None})
        entry |= {b"CreateIndex": stored.get(b"CreateIndex", tx.index), b"ModifyIndex": tx.index}
        restore(tx, type_, snapshot_record(kind, msgpack.pack(entry)))
    tx.bump(CONFIG_ENTRIES)
    tx.touch(CONFIG_ENTRIES)
    return True
