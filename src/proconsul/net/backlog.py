"""Holds the bytes that a TCP stream has received until the scheduler has time for them.

A peer decides what its bytes cost. One read may hold 11,000 TLS records, and thousands of sockets may be
readable at the same time. Bytes are therefore handled in chunks, and each host is a flow of the scheduler.
"""

import asyncio
import mmap
from typing import Protocol, runtime_checkable
from weakref import WeakKeyDictionary

# The size of a read while the loop iteration has time left, and after it has run out.
READ_BYTES = 256 * 1024
SHORT_READ_BYTES = 16 * 1024


@runtime_checkable
class Chunker(Protocol):
    """A receiver that cannot limit the cost of a whole read, and therefore gets it in chunks."""

    def chunk_end(self, data: bytes, start: int) -> int:
        """Returns where the chunk that begins at `start` ends. That chunk is the next to be received."""
        ...


class Backlog:
    """The received bytes of one stream that have not been handled yet."""

    __slots__ = ("_data", "size")

    def __init__(self) -> None:
        self._data = b""
        self.size = 0
        """The number of unhandled bytes, which are at the end of `_data`."""

    def append(self, data: bytes) -> None:
        """Adds the bytes of a read."""
        self._data = self.take(None) + data if self.size else data
        self.size = len(self._data)

    def take(self, chunker: Chunker | None) -> bytes:
        """Removes and returns the next chunk; all bytes if there is no `chunker`."""
        data = self._data
        start = len(data) - self.size
        end = len(data) if chunker is None else chunker.chunk_end(data, start)
        self.size = len(data) - end
        if not self.size:
            self._data = b""
        return data[start:end]


_OF_LOOPS = WeakKeyDictionary[asyncio.AbstractEventLoop, memoryview]()


def read_buffer() -> memoryview:
    """Returns the buffer into which all streams of the running loop read. Only used pages need memory."""
    loop = asyncio.get_running_loop()
    if loop not in _OF_LOOPS:
        _OF_LOOPS[loop] = memoryview(mmap.mmap(-1, READ_BYTES, mmap.MAP_PRIVATE))
    return _OF_LOOPS[loop]
