"""Connects the committed entries of Raft with the state machine."""

import gc
import os
import time
from collections.abc import Callable, Iterator
from typing import BinaryIO

from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType
from proconsul.state.fsm import Fsm
from proconsul.state.store import Store
from proconsul.telemetry.metrics import Metrics

RESTORE_CHUNK = 256 << 10
_TIMERS: dict[int, str] = {
    MessageType.REGISTER: "consul.fsm.register",
    MessageType.DEREGISTER: "consul.fsm.deregister",
    MessageType.KVS: "consul.fsm.kvs",
    MessageType.SESSION: "consul.fsm.session",
    MessageType.TOMBSTONE: "consul.fsm.tombstone",
    MessageType.COORDINATE_BATCH_UPDATE: "consul.fsm.coordinate.batch-update",
    MessageType.TXN: "consul.fsm.txn",
    MessageType.AUTOPILOT: "consul.fsm.autopilot",
    MessageType.CONNECT_CA: "consul.fsm.ca",
    MessageType.FEDERATION_STATE: "consul.fsm.federation_state",
}
FREEZE_BYTES_MIN = 8 << 20
"""Larger snapshots justify a full garbage collection."""


class RaftFsm:
    """`state.fsm.Fsm` with the interface that `raft` needs."""

    def __init__(self, metrics: Metrics | None = None) -> None:
        self._fsm = Fsm()
        self._metrics = metrics

    @property
    def store(self) -> Store:
        """The state. It is the same object for as long as the server lives."""
        return self._fsm.store

    def apply(self, index: int, data: bytes, extensions: bytes = b"", term: int = 0) -> object:
        """Applies a committed entry and returns its result. Measures how long this takes."""
        started = time.perf_counter()
        result = self._fsm.apply(index, data, extensions, term)
        timer = _TIMERS.get(data[0] & ~IGNORE_UNKNOWN_TYPE_FLAG) if data else None
        if timer is not None and self._metrics is not None:
            self._metrics.sample(timer, (time.perf_counter() - started) * 1000)
        return result

    def snapshot(self) -> Iterator[bytes]:
        """Returns the current state, in chunks."""
        return self._fsm.snapshot()

    def rebuild(self) -> Callable[[], None]:
        """Continues with an empty state. Returns a function that shows it to readers."""
        return self._fsm.rebuild()

    def restore(self, reader: BinaryIO) -> Callable[[], None]:
        """Reads a snapshot. Returns a function that replaces the state by it."""
        size = reader.seek(0, os.SEEK_END)
        reader.seek(0)

        def chunks() -> Iterator[bytes]:
            while chunk := reader.read(RESTORE_CHUNK):
                yield chunk

        # Most restored rows stay for long, so later collections can skip them. Collect before that: frozen
        # garbage is never freed, and after the restore there are many more objects to look at.
        large = size >= FREEZE_BYTES_MIN
        if large:
            gc.collect()
        replace = self._fsm.load(chunks())
        if large:
            gc.freeze()
        return replace
