"""Counts what crosses the links between simulated datacenters.

The payload is real, with its TLS. Packets are estimated on the high side: each segment has an
acknowledgement of its own, and both ends send TCP keepalives. The model of Envoy sends no health checks.
"""

import math
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from unittest import mock

from proconsul.mesh.envoy.clusters import KEEPALIVE_IDLE_S
from tests.support.simulation.network import Connection, Network

HEADER_BYTES = 66
"""Ethernet, IPv4, and TCP with timestamps."""
SEGMENT_BYTES = 1448
OPEN_AND_CLOSE_PACKETS = 7
KEEPALIVE_PACKETS = 4
_ALPN = re.compile(rb"consul/([a-z/-]+)")


@dataclass
class LinkUsage:
    """The totals of both directions on a datacenter's links, by protocol."""

    connections: Counter[str] = field(default_factory=Counter)
    bytes: Counter[str] = field(default_factory=Counter)


@dataclass
class _Flow:
    active_at: float
    protocol: str = ""
    is_new: bool = True
    bytes: int = OPEN_AND_CLOSE_PACKETS * HEADER_BYTES

    def add_keepalives(self, now: float) -> None:
        probes = int((now - self.active_at) / KEEPALIVE_IDLE_S)
        self.bytes += probes * KEEPALIVE_PACKETS * HEADER_BYTES
        self.active_at += probes * KEEPALIVE_IDLE_S


class WanMeter:
    """Install it before the first connection is opened."""

    def __init__(self, network: Network) -> None:
        self._kernel = network.kernel
        self._flows: dict[Connection, _Flow] = {}
        """By the end that has sent first."""

    @contextmanager
    def installed(self) -> Iterator[WanMeter]:
        send = Connection._send

        def count_and_send(end: Connection, segment: object) -> None:
            if len(_datacenters(end)) > 1 and not end.is_closing():
                self._count(end, segment if type(segment) is bytes else b"")
            send(end, segment)

        with mock.patch.object(Connection, "_send", count_and_send):
            yield self

    def take(self) -> dict[str, LinkUsage]:
        """Returns the usage since the last call, by datacenter."""
        usages: dict[str, LinkUsage] = {}
        for end, flow in list(self._flows.items()):
            if end.is_closing() and end.peer.is_closing():
                del self._flows[end]
            else:
                flow.add_keepalives(self._kernel.now)
            for datacenter in _datacenters(end):
                usage = usages.setdefault(datacenter, LinkUsage())
                usage.connections[flow.protocol or "other"] += flow.is_new
                usage.bytes[flow.protocol or "other"] += flow.bytes
            flow.is_new = False
            flow.bytes = 0
        return usages

    def _count(self, end: Connection, data: bytes) -> None:
        now = self._kernel.now
        flow = self._flows.get(end.peer) or self._flows.setdefault(end, _Flow(now))
        if not flow.protocol and (offered := _ALPN.search(data)):
            flow.protocol = offered[1].decode()
        flow.add_keepalives(now)
        flow.active_at = now
        flow.bytes += len(data) + 2 * HEADER_BYTES * math.ceil(len(data) / SEGMENT_BYTES)


def _datacenters(end: Connection) -> set[str]:
    return {end.process.host.datacenter, end.peer.process.host.datacenter}
