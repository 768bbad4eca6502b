"""From the names and values of Envoy's statistics to calls."""

import json
from collections import Counter
from typing import Any

import pytest

from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.traffic import Callee, ClusterSample
from proconsul.mesh.envoy.ingress_gateway import IngressGatewaySnapshot
from proconsul.mesh.envoy.resources import CLUSTER
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, UpstreamTarget
from proconsul.mesh.traffic.callees import called_clusters
from proconsul.mesh.traffic.rates import CallTally, count_calls
from proconsul.mesh.traffic.statistics import CalledCluster, parse_statistics
from tests.support.proxy_support import chain_of

HERE = Callee("api", "dc1")
PEER = Callee("api", peer="bank")
ZONE = "failover~api.dc1.zone.dc1.api.external.bank"


def parse(protocol: Any, values: dict[str, int], latency: Any = ()) -> list[ClusterSample]:
    values = {"local_agent.upstream_rq_total": 1, **values}
    rows: list[object] = [{"name": f"cluster.{name}", "value": n} for name, n in values.items()]
    totals = [{"lower_bound": time_ms, "count": count} for time_ms, count in latency]
    rows.append(
        {
            "histograms": {
                "details": [{"name": "cluster.api.dc1.upstream_rq_time", "totals": totals}]
            }
        }
    )
    called = {
        "api.dc1": CalledCluster(HERE, protocol, {"api.external.bank": PEER}),
        "api.bank": CalledCluster(PEER, protocol, {}),
    }
    return parse_statistics(json.dumps({"stats": rows}).encode(), called)


@pytest.mark.parametrize(
    ("protocol", "values", "expected"),
    [
        pytest.param(
            "http",
            {
                "api.dc1.upstream_rq_2xx": 9,
                "api.dc1.external.upstream_rq_2xx": 9,
                "api.dc1.retry.upstream_rq_5xx": 4,
                "api.dc1.upstream_rq_4xx": 1,
            },
            {HERE: (10, 0, 1)},
            id="retried requests",
        ),
        pytest.param(
            "http",
            {
                "failover~api.dc1.upstream_rq_2xx": 9,
                "failover~api.dc1.upstream_rq_5xx": 3,
                f"{ZONE}.upstream_rq_2xx": 9,
                f"{ZONE}.upstream_rq_5xx": 1,
            },
            {PEER: (10, 1, 0), HERE: (2, 2, 0)},
            id="failover to a peer",
        ),
        pytest.param(
            "grpc",
            {
                "api.dc1.upstream_rq_2xx": 8,
                "api.dc1.upstream_rq_5xx": 2,
                "api.dc1.grpc.a.B.C.14": 2,
                "api.dc1.grpc.a.B.D.13": 1,
                "api.dc1.grpc.a.B.D.5": 4,
            },
            {HERE: (10, 3, 4)},
            id="an error with a 503 and a gRPC status",
        ),
        pytest.param(
            "tcp",
            {
                "api.dc1.upstream_rq_total": 5,
                "api.dc1.upstream_cx_total": 8,
                "api.dc1.upstream_cx_connect_fail": 3,
                "api.dc1.ssl.connection_error": 3,
            },
            {HERE: (5, 0, 0)},
            id="retried handshakes",
        ),
        pytest.param(
            "tcp",
            {
                "failover-0123abcd~api.bank.upstream_rq_total": 5,
                "failover~api.dc1.upstream_cx_none_healthy": 2,
            },
            {PEER: (5, 0, 0), HERE: (2, 2, 0)},
            id="failover of connections",
        ),
    ],
)
def test_calls_errors_and_rejections(
    protocol: str, values: dict[str, int], expected: object
) -> None:
    counted = count_calls([], parse(protocol, values))
    assert {callee: (row.calls, row.errors, row.rejected) for callee, _, row in counted} == expected


