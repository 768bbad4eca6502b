"""Returns freed memory to the operating system, which glibc otherwise keeps.

After large bodies and snapshots, the heap has free areas. Using them again after they were returned causes
page faults, so they are returned only once they add up to `TRIM_BYTES_MIN`. `mallinfo2` reports their size
(glibc 2.33). With other C libraries, this module does nothing.

A full garbage collection stops all threads, for about 0.2 s with 500,000 keys. `gc.freeze` therefore runs
after the start and after a restore.
"""

import asyncio
import ctypes
import gc
from collections.abc import Callable
from typing import Protocol

TRIM_BYTES_MIN = 16 << 20
"""How much must have become free since the last time."""
_M_ARENA_MAX = -8
"""A parameter of mallopt(3)."""


class Heap(Protocol):
    """The heap of the C library."""

    def free_bytes(self) -> int:
        """Returns the number of free bytes in the heap, including those returned to the system."""
        ...

    def trim(self) -> None:
        """Returns free memory to the system. This takes 40 ms for 300 MB, and releases the GIL."""
        ...


class _MallInfo2(ctypes.Structure):
    _fields_ = [
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    ]


class GlibcHeap:
    """glibc's heap. The constructor raises `AttributeError` with another or an older C library."""

    def __init__(self) -> None:
        library = ctypes.CDLL(None)
        self._info: Callable[[], _MallInfo2] = library.mallinfo2
        library.mallinfo2.restype = _MallInfo2
        self._trim: Callable[[int], int] = library.malloc_trim
        library.malloc_trim.argtypes = [ctypes.c_size_t]
        self._library = library

    def share(self) -> None:
        """Makes all threads that start from now on use one heap, which needs less memory than one for
        each."""
        self._library.mallopt(_M_ARENA_MAX, 1)

    def free_bytes(self) -> int:
        return int(self._info().fordblks)

    def trim(self) -> None:
        self._trim(0)


class Trimmer:
    """Trims the heap when it is worth it. Without `heap`, it does nothing."""

    def __init__(self, heap: Heap | None, resident_bytes: Callable[[], int]) -> None:
        """`resident_bytes` returns the memory of the process without mapped files."""
        self._heap = heap
        self._resident_bytes = resident_bytes
        self._mark = heap.free_bytes() if heap is not None else 0
        """The free bytes after the last trim, or fewer if some were used again."""
        self._resident_mark = resident_bytes()
        """The lowest resident memory since the last trim. If returned areas are used and freed between two
        checks, only the resident memory grows."""

    async def trim_if_needed(self) -> bool:
        """Trims on a thread if much memory has become free. Returns True if it did."""
        if self._heap is None:
            return False
        free = self._heap.free_bytes()
        resident = self._resident_bytes()
        self._mark = min(self._mark, free)
        self._resident_mark = min(self._resident_mark, resident)
        if max(free - self._mark, min(free, resident - self._resident_mark)) < TRIM_BYTES_MIN:
            return False
        await asyncio.to_thread(self._heap.trim)
        self._mark = self._heap.free_bytes()
        self._resident_mark = self._resident_bytes()
        return True


def freeze_after_start() -> None:
    """Gives free memory back to the system, and excludes all present objects from garbage collections."""
    gc.freeze()
    gc.enable()
    if (heap := system_heap()) is not None:
        heap.trim()


def system_heap() -> GlibcHeap | None:
    """Returns this process's heap; None if it cannot be measured."""
    try:
        return GlibcHeap()
    except AttributeError:
        return None
