"""Reads this agent's Envoys once for each query of the leader, and does nothing otherwise.

See docs/design/envoy.md.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator

from msgspec import msgpack

from proconsul.agent.local_state import LocalState
from proconsul.agent.tokens import AgentTokens
from proconsul.cluster.identity import Identity
from proconsul.domain.diagnosis.causes import traffic
from proconsul.domain.mesh.traffic import (
    PROXY_KINDS,
    QUERY,
    SAMPLE_BYTES_MAX,
    NodeSamples,
    ProxySample,
)
from proconsul.gossip.core.serf import QueryEvent
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.util.errors import ProconsulError
lazy from proconsul.mesh.traffic.reader import EnvoyReader

log = logging.getLogger("proconsul.agent")

PAUSE_S = 0.5
"""Queries are ignored during a report and for this long after it, since every member can send them."""
REPORT_TIMEOUT_S = 5.0
REPORT_BYTES_MAX = 800 << 10
"""The limit for all encoded clusters. The names of the proxies take the rest of a request."""


class TrafficReporter:
    """Sends samples to the leader by RPC. Another member that sends the query receives nothing."""

    def __init__(
        self,
        *,
        identity: Identity,
        call: RpcCaller,
        tokens: AgentTokens,
        local: LocalState,
        scope: TaskScope,
    ) -> None:
        self._identity = identity
        self._call = call
        self._tokens = tokens
        self._local = local
        self._scope = scope
        self._reporting: asyncio.Task[None] | None = None
        self.envoys: list[EnvoyReader] = []
        """The connected Envoys, the newest last. The xDS server maintains the list."""
        self.members: Callable[[], Iterable[str]] = tuple
        """Returns the sidecars that a shared Envoy serves. They make no calls, and only callers count."""

    def handle_query(self, query: QueryEvent) -> None:
        """Reports in a task, if the query asks for traffic."""
        is_idle = self._reporting is None or self._reporting.done()
        if query.name == QUERY and is_idle and not self._scope.closed:
            self._reporting = self._scope.spawn("traffic-report", self._report())

    async def _report(self) -> None:
        proxy_ids = {row.id for row in self._local.services().values() if row.kind in PROXY_KINDS}
        envoys = {envoy.proxy_id: envoy for envoy in self.envoys}
        samples = await run_concurrently("statistics", (envoy.read() for envoy in envoys.values()))
        members = set(self.members()) - envoys.keys()
        now = asyncio.get_running_loop().time()
        empty = msgpack.encode([])
        samples += (ProxySample(key, stream_id=key, read_at=now, encoded=empty) for key in members)
        absent = proxy_ids - envoys.keys() - members
        samples += (ProxySample(name, traffic.NO_ENVOY.id) for name in absent)
        if not samples:
            return
        report = NodeSamples(
            datacenter=self._identity.datacenter,
            node=self._identity.node_name,
            token=self._tokens.agent,
            samples=list(within_limits(samples)),
        )
        try:
            async with asyncio.timeout(REPORT_TIMEOUT_S):
                await self._call(methods.TRAFFIC_REPORT, report)
        except (ProconsulError, OSError) as error:
            log.debug("cannot report the traffic: %r", error)  # the viewer gets a gap
        await asyncio.sleep(PAUSE_S)


def within_limits(samples: list[ProxySample]) -> Iterator[ProxySample]:
    """Yields the samples, with gaps in place of the largest ones if not all fit into a report."""
    size = 0
    for sample in sorted(samples, key=lambda sample: len(sample.encoded)):
        size += len(sample.encoded)
        fits = size <= REPORT_BYTES_MAX and len(sample.encoded) <= SAMPLE_BYTES_MAX
        yield sample if fits else ProxySample(sample.proxy_id, traffic.TOO_LARGE.id)
