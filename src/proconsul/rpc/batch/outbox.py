"""Collects the calls or replies that leave in one message."""

import asyncio
from collections.abc import Callable

from proconsul.runtime.batch_window import BatchWindow
from proconsul.wire.batch import FULL_BYTES, BatchCall, BatchReply, encode_batch

# Corked items wait at most `CORKED_S`, and only while there are fewer than `CORKED_MAX`.
CORKED_S = 0.01
CORKED_MAX = 16


class Outbox:
    """Passes a message to `write` at the end of the loop iteration."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write
        self._loop = asyncio.get_running_loop()
        self._items: list[BatchCall | BatchReply] = []
        self._bytes = 0
        self._is_scheduled = self._is_corked = False
        self._window = BatchWindow(CORKED_S, self._loop.time)

    def add(self, item: BatchCall | BatchReply, size: int = 0, *, corked: bool = False) -> None:
        """Queues an item with a body of `size` bytes.

        If all items are `corked`, they wait while more keep coming, so that writes share a group commit.
        """
        if not corked:
            self._is_corked = False
        elif self._items:
            self._window.count += 1
        else:
            self._is_corked = True
            self._window.begin()
        self._items.append(item)
        self._bytes += size
        if self._bytes >= FULL_BYTES:
            self.flush()
        elif not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._flush_when_due)

    def flush(self) -> None:
        """Writes the queued items now."""
        if items := self._items:
            self._items = []
            self._bytes = 0
            self._is_corked = False
            self._write(encode_batch(items))

    def _flush_when_due(self) -> None:
        if self._is_corked and len(self._items) < CORKED_MAX and self._window.continues():
            self._loop.call_soon(self._flush_when_due)
        else:
            self._is_scheduled = False
            self.flush()
