"""Takes samples of one connected Envoy. The first one loads the HTTP client, which takes 2 MiB."""

import asyncio
import logging
import uuid
from collections.abc import Callable

import msgspec

from proconsul.domain.diagnosis.causes import traffic
from proconsul.domain.mesh.traffic import ProxySample
from proconsul.runtime.workers import compute, load
lazy from proconsul.mesh.traffic.callees import called_clusters, redirecting_ports
lazy from proconsul.mesh.traffic.statistics import fetch_statistics, parse_statistics

log = logging.getLogger("proconsul.envoy")

READ_TIMEOUT_S = 1.5
"""It is below the leader's timeout, so that a frozen Envoy does not hide the others of its machine."""


class EnvoyReader:
    """Reads one Envoy's counters for as long as its xDS stream lasts. It stores no samples."""

    def __init__(self, proxy_id: str, secret: str, snapshot: Callable[[], object]) -> None:
        """`secret` is empty if Envoy has sent none. `snapshot` returns the proxy's current one."""
        self.proxy_id = proxy_id
        self._secret = secret
        self._snapshot = snapshot
        self._stream_id = str(uuid.uuid4())
        self._is_failing = False

    async def read(self) -> ProxySample:
        """Returns the present counters, or a gap. Only the first of consecutive errors is logged."""
        if not self._secret:
            return ProxySample(self.proxy_id, traffic.NO_LISTENER.id)
        if (snapshot := self._snapshot()) is None:
            return ProxySample(self.proxy_id, traffic.NO_ENVOY.id)
        try:
            await load("proconsul.mesh.traffic.callees")
            async with asyncio.timeout(READ_TIMEOUT_S):
                body = await fetch_statistics(self._secret)
            read_at = asyncio.get_running_loop().time()
            encoded = await compute(_encode, body, snapshot)
        except (OSError, ValueError, OverflowError, ImportError) as error:
            if not self._is_failing:
                reason = str(error) or "no response"
                log.warning("cannot read the statistics of proxy %s: %s", self.proxy_id, reason)
            self._is_failing = True
            return ProxySample(self.proxy_id, traffic.UNREADABLE.id)
        self._is_failing = False
        return ProxySample(
            self.proxy_id, stream_id=self._stream_id, read_at=read_at, encoded=encoded
        )


def _encode(body: bytes, snapshot: object) -> bytes:
    samples = parse_statistics(body, called_clusters(snapshot), redirecting_ports(snapshot))
    return msgspec.msgpack.encode(samples)
