"""Returns freed memory to the operating system, which glibc otherwise keeps.

After large bodies and snapshots, the heap has free areas that `free` does not return. `malloc_trim` does, but
using them again later causes page faults. It is therefore called only after much memory has become free since
the last time, which `mallinfo2` reports (glibc 2.33). With other C libraries, this module does nothing.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
from collections.abc import Callable
from typing import Protocol

TRIM_BYTES_MIN = 16 << 20
"""How much must have become free since the last time."""


class Heap(Protocol):
    """The heap of the C library."""

    def free_bytes(self) -> int:
        """Returns the number of free bytes in the heap, including those returned to the system."""
        ...

    def trim(self) -> None:
        """Returns free memory to the system. This may take milliseconds."""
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

    def free_bytes(self) -> int:
        return int(self._info().fordblks)

    def trim(self) -> None:
        self._trim(0)


class Trimmer:
    """Trims the heap when it is worth it. Call `look` every few seconds. Without `heap`, it does nothing."""

    def __init__(self, heap: Heap | None) -> None:
        self._heap = heap
        self._mark = heap.free_bytes() if heap is not None else 0
        """The free bytes after the last trim, or fewer if some were used again."""

    async def look(self) -> bool:
        """Trims on a thread if much memory has become free. Returns True if it did."""
        if self._heap is None:
            return False
        free = self._heap.free_bytes()
        self._mark = min(self._mark, free)
        if free < self._mark + TRIM_BYTES_MIN:
            return False
        await asyncio.to_thread(self._heap.trim)
        self._mark = self._heap.free_bytes()
        return True


def settle() -> None:
    """Gives free memory back to the system, and excludes all present objects from garbage collections."""
    gc.freeze()
    gc.enable()
    if (heap := system_heap()) is not None:
        heap.trim()


def system_heap() -> Heap | None:
    """Returns this process's heap; None if it cannot be measured."""
    try:
        return GlibcHeap()
    except AttributeError:
        return None
