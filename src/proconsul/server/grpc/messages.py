"""Converts between the event publisher's types and the messages of Consul's `Subscribe`."""

from __future__ import annotations

from typing import Any, NamedTuple

from proconsul.domain.base import encode
from proconsul.rpc.grpc.session import GrpcError, Status
from proconsul.server.grpc.schema import SCHEMA
from proconsul.server.streaming.publisher import Event
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.util.steps import Steps
from proconsul.wire.msgpack import unpack_text
from proconsul.wire.protobuf import ProtoReader, field

BATCH_BYTES = 1 << 20
"""A larger event is split, because clients refuse messages above 4 MiB."""

_INDEX, _END_OF_SNAPSHOT, _NEW_SNAPSHOT, _BATCH = 1, 2, 3, 4
_HEALTH, _CONFIG_ENTRY, _SERVICE = 10, 11, 12
NEW_SNAPSHOT = field(_NEW_SNAPSHOT, 1)
"""Tells a client that wanted to resume to discard its rows."""


class _Kind(NamedTuple):
    """The numbers of a kind of config entry: its topic, its enum value, and the field of its body."""

    topic: int
    number: int
    body: int


KINDS = {
    "mesh": _Kind(3, 1, 5),
    "service-resolver": _Kind(4, 2, 6),
    "ingress-gateway": _Kind(5, 3, 7),
    "service-intentions": _Kind(6, 4, 8),
    "service-defaults": _Kind(8, 5, 9),
    "jwt-provider": _Kind(16, 12, 16),
}
_SUBJECTS = {
    1: Subject(Topic.HEALTH),
    2: Subject(Topic.CONNECT),
    7: Subject(Topic.SERVICE_LIST),
} | {numbers.topic: Subject(Topic.CONFIG_ENTRIES, kind=kind) for kind, numbers in KINDS.items()}
_EMPTY_TOPICS = range(9, 16)
"""The kinds of API gateways and of Consul Enterprise, which have no effect here."""


class SubscribeRequest(NamedTuple):
    """`last_index` is that of the client's rows, or 0. `subject` is None for an empty topic."""

    subject: Subject | None
    token: str
    last_index: int
    datacenter: str


def decode_request(data: bytes) -> SubscribeRequest:
    """Reads a request with a subject, or the plain key of Consul 1.10. Raises `GrpcError`, `WireError`."""
    request = ProtoReader(data)
    topic, is_wildcard = request.integer(1), request.integer(9)
    if named := request.data(10):
        name, namespace, partition, peer = map(ProtoReader(named).string, (1, 2, 3, 4))
    else:
        name, namespace, partition, peer = map(request.string, (2, 6, 7, 8))
    if peer or {namespace, partition} - {"", "default"}:
        raise GrpcError(
            Status.UNIMPLEMENTED, "proconsul has no peers, namespaces or partitions: omit them"
        )
    if not name and not is_wildcard:
        raise GrpcError(
            Status.INVALID_ARGUMENT, "either WildcardSubject or NamedSubject.Key is required"
        )
    if (subject := _SUBJECTS.get(topic)) is None:
        if topic not in _EMPTY_TOPICS:
            raise GrpcError(Status.INVALID_ARGUMENT, f"proconsul does not know topic {topic}")
    elif subject.is_health if is_wildcard else subject.topic is Topic.SERVICE_LIST:
        needed = "NamedSubject" if is_wildcard else "WildcardSubject"
        raise GrpcError(Status.INVALID_ARGUMENT, f"topic {topic} requires {needed}")
    elif not is_wildcard:
        subject = subject._replace(name=name)
    return SubscribeRequest(subject, request.string(3), request.integer(4), request.string(5))


def end_of_snapshot(index: int) -> bytes:
    """Returns the message at which a client begins to use a snapshot."""
    return field(_INDEX, index) + field(_END_OF_SNAPSHOT, 1)


def encode_event(
    subject: Subject, event: Event, previous_index: int, index: int
) -> Steps[list[bytes]]:
    """Returns the messages of an event.

    If it is split, only the last one has the new index, which wakes the client's blocking queries.
    Upserts come first, so that the result is not empty in between.
    """
    # Concurrent subscribers of this event continue each other's work.
    updates: list[bytes] = event.encodings.setdefault("grpc", [])
    rows = event.upserts + event.deletes
    while (at := len(updates)) < len(rows):
        update = encode_update(subject, rows[at], is_delete=at >= len(event.upserts))
        updates.append(field(1, field(_INDEX, event.index) + update))
        yield
    messages, batch = [], bytearray()
    for update in updates:
        if batch and len(batch) + len(update) > BATCH_BYTES:
            messages.append(field(_INDEX, previous_index) + field(_BATCH, bytes(batch)))
            batch.clear()
        batch += update
    messages.append(field(_INDEX, index) + field(_BATCH, bytes(batch)))
    return [*messages, end_of_snapshot(index)] if event.is_snapshot else messages


def encode_update(subject: Subject, row: Any, *, is_delete: bool) -> bytes:
    """Returns the payload of an event about one row."""
    if subject.topic is Topic.SERVICE_LIST:
        number, body = _SERVICE, row
    elif subject.is_health:
        number, body = _HEALTH, SCHEMA.encode("Instance", unpack_text(encode(row)))
    else:
        number, body = _CONFIG_ENTRY, _config_entry(subject.kind, unpack_text(encode(row)))
    return field(number, field(1, is_delete) + field(2, body))


def _config_entry(kind: str, entry: dict[str, Any]) -> bytes:
    for source in entry.get("Sources") or ():
        if not all(SCHEMA.covers("Permission", each) for each in source.get("Permissions") or ()):
            # Without one of its conditions, a permission could allow more or deny less.
            source.update(Action="deny", Permissions=None)
    return (
        field(1, KINDS[kind].number)
        + field(2, entry["Name"])
        + field(4, SCHEMA.encode("Indexes", entry))
        + field(KINDS[kind].body, SCHEMA.encode(kind, entry))
    )
