"""The leader's rounds of collection: one gossip query, and one report from each agent that has proxies.

Only a viewer's request starts a round, and all viewers share it. Nothing runs between rounds.

Servers cannot dial the HTTP port of clients, hence the gossip query. Rounds are at least 1.5 s apart. That
pause grows to 1 s for each 250 proxies, and at most to 10 s. The leader subtracts a sample of about 10 s ago,
and forgets everything 20 s after the last round.

A report needs `node:write`, and counts only for that node's proxies in the catalog. A service's token can
falsify its own calls. A gossip member can cause two reports a second, but does not receive them.

The leader keeps 64 MiB of samples. One report may have 800 KiB and 4,096 clusters, and one proxy 512 KiB.
Anything beyond that is a gap. So are the proxies of consul-dataplane, and a restarted proxy until it has two
samples.
"""

import asyncio
from collections.abc import Iterator, Sequence
from copy import replace
from functools import partial
from typing import NamedTuple

from proconsul.compat import capabilities
from proconsul.domain.catalog.types import CONNECT_PROXY
from proconsul.domain.diagnosis.causes import traffic
from proconsul.domain.mesh.traffic import (
    CALLER_KINDS,
    PROXY_KINDS,
    QUERY,
    DatacenterTraffic,
    ProxySample,
    SampledProxy,
)
from proconsul.gossip.core.serf import MemberStatus, QueryParams
from proconsul.gossip.pool import GossipPool
from proconsul.mesh.traffic.history import RETENTION_S, SampleHistory
from proconsul.mesh.traffic.rates import SamplePair, measure_calls
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.util.gocase import go_lower

FRESH_S = 1.5
"""How long the result of a round is reused, at least."""
FRESH_S_MAX = 10.0
PROXIES_PER_S = 250
"""A larger datacenter reuses its rounds for longer, because each proxy costs the leader about 1 ms."""
REPORT_CLUSTERS_MAX = 4096
"""The work for a report grows with its clusters, and a forged cluster has only a few bytes."""
REPORTS_TIMEOUT_S = 2.5
_LATE_S = 4.5
"""A report stays current for this much longer than a round, so one lost query causes no gap."""
_QUERY_TIMEOUT_S = 0.001
"""Agents respond by RPC, so the gossip query need not wait. It still spreads after its timeout."""


class CatalogProxy(NamedTuple):
    """A proxy in the catalog, with the service for which it acts."""

    service: str
    node: str
    proxy_id: str
    kind: str


class CollectionRound(NamedTuple):
    """The latest sample of every proxy. The rates are computed when the first viewer awaits them."""

    proxies: list[SampledProxy]
    rates: SingleFlight[DatacenterTraffic]


