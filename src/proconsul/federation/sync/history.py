"""Computes what a datacenter lacks of one tree, from the primary's rows and their latest changes.

The changes are only a shortcut, and live in the leader's memory. A caller whose digest is not among them gets
the digests of the buckets, and then names its rows in those that differ. Nothing here does I/O.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any, NamedTuple

from proconsul.domain.base import NIL, bytes_of, raw_bytes
from proconsul.domain.federation.sync import HASH_BYTES, KnownRows, TreeChanges
from proconsul.domain.kv.sharing import SharedRow
from proconsul.federation.sync.tree import RowTree, bucket_of, size_of, split_hashes

CHANGED_KEYS_MAX = 4096
"""The most changed keys that are remembered for one tree."""


class _Change(NamedTuple):
    base: str
    """The digest before the change."""
    replaced: dict[str, bytes | None]
    """The earlier hash of each changed key, or None for a new key."""


class ResponseCapacity:
    """The bytes that may still be added to a response. Its last row may exceed them."""

    def __init__(self, limit_bytes: int) -> None:
        self.remaining_bytes = limit_bytes


class RowHistory:
    """The present rows of one tree, and the changes that led to them."""

    def __init__(self, tree: RowTree[Any], changes_max: int = CHANGED_KEYS_MAX) -> None:
        """Remembers the last `changes_max` changes, as long as they have at most `CHANGED_KEYS_MAX` keys."""
        self.tree = tree
        self._changes_max = changes_max
        self._changes: deque[_Change] = deque()
        self._changed_keys = 0

    def advance(self, tree: RowTree[Any]) -> None:
        """Makes `tree` the present one."""
        if tree.digest != self.tree.digest:
            replaced: dict[str, bytes | None] = {}
            for key in self.tree.differing_keys(tree):
                replaced[key] = self.tree.hash_of(key)
                if len(replaced) > CHANGED_KEYS_MAX:
                    break  # The loop below then forgets everything.
            self._changes.append(_Change(self.tree.digest, replaced))
            self._changed_keys += len(replaced)
            while self._changed_keys > CHANGED_KEYS_MAX or len(self._changes) > self._changes_max:
                self._changed_keys -= len(self._changes.popleft().replaced)
        self.tree = tree

    def changes_for(self, known: KnownRows, capacity: ResponseCapacity) -> TreeChanges:
        """Returns the rows and deletions that the caller lacks, as far as they fit. Raises `WireError`."""
        replaced = self._replaced_since(known.base)
        is_complete = replaced is not None
        rows: list[SharedRow] = []
        surplus: list[bytes] = []
        for item in () if replaced is None else self._missing(replaced, known):
            if capacity.remaining_bytes <= 0:
                is_complete = False
                break
            if isinstance(item, bytes):
                surplus.append(item)
                capacity.remaining_bytes -= HASH_BYTES
            else:
                rows.append(item)
                capacity.remaining_bytes -= size_of(item)
        return TreeChanges(
            rows=rows or None,
            raw_surplus=raw_bytes(b"".join(surplus) or None),
            raw_digests=NIL if is_complete else raw_bytes(b"".join(self.tree.digests)),
        )

    def _replaced_since(self, base: str) -> dict[str, bytes | None] | None:
        """Returns the hashes that the changed keys had at this digest, or None if it is unknown."""
        replaced: dict[str, bytes | None] = {}
        if base == self.tree.digest:
            return replaced
        for change in reversed(self._changes):
            replaced |= change.replaced
            if change.base == base:
                return replaced
        return None

    def _missing(
        self, replaced: dict[str, bytes | None], known: KnownRows
    ) -> Iterator[SharedRow | bytes]:
        """Yields rows to write, and the hashes of rows to delete. These reveal no name of a deleted key."""
        tree = self.tree
        numbers = sorted(set(bytes_of(known.raw_buckets)))
        named: dict[int, set[bytes]] = {number: set() for number in numbers}
        for row_hash in split_hashes(bytes_of(known.raw_hashes)):
            named.get(row_hash[0], set()).add(row_hash)
        for key, before in replaced.items():
            now = tree.hash_of(key)
            if now != before and bucket_of(key) not in named:
                yield before if before and now is None else tree.shared_row(key)
        for number, theirs in named.items():
            yield from theirs.difference(tree.buckets[number].values())
        for number, theirs in named.items():
            ours = tree.buckets[number]
            yield from (tree.shared_row(key) for key in ours if ours[key] not in theirs)
