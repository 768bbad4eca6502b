"""A hash tree over the keys of one prefix, by which two datacenters find their differences.

It has two levels, like that of the membership record (ADR 67). It depends only on names, flags and values,
so restores, promotions and the reaping of tombstones cannot mislead it. Nothing here does I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from hashlib import sha256
from typing import NamedTuple

from proconsul.domain.base import view_of
from proconsul.domain.kv.sharing import HASH_BYTES, ROW_OVERHEAD_BYTES, SharedRow
from proconsul.domain.kv.types import DirEntry
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import Steps

BUCKETS = 256


def split_hashes(joined: bytes) -> list[bytes]:
    """Returns the hashes or digests in a byte field."""
    return [joined[at : at + HASH_BYTES] for at in range(0, len(joined), HASH_BYTES)]


def bucket_of(key: str) -> int:
    """Returns the number of a key's bucket."""
    return sha256(key.encode("utf-8", "surrogateescape")).digest()[0]


def size_of(row: DirEntry | SharedRow) -> int:
    """Returns about how many bytes a row has in a message."""
    return len(row.key) + len(row.raw_value) + ROW_OVERHEAD_BYTES


def _hash_of(row: DirEntry) -> bytes:
    """The first byte is the number of the row's bucket."""
    name = sha256(row.key.encode("utf-8", "surrogateescape")).digest()
    content = sha256(name + row.flags.to_bytes(8))
    content.update(view_of(row.raw_value))
    return name[:1] + content.digest()[: HASH_BYTES - 1]


def _digest_of(hashes: Iterable[bytes]) -> bytes:
    return sha256(b"".join(hashes)).digest()[:HASH_BYTES]


class KeyTree(NamedTuple):
    """Rows with their hashes. It never changes, and shares its unchanged parts with its successors."""

    rows: SortedRows[DirEntry]
    buckets: list[dict[str, bytes]]
    """The hash of each row, by bucket and key."""
    digests: list[bytes]
    digest: str
    size: int
    """The sum of `size_of` for all rows."""

    @classmethod
    def empty(cls) -> KeyTree:
        """Returns the tree without keys."""
        digests = [_digest_of(())] * BUCKETS
        return cls(SortedRows(), [{}] * BUCKETS, digests, _digest_of(digests).hex(), 0)

    def hash_of(self, key: str) -> bytes | None:
        """Returns the hash of a key's row, or None if there is none."""
        return self.buckets[bucket_of(key)].get(key)

    def shared_row(self, key: str) -> SharedRow:
        """Returns the part of an existing key that is copied."""
        row = self.rows.get(key)
        if row is None:
            raise KeyError(key)
        return SharedRow(key, row.flags, row.raw_value)

    def updated(self, rows: SortedRows[DirEntry]) -> Steps[KeyTree]:
        """Returns the tree of `rows`, which must not change any more. Only the new rows are hashed."""
        changed: dict[int, dict[str, bytes]] = {}
        size = self.size
        for key, old, new in self.rows.differences(rows):
            number = bucket_of(key)
            if number not in changed:
                changed[number] = self.buckets[number].copy()
            if old is not None:
                size -= size_of(old)
                del changed[number][key]
            if new is not None:
                size += size_of(new)
                changed[number][key] = _hash_of(new)
            yield
        buckets = self.buckets.copy()
        digests = self.digests.copy()
        for number, bucket in changed.items():
            buckets[number] = bucket
            digests[number] = _digest_of(sorted(bucket.values()))
            yield
        return KeyTree(rows, buckets, digests, _digest_of(digests).hex(), size)

    def patched(self, surplus: Collection[bytes], rows: Iterable[SharedRow]) -> Steps[KeyTree]:
        """Returns the tree without the rows that have these hashes, and with `rows`. Raises `WireError`."""
        table = self.rows.part()
        unwanted = set(surplus)
        for number in {row_hash[0] for row_hash in unwanted}:
            for key, row_hash in self.buckets[number].items():
                if row_hash in unwanted:
                    table.pop(key)
            yield
        for row in rows:
            table.put(row.key, DirEntry(key=row.key, flags=row.flags, raw_value=row.raw_value))
            yield
        return (yield from self.updated(table))

    def differing_buckets(self, digests: list[bytes]) -> list[int]:
        """Returns the numbers of the buckets that differ from those of another tree."""
        pairs = enumerate(zip(self.digests, digests, strict=False))
        return [number for number, (ours, theirs) in pairs if ours != theirs]

    def differing_keys(self, other: KeyTree) -> Iterator[str]:
        """Yields the keys that only one of the trees has, or whose contents differ."""
        for number in self.differing_buckets(other.digests):
            yield from {
                key for key, _ in self.buckets[number].items() ^ other.buckets[number].items()
            }
