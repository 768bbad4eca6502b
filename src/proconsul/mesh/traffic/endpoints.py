"""The RPCs `Traffic.*`, with their ACL filtering. A call is visible to a token that reads both its ends."""

import asyncio
from collections.abc import Sequence
from copy import replace

import msgspec
from msgspec import structs

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis.causes import traffic
from proconsul.domain.mesh.traffic import (
    CALLER_KINDS,
    PROXY_KINDS,
    Callee,
    DatacenterTraffic,
    NodeSamples,
    ProxySample,
    SampledProxy,
    TrafficRequest,
)
from proconsul.domain.options import QueryOptions
from proconsul.gossip.pool import GossipPool
from proconsul.mesh.traffic.collector import TrafficCollector
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.gocase import go_lower

FIRST_WINDOW_S = 2.0
"""How long the first viewer waits for a second sample. The first round is not reused for so long."""


def live_traffic(context: ServerContext, lan: GossipPool) -> Subsystem:
    """Returns the subsystem. It has no loops, and writes nothing."""
    handlers = _TrafficEndpoints(TrafficCollector(context, lan))
    return Subsystem(
        [
            Endpoint(methods.TRAFFIC_REPORT, Cost.ROWS, handlers.report, _to_leader),
            Endpoint(methods.TRAFFIC_RATES, Cost.ROWS, handlers.rates, _to_leader),
            Endpoint(methods.TRAFFIC_SAMPLES, Cost.ROWS, handlers.samples, _to_leader),
        ]
    )


def _to_leader[QueryT: QueryOptions](request: QueryT) -> QueryT:
    """Clears `allow_stale`, because only the leader has the samples."""
    return structs.replace(request, allow_stale=False) if request.allow_stale else request


class _TrafficEndpoints:
    def __init__(self, collector: TrafficCollector) -> None:
        self._collector = collector

    async def report(self, request: NodeSamples, call: Call) -> Empty:
        """Takes the samples of an agent."""
        call.authorizer.require("node:write", request.node)
        self._collector.receive(request.node, request.samples)
        return Empty()

    async def rates(self, request: TrafficRequest, call: Call) -> DatacenterTraffic:
        """Returns the current rates of the calls that begin in this datacenter."""
        if not (sources := await self._sources(request, call.authorizer, CALLER_KINDS)):
            return _filter_rates(DatacenterTraffic(), sources, call.authorizer)
        rates = await (await self._collector.current).rates
        gaps = {proxy.sample.gap for proxy in rates.unread}
        if not rates.measured and traffic.JUST_CONNECTED.id in gaps:
            await asyncio.sleep(FIRST_WINDOW_S)
            rates = await (await self._collector.current).rates
        return await compute(_filter_rates, rates, sources, call.authorizer)

    async def samples(self, request: TrafficRequest, call: Call) -> list[SampledProxy]:
        """Returns the counters of each proxy. As in the catalog, the token must also read its node."""
        if not (sources := await self._sources(request, call.authorizer, PROXY_KINDS)):
            return []
        proxies = (await self._collector.current).proxies
        return await compute(_filter_samples, proxies, sources, call.authorizer)

    async def _sources(
        self, request: TrafficRequest, authorizer: Authorizer, kinds: Sequence[str]
    ) -> set[str]:
        """Returns the requested services that the token may read. Without any, no round may start."""
        if not authorizer.service_read_any():
            return set()
        names = {proxy.service for proxy in await self._collector.catalog_proxies(kinds)}
        wanted = go_lower(request.source)
        return {
            name
            for name in names
            if wanted in ("", go_lower(name)) and authorizer.service_read(name)
        }


def _filter_rates(
    rates: DatacenterTraffic, sources: set[str], authorizer: Authorizer
) -> DatacenterTraffic:
    calls = [
        call
        for call in rates.calls
        if call.source in sources
        and Callee(call.destination, peer=call.destination_peer).is_readable(authorizer)
    ]
    unread = [
        proxy
        if authorizer.node_read(proxy.node)
        else SampledProxy(proxy.service, "", ProxySample(gap=proxy.sample.gap))
        for proxy in rates.unread
        if proxy.service in sources
    ]
    measured = [name for name in rates.measured if name in sources]
    is_filtered = not authorizer.reads_all("service")
    return replace(rates, calls=calls, measured=measured, unread=unread, is_filtered=is_filtered)


def _filter_samples(
    proxies: list[SampledProxy], sources: set[str], authorizer: Authorizer
) -> list[SampledProxy]:
    visible = []
    for proxy in proxies:
        if proxy.service in sources and authorizer.node_read(proxy.node):
            clusters = [
                cluster
                for cluster in proxy.sample.clusters()
                if cluster.callee.is_readable(authorizer)
                and (cluster.zone is None or cluster.zone.is_readable(authorizer))
            ]
            sample = replace(proxy.sample, encoded=msgspec.msgpack.encode(clusters))
            visible.append(replace(proxy, sample=sample))
    return visible
