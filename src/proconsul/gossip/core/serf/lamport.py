"""Lamport's logical clock, and the recent messages by its time, so that none is delivered twice.

Serf 0.9.4 has three such clocks: for members, events and queries (`lamport.go`, `serf.go`).
"""

from msgspec import Struct

# Beyond `_FREE_MAX`, one message advances a clock by at most `_LEAD_MAX`. Times have 64 bits, and a forged
# one could otherwise leave no values for later messages.
_FREE_MAX = 2**62
_LEAD_MAX = 2**20

_TIME_MAX = 2**63
"""Higher times are ignored."""


class LamportClock:
    """A counter that stays ahead of every time it receives."""

    def __init__(self, time: int = 0) -> None:
        self.time = time

    def increment(self) -> int:
        """Adds one and returns the new time."""
        self.time += 1
        return self.time

    def witness(self, other: int) -> bool:
        """Moves the clock ahead of `other`. Returns False if that time is too high to be plausible."""
        if self.time <= other < _TIME_MAX:
            self.time = min(other, max(self.time, _FREE_MAX) + _LEAD_MAX) + 1
        return other < self.time


_PER_TIME_MAX = 1024
"""Different items with the same Lamport time. Normal clusters have a few; more is a flood."""
RING_BYTES_MAX = 4 << 20
"""Beyond this, the oldest times are forgotten early. 512 of Consul's largest events need a tenth of it."""
_ITEM_BYTES = 200
"""The memory of an item without its content."""


class _Slot[T](Struct):
    """The items of one Lamport time, and the memory that they need."""

    ltime: int
    items: list[T]
    size: int = 0


class RecentRing[T]:
    """A ring of items, indexed by Lamport time modulo its size. Older items are ignored."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._slots: dict[int, _Slot[T]] = {}
        self._bytes = 0
        self.min_time = 0
        """Earlier items are ignored, because they are not wanted or may have been delivered already."""

    def add(self, ltime: int, item: T, current: int, size: int = 0) -> bool:
        """Returns True if `item` of `size` bytes is new. `current` is the clock after it received `ltime`."""
        if not max(self.min_time, current - self._size) <= ltime <= current:
            return False
        index = ltime % self._size
        slot = self._slots.get(index)
        if slot is None or slot.ltime != ltime:
            self._bytes -= slot.size if slot is not None else 0
            slot = self._slots[index] = _Slot(ltime, [])
        if item in slot.items or len(slot.items) >= _PER_TIME_MAX:
            return False
        slot.items.append(item)
        slot.size += size + _ITEM_BYTES
        self._bytes += size + _ITEM_BYTES
        while self._bytes > RING_BYTES_MAX:
            oldest = self._slots.pop(min(slot.ltime for slot in self._slots.values()) % self._size)
            self._bytes -= oldest.size
            self.min_time = max(self.min_time, oldest.ltime + 1)
        return True

    def entries(self) -> list[tuple[int, list[T]]]:
        """Returns all remembered items as (Lamport time, items)."""
        return [(slot.ltime, slot.items) for _, slot in sorted(self._slots.items())]