def test_the_denials_among_the_rejections_are_counted_where_the_calls_went() -> None:
    def forbidden(before: list[ClusterSample], after: list[ClusterSample]) -> dict[Callee, float]:
        return {callee: row.forbidden for callee, _, row in count_calls(before, after)}

    def http(rejected: int, denied: int) -> list[ClusterSample]:
        counts = {"upstream_rq_4xx": rejected, "upstream_rq_403": denied}
        places = "failover~api.dc1", ZONE
        return parse("http", {f"{at}.{name}": n for at in places for name, n in counts.items()})

    assert forbidden(http(10, 4), http(20, 11)) == {PEER: 7}
    statuses = {"api.dc1.upstream_rq_2xx": 9, "api.dc1.grpc.a.B.C.7": 5, "api.dc1.grpc.a.B.C.5": 2}
    assert forbidden([], parse("grpc", statuses)) == {HERE: 5}


def test_only_the_increase_counts_unless_the_cluster_has_begun_again() -> None:
    before = parse("http", {"api.dc1.upstream_rq_2xx": 1000}, [(3, 1000)])
    for after in (
        parse("http", {"api.dc1.upstream_rq_2xx": 1010}, [(3, 1000), (120, 10)]),
        parse("http", {"api.dc1.upstream_rq_2xx": 10}, [(120, 10)]),
    ):
        ((_, _, tally),) = count_calls(before, after)
        assert (tally.calls, tally.percentile_ms(0.5)) == (10, 125)


def test_percentiles_come_from_the_merged_buckets_of_all_proxies() -> None:
    tally = CallTally(latency_ms=Counter({4: 98}))
    tally.add(CallTally(latency_ms=Counter({2000: 2})))
    assert [tally.percentile_ms(share) for share in (0.5, 0.99)] == [4.5, 2050]


@pytest.mark.parametrize("body", [b"", b'{"stats": []}', b'{"stats": [{"value": -1}]}'])
def test_invalid_or_disabled_statistics_are_not_taken_for_zero(body: bytes) -> None:
    with pytest.raises(ValueError, match=r"invalid|envoy_stats_config_json"):
        parse_statistics(body, {})


def test_callees_keep_their_dots_and_their_case_and_include_peers() -> None:
    failover = {"*": {"Targets": [{"Peer": "bank"}]}}
    resolver = from_map({"Kind": "service-resolver", "Name": "v1.Api", "Failover": failover})
    upstreams = {
        chain.service_name: ResolvedUpstream(
            chain,
            dict.fromkeys(chain.targets or (), UpstreamTarget("", "", "", ())),
            {"envoy_cluster_json": json.dumps({"@type": CLUSTER, "name": "own"})},
        )
        for chain in (chain_of("v1.Api", resolver), chain_of("db"))
    }
    unused: Any = None
    clusters = called_clusters(IngressGatewaySnapshot(unused, unused, (), unused, (), upstreams))
    assert clusters
    assert clusters["own"].callee == Callee("db", "dc1")
    assert {row.callee for row in clusters.values()} > {
        Callee("v1.Api", "dc1"),
        Callee("v1.Api", peer="bank"),
    }


def test_the_own_responses_of_an_api_gateway_count_by_their_reason() -> None:
    values = {
        "cluster.local_agent.upstream_rq_total": 1,
        "http.envoy_ready.rq_direct_response": 100,
        "http.ingress_upstream_80.rq_direct_response": 7,
        "http.ingress_upstream_443.rq_direct_response": 5,
        "http.ingress_upstream_80.no_route": 1,
        "http.ingress_upstream_443.no_route": 2,
    }
    body = json.dumps(
        {"stats": [{"name": name, "value": n} for name, n in values.items()]}
    ).encode()
    calls = count_calls([], parse_statistics(body, {}, redirecting=[80]))
    found = {callee.local_reply: (row.calls, row.errors, row.rejected) for callee, _, row in calls}
    assert found == {"redirect": (7, 0, 0), "bad-route": (5, 5, 0), "no-route": (3, 0, 3)}
    assert parse_statistics(body, {}) == []
