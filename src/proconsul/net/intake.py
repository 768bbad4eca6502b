"""Limits how long one loop iteration spends on the bytes that TCP streams have received.

A peer decides what its bytes cost. One read may hold 11,000 TLS records, and thousands of sockets may be
readable immediately. Bytes are therefore handled in chunks, which are timed. Once the time of a loop
iteration is used up, further bytes wait in the `Backlog` of their stream, and hosts are served round-robin.
As in FQ-CoDel (RFC 8290), a host that has just begun to wait does not queue behind those that send all the
time.

Work that tasks do with the bytes is only estimated here. `runtime.scheduler` measures it.
"""

from __future__ import annotations

import asyncio
import mmap
import time
from collections import deque
from collections.abc import Callable
from typing import Protocol, runtime_checkable
from weakref import WeakKeyDictionary

SLICE_S = 0.002
"""The time for received bytes in one loop iteration. The last chunk may exceed it."""
READ_S, BYTE_S = 0.0001, 4e-9
"""The estimated cost of each read and of each byte, for the system call and for the task that it wakes."""
QUIET_S = 0.05
"""After this time without a read, the budget is reset, so that an idle server needs no extra iterations."""
READ_BYTES, SHORT_READ_BYTES = 256 * 1024, 16 * 1024
"""The size of a read while the loop iteration has time left, and after it has run out."""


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


class Intake:
    """The time that the streams of one event loop share."""

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self.clock = clock
        self.left_s = SLICE_S
        """The time that remains in this loop iteration. Streams handle bytes only while it is above 0."""
        self._waiting: dict[str, deque[Callable[[], None]]] = {}
        """The calls that continue the streams, by host."""
        self._hosts = deque[str](), deque[str]()
        """The hosts that have not been served yet, and the other waiting ones. They alternate."""
        self._is_scheduled = False
        self._next = 0
        self._ended = 0.0
        """When the last read had been handled."""
        self.buffer = memoryview(mmap.mmap(-1, READ_BYTES, mmap.MAP_PRIVATE))
        """All streams read into it, one after the other. Only the pages that they use need memory."""

    def spend(self, began: float, ended: float, size: int) -> None:
        """Counts a read of `size` bytes that was handled between two times on `clock`.

        Small amounts are carried into later loop iterations, since noticing the end of one has a cost.
        """
        if began - self._ended > QUIET_S and not self._is_scheduled:
            self.left_s = SLICE_S
        self._ended = ended
        self.left_s -= ended - began + READ_S + BYTE_S * size
        if self.left_s < SLICE_S / 2:
            self._schedule()

    def later(self, host: str, call: Callable[[], None]) -> None:
        """Calls `call` once, in a later loop iteration that has time left."""
        if host not in self._waiting:
            self._waiting[host] = deque()
            self._hosts[0].append(host)
        self._waiting[host].append(call)
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_queued)

    def _run_queued(self) -> None:
        self._is_scheduled, self.left_s = False, SLICE_S
        if self._waiting:
            self._schedule()  # first, so that an error in one call does not leave the others waiting
        while self._waiting and self.left_s > 0:
            self._next ^= 1
            host = (self._hosts[self._next] or self._hosts[self._next ^ 1]).popleft()
            calls = self._waiting[host]
            try:
                calls.popleft()()
            finally:
                if calls:
                    self._hosts[1].append(host)
                else:
                    del self._waiting[host]


_OF_LOOPS = WeakKeyDictionary[asyncio.AbstractEventLoop, Intake]()


def running_intake() -> Intake:
    """Returns the intake of the running loop. All streams of a loop share it."""
    loop = asyncio.get_running_loop()
    if (intake := _OF_LOOPS.get(loop)) is None:
        intake = _OF_LOOPS[loop] = Intake()
    return intake
