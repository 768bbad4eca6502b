"""Digests of state machines, and ways to damage a state."""

import json
import zlib
from copy import replace
from itertools import chain
from pathlib import Path

from proconsul.domain.base import raw_bytes
from proconsul.domain.log.messages import MessageType
from proconsul.state.digest import Digests, digest
from proconsul.state.fsm import Fsm
from proconsul.state.restore import split_records
from proconsul.state.store import Store
from proconsul.util.steps import run_to_completion


def digests(fsm: Fsm, key: bytes = b"key") -> Digests:
    return run_to_completion(digest(fsm.store.tables, key))


def restored(snapshot: bytes) -> Fsm:
    fsm = Fsm()
    fsm.restore([snapshot])
    return fsm


def without_derived_rows(snapshot: bytes) -> bytes:
    """Returns the snapshot that an older release would have written."""
    prefix = bytes((MessageType.CHUNKING_STATE,)) + b"\x81\xa7Derived"
    records = chain.from_iterable(split_records([snapshot]))
    return b"".join(record for record in records if not record.startswith(prefix))


def corrupt(store: Store, key: str, value: bytes = b"corrupt") -> None:
    """Changes a value in memory, without a command."""
    row = store.tables.kvs.get(key)
    assert row is not None
    store.tables.kvs.put(key, replace(row, raw_value=raw_bytes(value)))


def edit_snapshot(path: Path, *, fixes_checksum: bool) -> None:
    """Changes the value `correct` to `corrupt` in the directory of a snapshot."""
    state = (path / "state.bin").read_bytes().replace(b"correct", b"corrupt")
    (path / "state.bin").write_bytes(state)
    if fixes_checksum:
        meta = json.loads((path / "meta.json").read_text()) | {"CRC32": zlib.crc32(state)}
        del meta["MetaCRC32"]
        (path / "meta.json").write_text(json.dumps(meta))
