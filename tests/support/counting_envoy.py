"""Stands for the `EnvoyReader` of a proxy under a steady load."""

import asyncio

import msgspec

from proconsul.domain.mesh.traffic import Callee, CallProtocol, ClusterSample, ProxySample

RATE = 100


class CountingEnvoy:
    """It makes `RATE` requests per second to each callee. Change `error_share` and `rate` at any time."""

    def __init__(self, proxy_id: str, *callees: Callee) -> None:
        self.proxy_id = proxy_id
        self.callees = callees
        self.rate = RATE
        self.error_share = 0.1
        self.protocol: CallProtocol = "http"
        self.in_flight = 0
        self.reads = 0
        self._read_at: float | None = None
        self.restart()

    def restart(self) -> None:
        self._stream_id = f"after {self.reads} reads"
        self._successes = 0
        self._errors = 0

    async def read(self) -> ProxySample:
        now = asyncio.get_running_loop().time()
        calls = self.rate * (1 if self._read_at is None else now - self._read_at)
        self._read_at = now
        self.reads += 1
        self._errors += round(calls * self.error_share)
        self._successes += round(calls * (1 - self.error_share))
        clusters = [
            ClusterSample(
                callee.service,
                callee,
                self.protocol,
                counters={
                    "upstream_rq_2xx": self._successes,
                    "upstream_rq_5xx": self._errors,
                    "upstream_rq_total": self._successes + self._errors + self.in_flight,
                },
                latency_ms={20: self._successes + self._errors},
            )
            for callee in self.callees
        ]
        return ProxySample(
            self.proxy_id, "", self._stream_id, now, msgspec.msgpack.encode(clusters)
        )
