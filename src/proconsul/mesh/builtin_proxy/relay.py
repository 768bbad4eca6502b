"""Copies bytes between two connections, and counts them under the names of Consul's built-in proxy."""

import asyncio
import contextlib

from proconsul.net.stream import PushStream, StreamError
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Labels, Metrics

FLUSH_POLL_S = 0.05


class TcpRelay:
    """The connections of one listener."""

    def __init__(self, metrics: Metrics, prefix: str, labels: Labels) -> None:
        self._metrics = metrics
        self._prefix = prefix
        self._labels = labels
        self._connections = 0

    async def run(self, caller: PushStream, callee: PushStream) -> None:
        """Returns when both directions have ended. Closes `callee`, also if it is cancelled."""
        self._count(1)
        try:
            async with TaskScope("relay") as scope:
                answers = scope.spawn("answers", self._copy(callee, caller, "rx_bytes"))
                await self._copy(caller, callee, "tx_bytes")
                await answers
        finally:
            callee.abort()
            self._count(-1)

    async def _copy(self, source: PushStream, sink: PushStream, counter: str) -> None:
        """If the sink fails, the other direction still delivers what the sink has sent."""
        with contextlib.suppress(StreamError):
            while data := await _read(source):
                await sink.write(data)
                self._metrics.incr(f"{self._prefix}.{counter}", len(data), self._labels)
            if data is not None:
                await sink.write_eof()
            while sink.write_buffer_size:  # noqa: ASYNC110 - transports have no event for this
                await asyncio.sleep(FLUSH_POLL_S)
            if data is None:
                sink.abort()

    def _count(self, change: int) -> None:
        self._connections += change
        self._metrics.gauge(f"{self._prefix}.conns", self._connections, self._labels)


async def _read(source: PushStream) -> bytes | None:
    """Returns b"" if the peer has closed its side, and None if the connection is lost."""
    try:
        return await source.read()
    except StreamError:
        return None
