"""`snapshot inspect` and `snapshot decode`: read a snapshot file without an agent."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from proconsul.cli.command import FORMAT_FLAG, columnize, command, out, wants_json
from proconsul.cli.snapshot.keys import DECRYPT_FLAG
from proconsul.cli.snapshot.sources import STORE_FLAGS, file_argument, open_snapshot
from proconsul.config.goflags import Parsed, bool_flag, string_flag, uint_flag
from proconsul.server.operator.snapshot_contents import (
    RecordGroup,
    SnapshotContents,
    decode_record,
    measure,
    read_contents,
)


@contextmanager
def _open(parsed: Parsed) -> Iterator[SnapshotContents]:
    with open_snapshot(parsed) as file, read_contents(file, file_argument(parsed)) as contents:
        yield contents


@command(
    FORMAT_FLAG,
    bool_flag("kvdetails", "Show the size of the keys, by their prefixes."),
    uint_flag("kvdepth", "How many parts of a key make a prefix. Default: 2.", 2),
    string_flag("kvfilter", "Count only the keys that begin with this."),
    DECRYPT_FLAG,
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
    with _open(parsed) as contents:
        key_prefix = parsed["kvfilter"] if shows_keys else None
        types, keys = measure(contents.records, key_prefix, parsed["kvdepth"])
    head = {name: contents.meta.get(name) for name in ("ID", "Size", "Index", "Term", "Version")}
    if as_json:
        stats = {"Stats": msgspec.to_builtins(types), "StatsKV": msgspec.to_builtins(keys) or None}
        totals = {"TotalSize": _total(types), "TotalSizeKV": _total(keys)}
        out(json.dumps({"Meta": head, **stats, **totals}, indent=3))
        return
    out("".join(f"{name:13}{value}\n" for name, value in head.items()))
    out(_table("Type", types))
    if shows_keys:
        out("\n" + _table("Key Name", keys))


def _total(usage: list[RecordGroup]) -> int:
    return sum(row.sum for row in usage)


def _table(title: str, usage: list[RecordGroup]) -> str:
    rows = [(row.name, str(row.count), _size(row.sum)) for row in usage]
    rule = ("----",) * 3
    return columnize(
        [(title, "Count", "Size"), rule, *rows, rule, ("Total", "", _size(_total(usage)))]
    )


def _size(size: int) -> str:
    power = min(max(size.bit_length() - 1, 0) // 10, 3)
    return f"{round(size / 1024**power, 1):g}{('B', 'KB', 'MB', 'GB')[power]}"


@command(DECRYPT_FLAG, *STORE_FLAGS, usage="[options] FILE")
def decode_records(parsed: Parsed) -> None:
    """Prints each record of a snapshot file as a line of JSON, including all tokens and
    private keys. No agent is needed.

    $ proconsul snapshot decode backup.snap
    """
    with _open(parsed) as contents:
        for record in contents.records:
            out(json.dumps(decode_record(record), default=str))