class TrafficCollector:
    """Collects all samples. Await `current` for a recent round, which may raise `SerfError`."""

    def __init__(self, context: ServerContext, lan: GossipPool) -> None:
        self._context = context
        self._lan = lan
        self._loop = asyncio.get_running_loop()
        self._complete = asyncio.Event()
        self._reset()

    def _reset(self) -> None:
        self.current = SingleFlight.of_task("traffic", self._collect, self._context.spawn, FRESH_S)
        self._expiry: asyncio.TimerHandle | None = None
        self._history = SampleHistory()
        self._asked: set[str] = set()
        """The nodes that have not reported since the last query."""
        self._awaited: set[str] = set()
        """The nodes for which this round waits. One that missed the previous round is left out."""

    async def catalog_proxies(self, kinds: Sequence[str]) -> list[CatalogProxy]:
        """Returns the proxies of these kinds."""
        proxies = []
        for kind in kinds:
            for row in (await run_steps(self._context.store.catalog.service_dump(kind))).value:
                proxy = row.service
                is_sidecar = kind == CONNECT_PROXY
                service = proxy.proxy.destination_service_name if is_sidecar else proxy.service
                proxies.append(CatalogProxy(service, row.node.node, proxy.id, kind))
        return proxies

    def receive(self, node: str, samples: Sequence[ProxySample]) -> None:
        """Takes one report of a node for each query, and only about its own proxies. Raises `WireError`."""
        key = go_lower(node)
        if key not in self._asked:
            return
        self._asked.remove(key)
        self._awaited.discard(key)
        if not self._awaited:
            self._complete.set()
        own = [row for row in samples if self._context.store.catalog.instance(node, row.proxy_id)]
        self._history.add(key, list(_validated(own)), self._loop.time())

    async def _collect(self) -> CollectionRound:
        is_first = self._expiry is None
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = self._loop.call_later(RETENTION_S, self._reset)
        self._history.expire(self._loop.time())
        proxies = await self.catalog_proxies(PROXY_KINDS)
        if not is_first:  # the first viewer needs a second sample soon
            self.current.fresh_s = min(max(FRESH_S, len(proxies) / PROXIES_PER_S), FRESH_S_MAX)
        agents = {
            go_lower(member.name): member.status
            for member in self._lan.members()
            if capabilities.TAG in member.tags
        }
        nodes = {go_lower(proxy.node) for proxy in proxies}
        await self._query_agents({node for node in nodes if agents.get(node) is MemberStatus.ALIVE})
        return self._finish_round(proxies, set(agents))

    async def _query_agents(self, nodes: set[str]) -> None:
        self._awaited = nodes - self._asked
        self._asked = nodes
        self._complete.clear()
        if nodes:
            is_local = nodes == {go_lower(self._context.config.identity.node_name)}
            params = QueryParams(timeout_s=_QUERY_TIMEOUT_S, is_local=is_local)
            await self._lan.query(QUERY, params=params)
        if self._awaited:
            await wait_for_event(self._complete, REPORTS_TIMEOUT_S)

    def _finish_round(self, proxies: list[CatalogProxy], agents: set[str]) -> CollectionRound:
        since = self._loop.time() - self.current.fresh_s - _LATE_S
        sampled = []
        pairs = []
        unread = []
        for service, node, proxy_id, kind in proxies:
            key = go_lower(node)
            absence = traffic.NO_REPORT if key in agents else traffic.NO_AGENT
            sample = self._history.latest(key, proxy_id, since) or ProxySample(proxy_id, absence.id)
            sampled.append(SampledProxy(service, node, sample))
            if kind not in CALLER_KINDS:
                continue
            if baseline := self._history.baseline(key, sample):
                pairs.append(SamplePair(service, baseline, sample))
            else:
                gap = ProxySample(proxy_id, sample.gap or traffic.JUST_CONNECTED.id)
                unread.append(replace(sampled[-1], sample=gap))
        measure = partial(compute, _rates, pairs, unread)
        rates = SingleFlight.of_task("traffic-rates", measure, self._context.spawn, RETENTION_S)
        return CollectionRound(sampled, rates)


def _validated(samples: list[ProxySample]) -> Iterator[ProxySample]:
    """Yields the samples, with gaps for the largest ones beyond `REPORT_CLUSTERS_MAX`.

    It raises `WireError`, so that an invalid sample fails its sender, and not a viewer.
    """
    count = 0
    for sample in sorted(samples, key=lambda sample: len(sample.encoded)):
        if count <= REPORT_CLUSTERS_MAX:
            count += len(sample.clusters())
        fits = count <= REPORT_CLUSTERS_MAX
        yield sample if fits else ProxySample(sample.proxy_id, traffic.TOO_LARGE.id)


def _rates(pairs: list[SamplePair], unread: list[SampledProxy]) -> DatacenterTraffic:
    return DatacenterTraffic(
        window_seconds=round(max((pair.duration_s for pair in pairs), default=0.0), 1),
        calls=measure_calls(pairs),
        measured=sorted({pair.service for pair in pairs}),
        unread=unread,
    )
