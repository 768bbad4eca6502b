"""The journal in front of the log in LMDB. It has the latest entries, which a single sync makes durable.

LMDB syncs twice for each transaction, which is most of the time of a write. Entries therefore first go to
this file, and from time to time many of them go to LMDB in one transaction (`store.LmdbStore`). Term, vote
and deletions are never written here.

The file has a fixed size, and its blocks are allocated when it is created, so that a sync writes only data.
Each record begins on a new page, so that an incomplete write cannot damage an earlier record. A record has
one batch of entries after a header (`_HEADER`) with generation, record number, length and CRC-32. LMDB knows
the present generation. Records of earlier ones are old and will be overwritten.

Only a small batch that appends goes here. Every other write is a transaction, which also takes over the
journal's entries and begins a new generation. So the journal never has to be emptied, and a crash in between
does no harm. A broken last record cannot be told from a write that a crash cut short. Its entries are fetched
from the leader again, and a sole server has lost them.

`MDB_NOMETASYNC` would also save a sync, but may lose the last transaction, which Raft forbids. A log of
segments would have to replace what LMDB does well: truncation, reading old entries, and recovery.
"""

import math
import os
import struct
import zlib
from collections.abc import Sequence
from pathlib import Path

from proconsul.raft.records import DamagedError
from proconsul.runtime import portable
from proconsul.util.exhaustion import NO_SPACE
from proconsul.wire.raft import Entry, encode_entries

FILE_BYTES = 4 << 20
BATCH_BYTES_MAX = 48 << 10
"""Larger batches go directly to LMDB, because writing them twice would cost more than the saved sync."""
ENTRIES_MAX = 512
"""The next batch waits while LMDB takes them. With 4,096, the p99 of writes was a third higher."""
_PAGE_BYTES = 4096
_HEADER = struct.Struct(">QIII")
_ENTRY = struct.Struct(">QI")
"""Precedes each entry in a record: its index and length."""


def create(path: Path) -> None:
    """Creates or replaces the file. Raises OSError."""
    with open(path, "wb", opener=_private) as file:
        file.write(bytes(FILE_BYTES))
        file.flush()
        portable.sync_file(file.fileno())


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC, 0o600)


class Journal:
    """The open file. Any thread may read `entries`. Everything else belongs to the thread that writes."""

    def __init__(self, path: Path, generation: int) -> None:
        """Raises OSError, and `DamagedError` if a durable record is lost."""
        self.generation = generation
        self.entries: dict[int, bytes] = {}
        """Index -> encoded entry, for all entries that LMDB lacks. Replaced as a whole once LMDB has them."""
        self.used = False
        """True if the file may have a record of this generation."""
        self._number = self._at = 0
        """The number of the next record, and its position."""
        self._fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            # The last process may have been killed before its sync ended. Other servers will learn of every
            # entry found here, so a power failure must not remove it afterwards.
            portable.sync_data(self._fd)
            self._load(os.pread(self._fd, FILE_BYTES + 1, 0))
        except BaseException:
            os.close(self._fd)
            raise

    def _load(self, data: bytes) -> None:
        if len(data) != FILE_BYTES:
            raise DamagedError(f"the journal has {len(data)} bytes instead of {FILE_BYTES}")
        while (payload := self._payload(data)) is not None:
            self._remember(_split(payload), len(payload))
        # A record is written only after the previous one is durable. After a crash, only the last one can be
        # incomplete, and nobody was told that it was written.
        for at in range(self._at + _PAGE_BYTES, FILE_BYTES, _PAGE_BYTES):
            generation, number, _, _ = _HEADER.unpack_from(data, at)
            if generation == self.generation and number > self._number:
                raise DamagedError(f"record {self._number} of the journal is damaged")

    def _payload(self, data: bytes) -> bytes | None:
        """Returns the content of the next record; None if there is no intact one."""
        begin = self._at + _HEADER.size
        if begin > FILE_BYTES:
            return None
        generation, number, length, checksum = _HEADER.unpack_from(data, self._at)
        payload = data[begin : begin + length]
        if len(payload) != length or checksum != _checksum(generation, number, payload):
            return None
        if generation > self.generation and self._at == 0:
            # Checked only at this position, because a value that a client stored may look like a record.
            raise DamagedError("the journal is newer than data.mdb")
        return payload if (generation, number) == (self.generation, self._number) else None

    def append(self, entries: Sequence[Entry]) -> bool:
        """Makes a batch durable. Returns False if LMDB must take it, because it is large or the file is full.

        Blocks until it is on disk. Raises OSError.
        """
        if sum(len(entry.data) for entry in entries) > BATCH_BYTES_MAX:
            return False  # checked first, because encoding copies the entries twice
        encoded = encode_entries(entries)
        payload = _join(encoded)
        if (
            len(payload) > BATCH_BYTES_MAX
            or self._at + _HEADER.size + len(payload) > FILE_BYTES
            or len(self.entries) + len(encoded) > ENTRIES_MAX
        ):
            return False
        checksum = _checksum(self.generation, self._number, payload)
        header = _HEADER.pack(self.generation, self._number, len(payload), checksum)
        self.used = True
        try:
            if os.pwrite(self._fd, header + payload, self._at) < len(header) + len(payload):
                return False
            portable.sync_data(self._fd)
        except OSError as error:
            if error.errno in NO_SPACE:  # some file systems never overwrite blocks in place
                return False
            raise
        self._remember(encoded, len(payload))
        return True

    def _remember(self, encoded: dict[int, bytes], length: int) -> None:
        self.used = True
        self._number += 1
        self._at += math.ceil((_HEADER.size + length) / _PAGE_BYTES) * _PAGE_BYTES
        self.entries.update(encoded)

    def restart(self) -> None:
        """Starts again, after LMDB has stored all entries and the next generation."""
        self.generation += 1
        self._number = self._at = 0
        self.used = False
        self.entries = {}

    def close(self) -> None:
        """Closes the file. The next start reads it."""
        os.close(self._fd)


def _checksum(generation: int, number: int, payload: bytes) -> int:
    return zlib.crc32(payload, zlib.crc32(struct.pack(">QI", generation, number)))


def _join(encoded: dict[int, bytes]) -> bytes:
    return b"".join([_ENTRY.pack(index, len(data)) + data for index, data in encoded.items()])


def _split(payload: bytes) -> dict[int, bytes]:
    encoded = {}
    at = 0
    while at < len(payload):
        index, length = _ENTRY.unpack_from(payload, at)
        at += _ENTRY.size + length
        encoded[index] = payload[at - length : at]
    return encoded
