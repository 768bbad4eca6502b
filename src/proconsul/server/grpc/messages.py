"""Converts between the event publisher's types and the messages of Consul's `Subscribe`.

A source of intentions is sent as `deny` if the messages or the subscriber lack one of its conditions.
The topics of Enterprise are empty.
"""

from copy import replace
from typing import Any

from proconsul.domain.base import encode
from proconsul.domain.mesh.config_entries.kinds import BOUND_API_GATEWAY, SERVICE_INTENTIONS
from proconsul.domain.mesh.intentions.entries import for_consul
from proconsul.proto import subscribe_pb2, valid_utf8
from proconsul.proto.config_entries_pb2 import ConfigEntry, Permission
from proconsul.rpc.grpc.call import GrpcError, Status
from proconsul.server.streaming.publisher import Event
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.util.steps import Steps
from proconsul.wire.msgpack import unpack_text
from proconsul.wire.proto_rows import covers, fill

BATCH_BYTES = 1 << 20
"""A larger event is split, because clients refuse messages above 4 MiB."""

NEW_SNAPSHOT = subscribe_pb2.Event(new_snapshot=True).SerializeToString()
"""Tells a client that wanted to resume to discard its rows."""

KINDS = {
    body.name.replace("_", "-"): subscribe_pb2.Topic.Value(body.name.upper())
    for body in ConfigEntry.DESCRIPTOR.oneofs_by_name["body"].fields
}
"""The topic of each kind of config entry."""
_SUBJECTS = {
    subscribe_pb2.HEALTH: Subject(Topic.HEALTH),
    subscribe_pb2.CONNECT: Subject(Topic.CONNECT),
    subscribe_pb2.SERVICE_LIST: Subject(Topic.SERVICE_LIST),
} | {topic: Subject(Topic.CONFIG_ENTRIES, kind=kind) for kind, topic in KINDS.items()}
_EMPTY_TOPICS = (14, 15)
"""The kinds of Consul Enterprise, which have no effect here."""


def subject_of(request: subscribe_pb2.SubscribeRequest) -> Subject | None:
    """Returns what a request subscribes to, or None for an empty topic. Raises `GrpcError`."""
    named = request.named_subject if request.named_subject.ByteSize() else request
    topic = request.topic
    name = named.key
    is_wildcard = request.wildcard_subject
    if {named.namespace, named.partition} - {"", "default"}:
        raise GrpcError(
            Status.UNIMPLEMENTED, "proconsul has no namespaces or partitions: omit them"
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
    elif named.peer and not subject.is_health:
        raise GrpcError(
            Status.INVALID_ARGUMENT, f"topic {topic} has no rows of peers: omit the peer"
        )
    elif not is_wildcard:
        subject = subject._replace(name=name, peer=named.peer)
    return subject


def end_of_snapshot(index: int) -> bytes:
    """Returns the message at which a client begins to use a snapshot."""
    return subscribe_pb2.Event(index=index, end_of_snapshot=True).SerializeToString()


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
        is_delete = at >= len(event.upserts)
        updates.append(encode_update(subject, rows[at], event.index, is_delete=is_delete))
        yield
    messages = []
    first = 0
    size = 0
    for at, update in enumerate(updates):
        if size and size + len(update) > BATCH_BYTES:
            messages.append(_encode_batch(previous_index, updates[first:at]))
            first = at
            size = 0
        size += len(update)
    messages.append(_encode_batch(index, updates[first:]))
    return [*messages, end_of_snapshot(index)] if event.is_snapshot else messages


def _encode_batch(index: int, updates: list[bytes]) -> bytes:
    return subscribe_pb2.Event(index=index, batch={"events": updates}).SerializeToString()


def encode_update(subject: Subject, row: Any, index: int = 0, *, is_delete: bool) -> bytes:
    """Returns the event about one row. Raises `WireError` for an unknown enum value."""
    event = subscribe_pb2.Event(index=index)
    if subject.topic is Topic.SERVICE_LIST:
        event.service.is_delete = is_delete
        event.service.name = valid_utf8(row)
    elif subject.is_health:
        event.health.is_delete = is_delete
        fill(event.health.instance, unpack_text(encode(row)))
        if subject.is_of_group:
            # A client keeps rows by the node's name, and the service's namespace and ID. The community
            # edition then discards the namespace, so it separates the members without being shown.
            scope = subscribe_pb2.ServiceScope(scope={"namespace": row.node.datacenter})
            event.health.instance.service.MergeFromString(scope.SerializeToString())
    else:
        event.config_entry.is_delete = is_delete
        if subject.kind == SERVICE_INTENTIONS:
            row = for_consul(row, subject.reader)
        elif subject.kind == BOUND_API_GATEWAY and row.services:
            row = replace(row, services={key.name: routes for key, routes in row.services.items()})
        _fill_entry(event.config_entry.entry, subject.kind, unpack_text(encode(row)))
    return event.SerializeToString()


def _fill_entry(message: ConfigEntry, kind: str, entry: dict[str, Any]) -> None:
    for source in entry.get("Sources") or ():
        if not all(covers(Permission.DESCRIPTOR, each) for each in source.get("Permissions") or ()):
            # Without one of its conditions, a permission could allow more or deny less.
            source.update(Action="deny", Permissions=None)
    for rule in entry.get("Rules") or ():
        for match in rule["Matches"] or ():
            match["Method"] = match["Method"].lower()
    incoming = (entry.get("HTTP") or {}).get("Incoming") or {}
    for key, value in (normalization := incoming.get("RequestNormalization") or {}).items():
        normalization[key] = value.lower() if isinstance(value, str) else value
    body = kind.replace("-", "_")
    fill(message, entry | {"Kind": body})
    fill(getattr(message, body), entry)
