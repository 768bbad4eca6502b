"""Compares our snapshots with those of a current Consul, record by record."""

import io
import json
import tarfile
from collections.abc import Iterable
from itertools import chain, islice
from pathlib import Path
from typing import Any

from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.messages import open_request
from proconsul.state.fsm import Fsm
from proconsul.state.restore import split_records
from proconsul.wire.msgpack import pack, unpack_large
from proconsul.wire.raft import LogType, decode_entry
from tests.interop.replica_support import archive_of

RECORDED_SNAPSHOT = Path(__file__).parents[1] / "golden/kept/consul-1.16.4.snap"
"""`tests.current.snapshot_site` records it. Its tokens and keys have never protected anything."""
FEATURE_GATES = b"\x2d" + pack({"Policy": {"Settings": {"an-experiment": {"Enabled": True}}}})
"""A record of type 45. Its content is invented, because only Consul 2.1 knows the format."""


def state_in(archive: bytes) -> tuple[int, bytes]:
    """Returns the Raft index and the state in the file that `snapshot save` writes."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        meta = files.extractfile("meta.json")
        state = files.extractfile("state.bin")
        assert meta
        assert state
        return json.load(meta)["Index"], state.read()


def replayed(log: Iterable[bytes], last_index: int) -> Fsm:
    """Returns our state machine after the encoded entries up to an index."""
    fsm = Fsm()
    for entry in map(decode_entry, log):
        if entry.type is LogType.COMMAND and entry.index <= last_index:
            fsm.apply(entry.index, entry.data, entry.extensions, entry.term)
    return fsm


def records_in(state: bytes) -> set[str]:
    """Returns all rows except the table of indexes, without the fields that have Go's zero value."""
    found = set()
    for record in islice(chain.from_iterable(split_records([state])), 1, None):
        type_ = MessageType(record[0])
        body = record[1:]
        if type_ is MessageType.CONFIG_ENTRY:
            _, kind, body = open_request(body)
            row = unpack_large(body) | {
                b"Kind": kind,
                b"Name": unpack_large(body).get(b"Name", b"mesh"),
            }
        else:
            row = unpack_large(body)
        if type_ is MessageType.ACL_TOKEN_SET and row.get(b"Policies"):
            row.pop(b"Type", None)  # only the legacy API of Consul 1.8 shows it
        if type_ is MessageType.CHUNKING_STATE:
            row.pop(b"Derived", None)  # Consul does not save these
        if type_ is not MessageType.INDEX:
            found.add(f"{type_.name} {_sparse(row)}")
    return found


def _sparse(tree: Any) -> Any:
    if isinstance(tree, dict):
        if tree.get(b"Conditions"):  # Consul's controller sorts them within the stored row
            tree[b"Conditions"].sort(key=repr)
        return {key: value for key in sorted(tree) if (value := _sparse(tree[key]))}
    return list(map(_sparse, tree)) if isinstance(tree, list) else tree


def assert_same_records(ours: bytes, theirs: bytes) -> None:
    """Fails with the rows that only one of the states has."""
    left = records_in(ours)
    right = records_in(theirs)
    different = [f"{'ours  ' if row in left else 'theirs'} {row}" for row in sorted(left ^ right)]
    assert not different, "\n".join(different)


def with_records(archive: bytes, *records: bytes) -> bytes:
    """Returns a snapshot file with further records at the end of its state."""
    index, state = state_in(archive)
    return archive_of(index, b"".join((state, *records)))
