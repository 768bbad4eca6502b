"""Sends metrics to statsd, DogStatsD and statsite, like armon/go-metrics.

Every ten seconds, the metrics of the last interval are sent: counters as sums, and timers as their stored
values. If the receiver cannot be reached, this is logged, and the metrics of that interval are lost.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any

from msgspec import Struct, field

from proconsul.telemetry.metric_names import MetricNames
from proconsul.telemetry.metrics import INTERVAL_S, Interval, Labels, Metrics

log = logging.getLogger("proconsul.telemetry")

PACKET_BYTES_MAX = 1400
TIMEOUT_S = 5.0
_RESERVED = {":": "_", " ": "_", "|": "_", "\n": "_"}
_CLEAN = str.maketrans(_RESERVED)
_CLEAN_TAG = str.maketrans({",": "_", **_RESERVED})


class Style(Struct, frozen=True):
    """The form of the metrics for one receiver."""

    names: MetricNames = field(default_factory=MetricNames)
    has_tags: bool = False
    """True to send labels as tags, for DogStatsD. Otherwise they become part of the name."""
    tags: tuple[str, ...] = ()


def lines(interval: Interval, style: Style) -> Iterator[str]:
    """Yields the metrics of one interval in statsd's protocol."""
    for key, value in list(interval.gauges.items()):
        yield from _line(key, style, f"{value:.6f}|g", is_gauge=True)
    for key, series in list(interval.counters.items()):
        yield from _line(key, style, f"{series.aggregate().sum:.6f}|c")
    for key, series in list(interval.samples.items()):
        total = series.aggregate()
        values = list(total.recent or ())
        rate = f"|@{len(values) / total.count:.6f}" if len(values) < total.count else ""
        for value in values:
            yield from _line(key, style, f"{value:.6f}|ms{rate}")


def _line(
    key: str | tuple[str, Labels], style: Style, value: str, *, is_gauge: bool = False
) -> Iterator[str]:
    name, labels = (key, ()) if isinstance(key, str) else key
    tags = suffix = ""
    if style.has_tags:
        given = [*style.tags, *map(_tag, labels)]
        tags = f"|#{','.join(given)}" if given else ""
    else:
        suffix = "".join(f".{text}" for _, text in labels)
    for full in style.names.of(name, is_gauge=is_gauge):
        yield f"{(full + suffix).translate(_CLEAN)}:{value}{tags}"


def _tag(label: tuple[str, str]) -> str:
    """Writes a label as go-metrics does, so that dashboards keep their tags. An empty one has no colon."""
    return ":".join(part.translate(_CLEAN_TAG) for part in label if part)


def packets(found: Iterator[str]) -> Iterator[bytes]:
    """Combines lines into datagrams."""
    packet = b""
    for line in found:
        data = line.encode("utf-8", "replace") + b"\n"
        if packet and len(packet) + len(data) > PACKET_BYTES_MAX:
            yield packet
            packet = b""
        packet += data
    if packet:
        yield packet


class MetricsPush:
    """Sends to one address: `host:port` or `unix://PATH`."""

    def __init__(
        self, metrics: Metrics, address: str, style: Style, *, stream: bool = False
    ) -> None:
        """`stream` sends over TCP, which statsite needs."""
        self._metrics = metrics
        self._address = address
        self._style = style
        self._stream = stream
        self._sent_until = 0.0

    async def run(self) -> None:
        """Sends every interval until it is cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            await self.push()

    async def push(self) -> None:
        """Sends the intervals that have ended since the last call."""
        for interval in self._metrics.finished(self._sent_until):
            self._sent_until = interval.start
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    await self._send(packets(lines(interval, self._style)))
            except (OSError, ValueError) as error:  # TimeoutError is an OSError
                log.warning("cannot send metrics: address=%s error=%s", self._address, error)

    async def _send(self, found: Iterator[bytes]) -> None:
        loop = asyncio.get_running_loop()
        if (first := next(found, None)) is None:
            return
        with await self._begin(first) as connection:
            for packet in found:
                # This waits while the queue of a Unix socket is full, even for datagrams.
                await loop.sock_sendall(connection, packet)
                await asyncio.sleep(0)  # lets other tasks run

    async def _begin(self, packet: bytes) -> socket.socket:
        """Sends the first packet to the first address that does not refuse it, and returns the connection.

        It is a new one each time, because addresses may change and receivers may restart.
        """
        kind = socket.SOCK_STREAM if self._stream else socket.SOCK_DGRAM
        if self._address.startswith("unix://"):
            return await _open(socket.AF_UNIX, kind, self._address.removeprefix("unix://"), packet)
        host, _, port = self._address.rpartition(":")
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host.strip("[]") or "127.0.0.1", int(port), type=kind)
        # Another machine refuses a datagram too late for us to notice, so IPv4 is first, as in Go.
        *others, last = sorted(found, key=lambda row: row[0] != socket.AF_INET)
        for family, *_, target in others:
            with suppress(OSError):
                return await _open(family, kind, target, packet)
        return await _open(last[0], kind, last[4], packet)


async def _open(family: int, kind: int, target: Any, packet: bytes) -> socket.socket:
    loop = asyncio.get_running_loop()
    with ExitStack() as on_failure:
        connection = on_failure.enter_context(socket.socket(family, kind))
        connection.setblocking(False)
        await loop.sock_connect(connection, target)
        await loop.sock_sendall(connection, packet)
        if code := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))
        on_failure.pop_all()
    return connection
