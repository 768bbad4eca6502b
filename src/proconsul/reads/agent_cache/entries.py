"""The entries of the agent's cache, with limits for all of them and for each client.

A client that reaches its own limit loses its own oldest entry. Entries that a caller waits for are not
removed.
"""

import asyncio
from collections.abc import Hashable, Iterator
from itertools import chain, islice
from typing import Any

import msgspec
from msgspec import Struct, field

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import encode
from proconsul.reads.agent_cache.types import CacheType
from proconsul.runtime.backoff import RateLimiter

ENTRIES_MAX = 10_000
"""Each entry may have an open query at a server."""
ENTRIES_PER_CLIENT_MAX = 128
BYTES_MAX = 128 << 20
"""The estimated size of all requests and responses when they are encoded."""

# How many rows of a response are measured, and how many items of a list of strings.
_SAMPLE = 8
_TEXT_SAMPLE = 256

_FIELD_BYTES = 12
"""The usual size of the name of a field, with the headers of msgpack."""


class CacheEntry(Struct, eq=False):
    """One request, and the last response to it."""

    key: Hashable
    kind: CacheType
    client: Hashable
    """The client that asked first. It is empty for the agent itself, which has no limit of its own."""
    limiter: RateLimiter | None
    authorizer: Authorizer | None
    value: Any = None
    valid: bool = False
    index: int = 0
    error: Exception | None = None
    fetched_at: float | None = None
    lost_contact_at: float | None = None
    failures: int = 0
    expires_at: float = 0.0
    fetching: bool = False
    task: asyncio.Task[None] | None = None
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    request_size: int = 0
    """Estimated bytes of `key`, and of the request that refreshes the entry."""
    size: int = 0
    """Estimated bytes of `value`."""
    waiting: int = 0
    """How many callers wait for the next response."""
    unread_updates: int = 0
    """How many responses have come since somebody last asked."""

    def stop(self) -> None:
        """Stop refreshing, and wake all who wait."""
        if self.task is not None and self.task is not asyncio.current_task():
            self.task.cancel()
        self.task = None  # a cancelled task refers to the entry, which would form a cycle
        self.changed.set()


class CacheEntries:
    """Entries by key, the least recently asked for first."""

    def __init__(self) -> None:
        self._all: dict[Hashable, CacheEntry] = {}
        self._of_client: dict[Hashable, dict[Hashable, CacheEntry]] = {}
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._all)

    def __iter__(self) -> Iterator[CacheEntry]:
        return iter(self._all.values())

    def get(self, key: Hashable) -> CacheEntry | None:
        return self._all.get(key)

    def add(self, entry: CacheEntry) -> bool:
        """Add an entry, and remove an old one if necessary. Returns False if there is no capacity."""
        own = self._of_client.get(entry.client, {})
        if entry.client and len(own) >= ENTRIES_PER_CLIENT_MAX and not self._evict(own):
            return False
        if len(self._all) >= ENTRIES_MAX and not self._evict(self._all):
            return False
        while self._bytes + entry.request_size > BYTES_MAX:
            if not self._evict(self._all):
                return False
        self._bytes += entry.request_size
        self._all[entry.key] = entry
        self._of_client.setdefault(entry.client, {})[entry.key] = entry
        return True

    def touch(self, entry: CacheEntry) -> None:
        """Marks an entry as used, so that it is evicted last."""
        entry.unread_updates = 0
        if self._all.get(entry.key) is entry:
            for entries in (self._all, self._of_client[entry.client]):
                entries[entry.key] = entries.pop(entry.key)

    def store(self, entry: CacheEntry, value: Any) -> None:
        """Stores a new response, and evicts other entries if they exceed `BYTES_MAX`."""
        entry.value = value
        if self._all.get(entry.key) is not entry:
            return
        size = _estimated_bytes(value)
        self._bytes += size - entry.size
        entry.size = size
        while self._bytes > BYTES_MAX and self._evict(self._all):
            pass

    def remove(self, entry: CacheEntry) -> None:
        """Remove an entry. Does nothing if it is removed already."""
        entry.stop()
        if self._all.get(entry.key) is not entry:
            return
        del self._all[entry.key]
        own = self._of_client[entry.client]
        del own[entry.key]
        if not own:
            del self._of_client[entry.client]
        self._bytes -= entry.request_size + entry.size

    def _evict(self, entries: dict[Hashable, CacheEntry]) -> bool:
        """Remove the entry that nobody has asked for the longest time, if any may be removed."""
        oldest = next((entry for entry in entries.values() if not entry.waiting), None)
        if oldest is None:
            return False
        self.remove(oldest)
        return True

    def clear(self) -> None:
        """Forget everything; tasks end with their scope."""
        self._all.clear()
        self._of_client.clear()
        self._bytes = 0


def request_bytes(request: Any) -> int:
    """Estimates the memory for the three copies of a request: itself, its key and its encoding."""
    return 3 * len(encode(request))


def _estimated_bytes(value: Any, sample: int = _SAMPLE) -> int:
    """Estimates the encoded size from `sample` rows. Nested lists get a smaller sample.

    Nothing is encoded, since one row may repeat the tags of its service in a thousand checks.
    """
    if isinstance(value, str | bytes | msgspec.Raw):
        return len(value)
    if isinstance(value, Struct):
        fields = msgspec.structs.astuple(value)
        sizes = (_estimated_bytes(member, sample) for member in fields if member)
        return sum(sizes, _FIELD_BYTES * len(fields))
    if not isinstance(value, dict | list | tuple) or not value:
        return 1
    if isinstance(value, list) and isinstance(value[0], str):  # tags differ much in size
        stride = 1 + len(value) // _TEXT_SAMPLE
        return stride * sum(len(item) + 1 for item in value[::stride] if isinstance(item, str))
    count = min(len(value), sample)
    if isinstance(value, dict):
        rows = list(chain.from_iterable(islice(value.items(), count)))
    else:
        rows = list(value[:: len(value) // count][:count])
    return sum(1 + _estimated_bytes(row, sample // count) for row in rows) * len(value) // count
