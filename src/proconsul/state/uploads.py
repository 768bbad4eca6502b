"""Checks a snapshot that a client has uploaded, before it is restored.

The limits are far above those for requests, so that real backups pass. A larger record would pause the server
while one of its texts is decoded or its row is freed. Snapshots on a server's disk and those from its leader
are not checked, because a server must always be able to start and to catch up.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

from proconsul.domain.bounds import linked_names, too_long
from proconsul.domain.config_entries import kinds
from proconsul.domain.config_entries.messages import open_record
from proconsul.domain.decode_steps import RECORD_PIECE_BYTES, STORED_LEVELS_MAX, Limits, Reader
from proconsul.domain.messages import MessageType
from proconsul.state.errors import FsmError
from proconsul.state.restore import RECORD_TYPES, split_records
from proconsul.state.snapshot import Header
from proconsul.util.errors import WireError
from proconsul.util.steps import Steps

RECORD_BYTES_MAX = 10 << 20
"""The limit for a record, except for values of keys. A command has at most 8 MiB."""
VALUES_MAX = 250_000
"""The limit for the items and fields of one record, including the fields that it leaves out."""
ITEMS_MAX = 65_536
"""The limit for each list and map."""
TEXT_BYTES_MAX = 4 << 20
NAME_BYTES_MAX = 256 << 10
"""The limit for texts by which rows are looked up. They are converted to lower case, which can be slow."""
_NAMES = (
    "Node", "ID", "Service", "ServiceID", "ServiceName", "CheckID", "Tags", "Checks", "NodeChecks",
    "AccessorID", "DestinationServiceName", "SourceName", "DestinationName", "SourceNS", "DestinationNS",
)  # fmt: skip
INDEXED_ITEMS_MAX = 8192
"""The limit for the lists and maps whose items are indexed, or read after every restore."""
LINKS_MAX = 32_768
"""The limit for the names in all lists of one config entry."""
_INDEXED = (
    "Tags", "TaggedAddresses", "Checks", "NodeChecks", "ServiceChecks", "Listeners", "Services", "Routes",
    "Splits", "Failover", "NodeMeta", "Meta", "Config", "Policies", "Roles", "ServiceIdentities", "ChunkMap",
)  # fmt: skip
_LIMITS = Limits(
    items_max=ITEMS_MAX,
    items_by_field=dict.fromkeys(_INDEXED, INDEXED_ITEMS_MAX),
    values_max=VALUES_MAX,
    levels_max=STORED_LEVELS_MAX,
    text_bytes_max=TEXT_BYTES_MAX,
    texts_by_field=dict.fromkeys(_NAMES, NAME_BYTES_MAX),
    free_text_bytes_max=TEXT_BYTES_MAX,
    allows_any_keys=True,
)
_WITH_VALUES = frozenset({MessageType.KVS, MessageType.CHUNKING_STATE})
"""The values in these records are not decoded, so their size does not matter."""


def check_upload(pieces: Iterable[bytes]) -> Steps[set[str]]:
    """Returns the kinds of the config entries in a snapshot.

    Raises `FsmError` if a record exceeds a limit. Damage may be found here, or later by the restore.
    """
    found, count = set[str](), 0
    try:
        for records in split_records(pieces):
            for record in records:
                if not count:
                    yield from checked_row(memoryview(record), Header)
                elif len(record) > RECORD_PIECE_BYTES or record[0] == MessageType.CONFIG_ENTRY:
                    found |= yield from _check_record(count, record)
                count += 1
            yield
    except WireError as error:
        raise FsmError(f"snapshot cannot be restored: {error}") from error
    return found


def _check_record(number: int, record: bytes) -> Steps[set[str]]:
    """Returns the kind of a config entry, and nothing for other records. Raises `FsmError`."""
    type_, body, found = record[0], memoryview(record)[1:], set[str]()
    try:
        if len(body) > RECORD_BYTES_MAX and type_ not in _WITH_VALUES:
            raise WireError(f"it has {len(body)} bytes, at most {RECORD_BYTES_MAX} are allowed")
        if type_ == MessageType.CONFIG_ENTRY:
            kind, struct = yield from open_record(body, _LIMITS)
            _check_names([("Kind", kind)])
            entry = yield from checked_row(
                struct, kinds.ENTRY_TYPES.get(kind, kinds.AnyConfigEntry)
            )
            _check_names(linked_names(entry))
            found = {kind} & kinds.ENTRY_TYPES.keys()
        elif type_ in RECORD_TYPES:
            yield from checked_row(body, RECORD_TYPES[type_])
    except WireError as error:
        name = MessageType(type_).name if type_ in set(MessageType) else type_
        raise FsmError(
            f"record {number} of type {name} is damaged or too large: {error}. Delete or shorten that row "
            "in the cluster that the snapshot is from, and save it again"
        ) from error
    yield
    return found


def checked_row(data: bytes | memoryview, type_: Any) -> Steps[Any]:
    """Decodes the value of a record. Raises `WireError` if an upload may not contain it."""
    row = yield from Reader(data, RECORD_PIECE_BYTES, _LIMITS).last(type_)
    _check_names([("Name", getattr(row, "name", ""))])  # only the row's own name is looked up
    # An empty map becomes a struct with dozens of fields, which every later snapshot has to encode.
    values, left = 0, [row]
    while left and values <= VALUES_MAX:
        inner = _inner_values(left.pop())
        values += len(inner)
        left += filter(None, inner)
        yield
    if values > VALUES_MAX:
        raise WireError(f"it has more than {VALUES_MAX} items and fields in all")
    return row


def _inner_values(value: object) -> Collection[object]:
    if isinstance(value, Struct):
        return astuple(value)
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, list) else ()


def _check_names(names: Iterable[tuple[str, str]]) -> None:
    for count, (field, name) in enumerate(names, 1):
        if count > LINKS_MAX:
            raise WireError(f"it names more than {LINKS_MAX} services, namespaces and paths")
        if problem := too_long(field, len(name), NAME_BYTES_MAX):
            raise WireError(problem)
