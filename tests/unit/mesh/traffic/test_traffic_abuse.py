"""Live traffic with hostile senders, large datacenters, and failures that are not a 5xx."""

import asyncio
from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from proconsul.diagnostics.traffic import exposition
from proconsul.diagnostics.traffic.report import combine_traffic
from proconsul.domain.mesh.traffic import (
    ClusterSample,
    DatacenterTraffic,
    ProxySample,
    SampledProxy,
)
from proconsul.mesh.traffic import collector
from proconsul.mesh.traffic.rates import count_calls
from proconsul.rpc import methods
from tests.support.traffic_fleet import API, running_fleet

pytestmark = pytest.mark.virtual_time


def sample_of(clusters: Iterable[object], read_at: float = 0.0) -> ProxySample:
    return ProxySample("web-proxy", read_at=read_at, encoded=msgspec.msgpack.encode(list(clusters)))


def tiny_clusters(count: int) -> list[object]:
    return [[str(number), [], "http"] for number in range(count)]


def envoy_with(clusters_at: Callable[[int], list[Any]]) -> Any:
    """Returns a reader for `web`. `clusters_at` takes the seconds since this call."""
    loop = asyncio.get_running_loop()
    began = loop.time()

    async def read() -> ProxySample:
        return sample_of(clusters_at(int(loop.time() - began)), loop.time())

    return SimpleNamespace(proxy_id="web-proxy", read=read)


@pytest.mark.parametrize(
    ("rising", "verdict"),
    [
        (["upstream_rq_tx_reset"], "fails"),
        (["upstream_cx_destroy_local_with_active_rq"], "fails"),
        (["upstream_rq_4xx"], "depends"),
        (["upstream_rq_4xx", "upstream_rq_2xx"], "works"),
    ],
)
async def test_earlier_successes_hide_neither_a_hang_nor_the_rejection_of_all_calls(
    rising: list[str], verdict: str
) -> None:
    def clusters_at(seconds: int) -> list[ClusterSample]:
        counters: Any = dict.fromkeys(["upstream_rq_total", *rising], 1000 + seconds)
        return [ClusterSample("api", API, "http", counters={"upstream_rq_2xx": 1000} | counters)]

    async with running_fleet() as fleet:
        fleet.agents["N1"].envoys.append(envoy_with(clusters_at))
        assert (await fleet.why()).verdict == verdict


async def test_an_invalid_sample_of_another_datacenter_does_not_fail_mesh_why() -> None:
    async def respond(method: object, _request: object) -> list[SampledProxy]:
        assert method is methods.TRAFFIC_SAMPLES
        return [SampledProxy("web", "n", ProxySample(encoded=b"\xc1"))]

    async with running_fleet() as fleet:
        fleet.rpc = respond
        assert (await fleet.why()).verdict == "unknown"


async def test_a_large_datacenter_is_read_less_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collector, "PROXIES_PER_S", 0.001)
    async with running_fleet() as fleet:
        for _ in range(30):
            assert not await fleet.gaps()
        assert fleet.queries <= 8
        fleet.web.error_share = 1
        assert (await fleet.why()).verdict == "fails"


async def test_a_report_with_too_many_clusters_is_a_gap_only_of_its_sender() -> None:
    async with running_fleet() as fleet:
        fleet.agents["N1"].envoys.append(envoy_with(lambda _: tiny_clusters(5000)))
        assert await fleet.gaps() == {("web", "N1", "traffic-too-large")}


def test_a_hostile_datacenter_cannot_inflate_a_scrape_or_displace_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(exposition, "DOCUMENT_BYTES_MAX", 1 << 20)
    hostile = [SampledProxy("x" * 500, "n", sample_of(tiny_clusters(5)))] * 100
    honest = [SampledProxy("web", "n", sample_of([ClusterSample("api", API, "http")]))]
    document = exposition.expose_samples({"a": hostile, "b": honest})
    assert len(document) < 1.1 * (1 << 20)
    assert b'="web",node="n",proxy_id="web-proxy"} 1\n' in document
    assert b'x",node="n",proxy_id="web-proxy"} 0\n' in document


def test_the_buckets_of_a_scrape_are_cumulative() -> None:
    cluster = ClusterSample("api", API, "http", latency_ms={0: 1, 5: 2, 9: 4, 70000: 8})
    document = exposition.expose_samples({"a": [SampledProxy("web", "n", sample_of([cluster]))]})
    for bound, count in {"1": 1, "5": 1, "10": 7, "60000": 7, "+Inf": 15}.items():
        assert f',le="{bound}"}} {count}\n'.encode() in document


def test_an_agent_cannot_choose_the_remedy_of_its_gap() -> None:
    unread = [SampledProxy("web", "n", ProxySample(gap=gap)) for gap in ("no-leader", "a", "b")]
    (gap,) = combine_traffic({"dc2": DatacenterTraffic(unread=unread)}, [], "", "").gaps
    assert gap.cause == "traffic-unreadable"


def test_calls_through_a_query_count_beside_an_upstream_with_failover() -> None:
    clusters = [
        ClusterSample("failover~api", API, "http", counters={"upstream_rq_2xx": 3}),
        ClusterSample("failover~api", API, "http", API, counters={"upstream_rq_2xx": 3}),
        ClusterSample("near.query", API, "http", counters={"upstream_rq_2xx": 7}),
    ]
    assert sum(tally.calls for _, _, tally in count_calls([], clusters)) == 10
