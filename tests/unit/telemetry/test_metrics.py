"""The metrics registry, against the shapes of go-metrics."""

import statistics

import pytest

from proconsul.telemetry import metrics as module
from proconsul.telemetry.metrics import Metrics


def test_summary_shows_the_newest_finished_interval() -> None:
    now = [1_000_000_000.0]
    registry = Metrics(lambda: now[0])
    registry.incr("consul.rpc.request")
    registry.incr("consul.rpc.request", 3)
    registry.sample("consul.raft.commitTime", 1.5, (("peer", "a"),))
    registry.gauge("consul.raft.applied_index", 12)
    now[0] += 10
    registry.incr("consul.other")
    summary = registry.summary()
    assert summary == {
        "Timestamp": "2001-09-09 01:46:40 +0000 UTC",
        "Gauges": [{"Name": "consul.raft.applied_index", "Value": 12, "Labels": {}}],
        "Points": [],
        "Counters": [
            {
                "Name": "consul.rpc.request", "Count": 2, "Rate": 0.4, "Sum": 4, "Min": 1, "Max": 3,
                "Mean": 2, "Stddev": 2**0.5, "Labels": {},
            }
        ],
        "Samples": [
            {
                "Name": "consul.raft.commitTime", "Count": 1, "Rate": 0.15, "Sum": 1.5, "Min": 1.5,
                "Max": 1.5, "Mean": 1.5, "Stddev": 0, "Labels": {"peer": "a"},
            }
        ],
    }  # fmt: skip


def test_prometheus_keeps_totals_over_intervals() -> None:
    now = [0.0]
    registry = Metrics(lambda: now[0])
    for _ in range(20):
        registry.incr("a.b-c", 2, (("x", 'q"\n'),))
        registry.sample("t", now[0])
        registry.gauge("g", now[0])
        now[0] += 10
    text = registry.prometheus()
    assert '# TYPE consul_a_b_c counter\nconsul_a_b_c{x="q\\"\\n"} 40\n' in text
    assert "consul_t_sum 1900\nconsul_t_count 20\n" in text
    assert "# TYPE consul_g gauge\nconsul_g 190\n" in text
    assert registry.counter("a.b-c", (("x", 'q"\n'),)) == 40


def test_a_clock_set_back_starts_a_new_interval() -> None:
    now = [100.0]
    registry = Metrics(lambda: now[0])
    registry.incr("a")
    now[0] = 50.0
    registry.incr("a")
    assert registry.counter("a") == 2


def test_series_are_bounded() -> None:
    registry = Metrics()
    for n in range(module.SERIES_MAX + 5):
        registry.incr("a", 1, (("n", str(n)),))
    assert registry.dropped == 5


def test_values_are_added_up_in_batches_without_a_loss() -> None:
    registry = Metrics()
    count = 3 * module.PENDING_MAX + 5
    for value in range(1, count + 1):
        registry.sample("consul.kvs.apply", value)
    assert len(registry._current.samples["consul.kvs.apply"].pending) == 5
    (shown,) = registry.summary()["Samples"]
    assert (shown["Count"], shown["Min"], shown["Max"]) == (count, 1, count)
    assert shown["Stddev"] == pytest.approx(statistics.stdev(range(1, count + 1)))


def test_declared_series_exist_before_their_first_value_and_old_quantiles_expire() -> None:
    """Consul #9198."""
    now = [1000.0]
    registry = Metrics(lambda: now[0])
    registry.declare(["consul.a"], ["consul.b"])
    assert {"consul_a 0", "consul_b_count 0"} <= set(registry.prometheus().splitlines())
    registry.sample("consul.b", 7)
    for passed_s, median in ((30, "7"), (40, "NaN")):
        now[0] += passed_s
        assert f'consul_b{{quantile="0.5"}} {median}\n' in registry.prometheus()
        assert "consul_b_count 1\n" in registry.prometheus()


@pytest.mark.parametrize(
    ("name", "alias"),
    [
        ("cache.entries_count", "consul.cache.entries_count"),
        ("leader.replication.acl.token.status", "leader.replication.acl-tokens.status"),
    ],
)
def test_some_metrics_have_a_second_name(name: str, alias: str) -> None:
    """Consul #14475, #10073."""
    registry = Metrics()
    registry.gauge(f"consul.{name}", 1)
    assert {row["Name"] for row in registry.summary()["Gauges"]} == {
        f"consul.{name}",
        f"consul.{alias}",
    }


@pytest.mark.parametrize("retention_s", [2, 60])
@pytest.mark.parametrize("kind", ["incr", "sample"])
def test_only_idle_series_with_labels_expire(kind: str, retention_s: int) -> None:
    now = [100.0]
    registry = Metrics(lambda: now[0], retention_s=retention_s)
    record = getattr(registry, kind)
    record("consul.query", 1, (("service", "gone"),))
    record("consul.query", 1, (("service", "busy"),))
    record("consul.rare", 1)
    registry.gauge("consul.streams", 7, (("version", "v3"),))
    now[0] += retention_s
    record("consul.query", 1, (("service", "busy"),))
    assert "gone" in registry.prometheus()
    now[0] += 1
    shown = registry.prometheus()
    assert "gone" not in shown
    assert all(kept in shown for kept in ('"busy"} 2', "consul_rare", '"v3"} 7'))


def test_expired_series_free_their_capacity_without_a_scrape(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "SERIES_MAX", 3)
    now = [100.0]
    registry = Metrics(lambda: now[0], retention_s=60)
    for number in range(10):
        now[0] += 61
        registry.incr("consul.query", 1, (("service", f"job-{number}"),))
    assert "job-9" in registry.prometheus()
