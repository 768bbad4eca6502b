"""Reads, measures and decodes the records of a snapshot file, without restoring it."""

import base64
import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import msgspec

from proconsul.domain.base import decode
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.messages import open_request
from proconsul.raft.snapshot_archive import ArchiveError, stream_state
from proconsul.runtime.snapshot_memory import MemoryGuard, SnapshotTooLargeError, memory_errors
from proconsul.state.errors import FsmError
from proconsul.state.restore import split_supplied
from proconsul.util.command_errors import error_prefix, file_errors
from proconsul.util.errors import WireError
from proconsul.util.naming import go_name
from proconsul.wire.msgpack import unpack_large

_NAMES = {int(type_): go_name(type_.name.lower().removesuffix("_set")) for type_ in MessageType}
_NAMES |= {
    MessageType.KVS: "KVS",
    MessageType.SERVICE_VIRTUAL_IP: "ServiceVirtualIP",
    MessageType.FREE_VIRTUAL_IP: "FreeVirtualIP",
    MessageType.PEERING_WRITE: "Peering",
    MessageType.PEERING_TRUST_BUNDLE_WRITE: "PeeringTrustBundle",
    MessageType.PEERING_SECRETS_WRITE: "PeeringSecret",
    MessageType.RESOURCE_OPERATION: "Resource",
}


class SnapshotContents(NamedTuple):
    meta: dict[str, Any]
    """The fields of `meta.json`."""
    records: Iterator[bytes]
    """Each record is a type byte and a value in msgpack."""


class RecordGroup(msgspec.Struct, rename="pascal"):
    """The records of one type, or of the keys with one prefix."""

    name: str
    sum: int = 0
    """Their size in bytes."""
    count: int = 0


@contextmanager
def read_contents(file: BinaryIO, path: Path) -> Iterator[SnapshotContents]:
    """Reads the archive or `state.bin` that was opened from `path`. Raises `CommandError`."""
    with (
        file_errors("Error opening snapshot file", path),
        error_prefix(
            "Error verifying snapshot", ArchiveError, SnapshotTooLargeError, msgspec.DecodeError
        ),
    ):
        if path.name == "state.bin":
            meta = _meta_beside(path)
            chunks = iter(partial(file.read, 1 << 20), b"")
        else:
            archived, chunks = stream_state(file)
            meta = json.loads(archived.to_json())
    records = chain.from_iterable(split_supplied(chunks, MemoryGuard().check))
    failures = ArchiveError, FsmError, SnapshotTooLargeError, WireError
    with error_prefix("Error extracting snapshot data", *failures), memory_errors():
        yield SnapshotContents(meta, islice(records, 1, None))


def _meta_beside(state: Path) -> dict[str, Any]:
    """Reads the metadata of a snapshot in the data directory of either program."""
    path = state.absolute().with_name("meta.json")
    with file_errors("Error reading the snapshot's metadata", path):
        fields = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
    if fields.get("Size") != state.stat().st_size:
        raise ArchiveError(f"{state} does not have the size that {path} names")
    return {"ID": path.parent.name, "Version": 1, **fields}


def _type_name(record: bytes) -> str:
    return _NAMES.get(record[0]) or f"Unknown({record[0]})"


def measure(
    records: Iterable[bytes], key_prefix: str | None, key_depth: int
) -> tuple[list[RecordGroup], list[RecordGroup]]:
    """Returns the records grouped by type, and the keys grouped by prefix, each with the largest first.

    Only keys that begin with `key_prefix` count, and none if it is None. They are grouped by their first
    `key_depth` parts, or by all parts if that is 0.
    """
    types: dict[str, RecordGroup] = {}
    keys: dict[str, RecordGroup] = {}
    for record in records:
        _count(types, _type_name(record), record)
        if key_prefix is not None and record[0] == MessageType.KVS:
            key = decode(record[1:], DirEntry).key
            if key.startswith(key_prefix):
                _count(keys, "/".join(key.split("/")[: key_depth or None]), record)
    return _largest_first(types), _largest_first(keys)


def _count(groups: dict[str, RecordGroup], name: str, record: bytes) -> None:
    group = groups.setdefault(name, RecordGroup(name))
    group.sum += len(record)
    group.count += 1


def _largest_first(groups: dict[str, RecordGroup]) -> list[RecordGroup]:
    return sorted(groups.values(), key=lambda group: (-group.sum, group.name))


def decode_record(record: bytes) -> dict[str, Any]:
    """Returns the `Type` and `Data` of a record for JSON, with all its secrets. Raises `WireError`."""
    is_entry = record[0] in {MessageType.CONFIG_ENTRY, MessageType.SERVICE_INTENTIONS}
    data = unpack_large(open_request(record[1:])[2] if is_entry else record[1:])
    if record[0] == MessageType.KVS and data.get(b"Value"):
        data[b"Value"] = base64.b64encode(data[b"Value"])
    return {"Type": _type_name(record), "Data": _as_json(data)}


def _as_json(value: Any) -> Any:
    """Consul's msgpack has one type for text and bytes. Values that are not UTF-8 become base64."""
    if isinstance(value, dict):
        return {_as_json(key): _as_json(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_as_json(item) for item in value]
    try:
        return value.decode() if isinstance(value, bytes) else value
    except UnicodeDecodeError:
        return base64.b64encode(value).decode()
