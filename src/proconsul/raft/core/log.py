"""The log as the machine sees it: recent entries in memory, and a store with the durable ones.

Entries that are not durable yet are always in memory. A limited number of recent durable ones stays there,
too, so that replication and the state machine rarely need the store.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

from proconsul.raft.core.types import REFETCH, RaftError
lazy from proconsul.wire.raft import Entry

CACHE_ENTRIES_MAX = 512
CACHE_BYTES_MAX = 8 << 20


class Compacted(RaftError):
    """The entry is only in a snapshot, or never existed."""


class LogStore(Protocol):
    """Reads durable entries. It is asked only for indexes that were made durable."""

    def first_index(self) -> int: ...
    def last_index(self) -> int: ...
    def get(self, index: int) -> Entry | None: ...


class Log:
    """The entries `first_index..last_index`. A snapshot contains everything up to `snapshot_index`.

    Invariant: `snapshot_index >= first_index - 1`, so every index is in the log or in the snapshot.
    """

    def __init__(self, store: LogStore, snapshot_index: int = 0, snapshot_term: int = 0) -> None:
        self._store = store
        self._tail: deque[Entry] = deque()
        self._tail_bytes = 0
        self.snapshot_index = snapshot_index
        self.snapshot_term = snapshot_term
        self.first_index = store.first_index()
        self.last_index = store.last_index()
        self.durable_index = self.last_index
        if self.last_index == 0:
            self.first_index = snapshot_index + 1
            self.last_index = snapshot_index
            self.durable_index = snapshot_index
        elif self.first_index > snapshot_index + 1 and not self._is_older():
            raise Compacted(
                f"raft log starts at {self.first_index}, the latest intact snapshot ends at "
                f"{snapshot_index}: what was between is lost; {REFETCH}"
            )
        self.last_term = self.term(self.last_index)

    def discard_needed(self) -> bool:
        """True if the store contradicts the snapshot or ends before it, after a crash between both writes."""
        if self.last_index < self.snapshot_index:
            return True
        if self._is_older():
            return True
        return (
            self.first_index <= self.snapshot_index
            and self.get(self.snapshot_index).term != self.snapshot_term
        )

    def _is_older(self) -> bool:
        """Returns True if the log's terms are older than the snapshot, so that its history is different.

        Such a log followed a restored snapshot that never reached a quorum and has since been replaced.
        """
        last = self._store.get(self._store.last_index())
        return last is not None and last.term < self.snapshot_term

    def get(self, index: int) -> Entry:
        """Returns the entry at `index`. Raises `Compacted`."""
        if not self.first_index <= index <= self.last_index:
            raise Compacted(f"log not found: {index}")
        tail = self._tail
        if tail and index >= (first := tail[0].index):
            return tail[index - first]
        entry = self._store.get(index)
        if entry is None:
            raise Compacted(f"log not found: {index}")
        return entry

    def term(self, index: int) -> int:
        """Returns the term at `index`, and 0 for index 0. Raises `Compacted`."""
        if index == self.snapshot_index:
            return self.snapshot_term
        if index == 0:
            return 0
        return self.get(index).term

    def contains(self, index: int, term: int) -> bool:
        """Returns True if the log itself contains an entry at `index` with this term."""
        return self.first_index <= index <= self.last_index and self.get(index).term == term

    def slice(self, first: int, last: int, count_max: int, bytes_max: int) -> tuple[Entry, ...]:
        """Returns entries from `first` to `last`: at least one, and no more than both limits allow."""
        last = min(last, first + count_max - 1)
        tail = self._tail
        source: Iterator[Entry]
        if tail and (offset := tail[0].index) <= first and last <= self.last_index:
            source = map(tail.__getitem__, range(first - offset, last - offset + 1))
        else:
            source = map(self.get, range(first, last + 1))
        entries: list[Entry] = []
        size = 0
        for entry in source:
            size += len(entry.data)
            if entries and size > bytes_max:
                break
            entries.append(entry)
        return tuple(entries)

    def append(self, entries: Sequence[Entry]) -> None:
        """Adds entries after `last_index`."""
        self._tail.extend(entries)
        self._tail_bytes += sum(len(entry.data) for entry in entries)
        self.last_index = entries[-1].index
        self.last_term = entries[-1].term

    def truncate(self, first: int) -> None:
        """Deletes the entry at `first` and all later ones."""
        while self._tail and self._tail[-1].index >= first:
            self._tail_bytes -= len(self._tail.pop().data)
        self.last_index = first - 1
        self.durable_index = min(self.durable_index, self.last_index)
        self.last_term = self.term(self.last_index)

    def made_durable(self, index: int) -> None:
        """Reports that the store can now read the entries up to `index`."""
        self.durable_index = max(self.durable_index, min(index, self.last_index))
        tail = self._tail
        while tail and tail[0].index <= self.durable_index:
            if len(tail) <= CACHE_ENTRIES_MAX and self._tail_bytes <= CACHE_BYTES_MAX:
                break
            self._tail_bytes -= len(tail.popleft().data)

    def compact(self, snapshot_index: int, snapshot_term: int, trailing: int) -> int:
        """Keeps `trailing` entries before a durable snapshot. Returns the last index to delete, or 0."""
        self.snapshot_index = snapshot_index
        self.snapshot_term = snapshot_term
        upto = min(snapshot_index, self.last_index - trailing, self.durable_index)
        if upto < self.first_index:
            return 0
        self.first_index = upto + 1
        while self._tail and self._tail[0].index <= upto:
            self._tail_bytes -= len(self._tail.popleft().data)
        return upto

    def restore(self, snapshot_index: int, snapshot_term: int) -> None:
        """Replaces the whole log by a snapshot."""
        self._tail.clear()
        self._tail_bytes = 0
        self.snapshot_index = snapshot_index
        self.snapshot_term = snapshot_term
        self.first_index = snapshot_index + 1
        self.last_index = snapshot_index
        self.durable_index = snapshot_index
        self.last_term = snapshot_term


class MemoryLogStore:
    """Entries in a dict, for `-dev` servers and tests."""

    def __init__(self, entries: Iterable[Entry] = ()) -> None:
        self._entries = {entry.index: entry for entry in entries}

    def first_index(self) -> int:
        return min(self._entries, default=0)

    def last_index(self) -> int:
        return max(self._entries, default=0)

    def get(self, index: int) -> Entry | None:
        return self._entries.get(index)

    def append(self, entries: Sequence[Entry]) -> None:
        self._entries.update((entry.index, entry) for entry in entries)

    def delete(self, first: int, last: int) -> None:
        """Deletes `first..last`, including both. Missing entries are ignored."""
        for index in [i for i in self._entries if first <= i <= last]:
            del self._entries[index]
