"""The validated cache behind HTTP responses and the leader's entity tags (docs/design/reads.md).

No write invalidates an entry. Its owner validates it before each use, and then reports a hit or a miss.
Eviction is LRU, and admission follows the doorkeeper of TinyLFU (Einziger et al., 2017).
This is not the cache of `?cached`, which may return outdated data (`reads.agent_cache`).
"""

import mmap
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable
from itertools import islice

from msgspec import Struct

from proconsul.runtime.sweeper import Sweeper
from proconsul.telemetry.metrics import Metrics
from proconsul.telemetry.recording import MetricsRecording

ENTRY_COST_BYTES = 1536
"""The memory of an entry and its dependencies, in addition to its request and its response."""
ENTRY_FRACTION = 32
"""An entry may use the memory divided by this number. A larger one would evict too many others."""
IDLE_S = 600.0
"""Entries that were unused for this long are removed, even if the cache is not full. Otherwise, reads of
deleted services and keys would make the process grow for days."""
IDLE_REMOVALS_MAX = 256
"""How many idle entries are removed in one step. Freeing all of them would block the event loop."""
SLOTS = 1 << 20
"""How many recent keys the doorkeeper recognises. Two in one slot displace each other."""


class CachedRead[V](Struct):
    """A value, the metrics that each hit repeats, its memory in bytes, and the time of its last use."""

    value: V
    counted: MetricsRecording
    size: int
    used_at: float


class ValidatedCache[V]:
    """Values by key, in at most `bytes_max` of memory. `name` is the label of its metrics."""

    def __init__(
        self,
        name: str,
        bytes_max: int,
        metrics: Metrics,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._monotonic = monotonic
        self._labels = (("cache", name),)
        self._metrics = metrics
        self._sweeper = Sweeper(self._remove_idle)
        self._bytes = 0
        self._bytes_max = bytes_max
        self._entries: OrderedDict[Hashable, CachedRead[V]] = OrderedDict()
        """The least recently used entry is first."""
        self._seen = mmap.mmap(-1, SLOTS, mmap.MAP_PRIVATE)
        """A part of the hash of the last key in each slot. Pages take memory only once they are used."""

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: Hashable) -> CachedRead[V] | None:
        """Returns the entry, which still has to be validated; None if there is none."""
        if (entry := self._entries.get(key)) is not None:
            self._entries.move_to_end(key)
            entry.used_at = self._monotonic()
        return entry

    def count_hit(self, entry: CachedRead[V], took_ms: float = 0.0) -> None:
        """Counts the use of a valid entry, also in the metrics of the read that it replaces."""
        self._metrics.incr("consul.read_cache.hit", 1, self._labels)
        entry.counted.repeat(took_ms)

    def count_miss(self) -> None:
        """Counts a cacheable read that has to be evaluated."""
        self._metrics.incr("consul.read_cache.miss", 1, self._labels)

    def admit(self, key: Hashable) -> bool:
        """Notes a key. Returns True if it was noted recently: reads that never repeat must evict nothing."""
        rest, slot = divmod(hash(key), SLOTS)
        before, self._seen[slot] = self._seen[slot], 1 + rest % 255
        return before == self._seen[slot]

    def put(self, key: Hashable, value: V, size: int, counted: MetricsRecording) -> None:
        """Adds or replaces a value whose messages take `size` bytes, unless it is too large."""
        self.discard(key)
        if (size := size + ENTRY_COST_BYTES) * ENTRY_FRACTION > self._bytes_max:
            return
        self._entries[key] = CachedRead(value, counted, size, self._monotonic())
        self._bytes += size
        self._sweeper.schedule()
        while self._bytes > self._bytes_max:
            self.discard(next(iter(self._entries)))
            self._metrics.incr("consul.read_cache.evicted", 1, self._labels)

    def _remove_idle(self) -> None:
        now = self._monotonic()
        for key, entry in list(islice(self._entries.items(), IDLE_REMOVALS_MAX)):
            if now - entry.used_at < IDLE_S:
                self._sweeper.schedule()
                return
            self.discard(key)
        if self._entries:
            self._sweeper.schedule(0)

    def discard(self, key: Hashable) -> None:
        """Removes an entry, if there is one."""
        if (entry := self._entries.pop(key, None)) is not None:
            self._bytes -= entry.size
