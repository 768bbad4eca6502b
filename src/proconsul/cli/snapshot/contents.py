"""`snapshot inspect` and `snapshot decode`: read a snapshot file without an agent."""

from __future__ import annotations

import base64
import json
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from proconsul.cli.command import FORMAT_FLAG, columnize, command, out, wants_json
from proconsul.cli.snapshot.sources import STORE_FLAGS, file_argument, open_snapshot
from proconsul.config.goflags import Parsed, bool_flag, string_flag, uint_flag
from proconsul.domain.base import decode
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.messages import open_request
from proconsul.raft.snapshot_archive import ArchiveError, read_archive
from proconsul.state.errors import FsmError
from proconsul.state.restore import split_records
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
_Usage = dict[str, dict[str, Any]]
"""The rows of a table by their names, each with `Name`, `Sum` in bytes and `Count`."""


@contextmanager
def _open(parsed: Parsed) -> Iterator[tuple[dict[str, Any], Iterator[bytes]]]:
    """Yields the metadata and the records of an archive or a `state.bin`, each a type byte and a value."""
    path = file_argument(parsed)
    with ExitStack() as stack:
        state: BinaryIO
        with (
            file_errors("Error opening snapshot file", path),
            error_prefix("Error verifying snapshot", ArchiveError, msgspec.DecodeError),
        ):
            state = file = stack.enter_context(open_snapshot(parsed))
            if path.name == "state.bin":
                meta = _meta_beside(path)
            else:
                state = stack.enter_context(tempfile.TemporaryFile())
                meta = json.loads(read_archive(file, state).to_json())
        state.seek(0)
        records = chain.from_iterable(split_records(iter(partial(state.read, 1 << 20), b"")))
        with error_prefix("Error extracting snapshot data", FsmError, WireError):
            yield meta, islice(records, 1, None)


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


@command(
    FORMAT_FLAG,
    bool_flag("kvdetails", "Show the size of the keys, by their prefixes."),
    uint_flag("kvdepth", "How many parts of a key make a prefix. Default: 2.", 2),
    string_flag("kvfilter", "Count only the keys that begin with this."),
    *STORE_FLAGS,
    usage="[options] FILE",
)
def inspect(parsed: Parsed) -> None:
    """Checks a snapshot file, and shows how old its state is and what takes up its
    space. No agent is needed. FILE may also be s3://BUCKET/KEY, or a state.bin in a
    server's data directory, whose checksum is not verified.

    $ proconsul snapshot inspect backup.snap
    $ proconsul snapshot inspect -kvdetails -kvfilter=vault/ backup.snap
    """
    as_json = wants_json(parsed)
    shows_keys = parsed["kvdetails"] or parsed["kvfilter"] or "kvdepth" in parsed.given
    types = _Usage()
    keys = _Usage()
    with _open(parsed) as (meta, records):
        for record in records:
            _count(types, _type_name(record), record)
            if shows_keys and record[0] == MessageType.KVS:
                key = decode(record[1:], DirEntry).key
                if key.startswith(parsed["kvfilter"]):
                    _count(keys, "/".join(key.split("/")[: parsed["kvdepth"] or None]), record)
    head = {name: meta.get(name) for name in ("ID", "Size", "Index", "Term", "Version")}
    if as_json:
        stats = {"Stats": _largest_first(types), "StatsKV": _largest_first(keys) or None}
        totals = {"TotalSize": _total(types), "TotalSizeKV": _total(keys)}
        out(json.dumps({"Meta": head, **stats, **totals}, indent=3))
        return
    out("".join(f"{name:13}{value}\n" for name, value in head.items()))
    out(_table("Type", types))
    if shows_keys:
        out("\n" + _table("Key Name", keys))


def _count(usage: _Usage, name: str, record: bytes) -> None:
    row = usage.setdefault(name, {"Name": name, "Sum": 0, "Count": 0})
    row["Sum"] += len(record)
    row["Count"] += 1


def _largest_first(usage: _Usage) -> list[dict[str, Any]]:
    return sorted(usage.values(), key=lambda row: (-row["Sum"], row["Name"]))


def _total(usage: _Usage) -> int:
    return sum(row["Sum"] for row in usage.values())


def _table(title: str, usage: _Usage) -> str:
    rows = [(row["Name"], str(row["Count"]), _size(row["Sum"])) for row in _largest_first(usage)]
    rule = ("----",) * 3
    return columnize(
        [(title, "Count", "Size"), rule, *rows, rule, ("Total", "", _size(_total(usage)))]
    )


def _size(size: int) -> str:
    power = min(max(size.bit_length() - 1, 0) // 10, 3)
    return f"{round(size / 1024**power, 1):g}{('B', 'KB', 'MB', 'GB')[power]}"


@command(*STORE_FLAGS, usage="[options] FILE")
def decode_records(parsed: Parsed) -> None:
    """Prints each record of a snapshot file as a line of JSON, including all tokens and
    private keys. No agent is needed.

    $ proconsul snapshot decode backup.snap
    """
    with _open(parsed) as (_, records):
        for record in records:
            is_entry = record[0] in {MessageType.CONFIG_ENTRY, MessageType.SERVICE_INTENTIONS}
            data = unpack_large(open_request(record[1:])[2] if is_entry else record[1:])
            if record[0] == MessageType.KVS and data.get(b"Value"):
                data[b"Value"] = base64.b64encode(data[b"Value"])
            out(json.dumps({"Type": _type_name(record), "Data": _as_json(data)}, default=str))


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
