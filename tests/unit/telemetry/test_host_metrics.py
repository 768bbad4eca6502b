"""The machine's own figures."""

from pathlib import Path

from proconsul.telemetry.host_metrics import HostMetrics
from proconsul.telemetry.metrics import Metrics


def gauges(metrics: Metrics) -> dict[str, float]:
    return {gauge["Name"]: gauge["Value"] for gauge in metrics.summary()["Gauges"]}


def test_this_machine_has_all_sixteen_gauges_of_consul(tmp_path: Path) -> None:
    metrics = Metrics()
    HostMetrics(metrics, str(tmp_path)).measure()
    assert len(gauges(metrics)) == 16


def test_cores_are_measured_since_the_last_reading_even_if_other_files_are_hidden(
    tmp_path: Path,
) -> None:
    metrics = Metrics()
    host = HostMetrics(metrics, "", proc=tmp_path)
    for ticks in ("1000 0 0 0 0 0 0 0", "1040 0 10 150 0 0 0 0"):
        (tmp_path / "stat").write_text(f"cpu {ticks}\ncpu0 {ticks}\nctxt 7\n")
        host.measure()
    percent = {"total": 25, "user": 20, "system": 5, "idle": 75, "iowait": 0}
    assert gauges(metrics) == {f"consul.host.cpu.{state}": n for state, n in percent.items()}
