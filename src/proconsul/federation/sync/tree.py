"""A hash tree over the rows with one prefix, by which two datacenters find their differences.

It has two levels, like that of the membership record. It depends only on names, flags and values,
so restores, promotions and the reaping of tombstones cannot mislead it. Nothing here does I/O.
"""

from collections.abc import Collection, Iterable, Iterator
from hashlib import sha256
from typing import Any, Protocol, Self

from msgspec import Struct

from proconsul.domain.base import view_of
from proconsul.domain.federation.sync import HASH_BYTES
from proconsul.domain.kv.sharing import ROW_OVERHEAD_BYTES, SharedRow
from proconsul.domain.kv.types import DirEntry
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import Steps

BUCKETS = 256


class RowTable(Protocol):
    """Rows that never change. Each is a `SharedRow`, or has the same fields."""

    def get(self, key: str, /) -> Any:
        """Returns the row with this key, or None."""

    def differences(self, other: Self, /) -> Iterator[tuple[str, Any, Any]]:
        """Yields at least the keys whose rows differ, each with the row here and that in `other`."""


def split_hashes(joined: bytes) -> list[bytes]:
    """Returns the hashes or digests in a byte field."""
    return [joined[at : at + HASH_BYTES] for at in range(0, len(joined), HASH_BYTES)]


def bucket_of(key: str) -> int:
    """Returns the number of a key's bucket."""
    return sha256(key.encode("utf-8", "surrogateescape")).digest()[0]


def size_of(row: DirEntry | SharedRow) -> int:
    """Returns about how many bytes a row has in a message."""
    return len(row.key) + len(row.raw_value) + ROW_OVERHEAD_BYTES


def _hash_of(row: DirEntry | SharedRow) -> bytes:
    """The first byte is the number of the row's bucket."""
    name = sha256(row.key.encode("utf-8", "surrogateescape")).digest()
    content = sha256(name + row.flags.to_bytes(8))
    content.update(view_of(row.raw_value))
    return name[:1] + content.digest()[: HASH_BYTES - 1]


def _digest_of(hashes: Iterable[bytes]) -> bytes:
    return sha256(b"".join(hashes)).digest()[:HASH_BYTES]


class RowTree[TableT: RowTable](Struct, frozen=True, eq=False):
    """Rows with their hashes. It never changes, and shares its unchanged parts with its successors."""

    rows: TableT
    buckets: list[dict[str, bytes]]
    """The hash of each row, by bucket and key."""
    digests: list[bytes]
    digest: str
    size: int
    """The sum of `size_of` for all rows."""

    def hash_of(self, key: str) -> bytes | None:
        """Returns the hash of a key's row, or None if there is none."""
        return self.buckets[bucket_of(key)].get(key)

    def shared_row(self, key: str) -> SharedRow:
        """Returns the part of an existing row that is copied."""
        row = self.rows.get(key)
        if row is None:
            raise KeyError(key)
        return SharedRow(key, row.flags, row.raw_value)

    def updated(self, rows: TableT) -> Steps[RowTree[TableT]]:
        """Returns the tree of `rows`, which must not change any more. Only the new rows are hashed."""
        if rows is self.rows:
            return self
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
        return RowTree(rows, buckets, digests, _digest_of(digests).hex(), size)

    def patched(
        self: StoredTree, surplus: Collection[bytes], rows: Iterable[SharedRow]
    ) -> Steps[StoredTree]:
        """Returns the tree without the rows that have these hashes, and with `rows`. Raises `WireError`."""
        table = self.rows.without_indexes()
        unwanted = set(surplus)
        for number in {row_hash[0] for row_hash in unwanted}:
            for key, row_hash in self.buckets[number].items():
                if row_hash in unwanted:
                    table.pop(key)
            yield
        for row in rows:
            table.put(row.key, row)
            yield
        return (yield from self.updated(table))

    def differing_buckets(self, digests: list[bytes]) -> list[int]:
        """Returns the numbers of the buckets that differ from those of another tree."""
        pairs = enumerate(zip(self.digests, digests, strict=False))
        return [number for number, (ours, theirs) in pairs if ours != theirs]

    def differing_keys(self, other: RowTree[Any]) -> Iterator[str]:
        """Yields the keys that only one of the trees has, or whose contents differ."""
        for number in self.differing_buckets(other.digests):
            yield from {
                key for key, _ in self.buckets[number].items() ^ other.buckets[number].items()
            }


type StoredTree = RowTree[SortedRows[Any]]
"""A tree whose rows are in memory, rather than derived when they are needed."""


def empty_tree[TableT: RowTable](rows: TableT) -> RowTree[TableT]:
    """Returns the tree of a table without rows."""
    digests = [_digest_of(())] * BUCKETS
    return RowTree(rows, [{}] * BUCKETS, digests, _digest_of(digests).hex(), 0)
