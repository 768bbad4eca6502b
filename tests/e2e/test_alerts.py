"""The alerts and the dashboard that we ship, on what a healthy and a broken federation measure."""

import json
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import world_spec
from proconsul.dev.world import World
from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.findings import Severity
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import proven, settles
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

ROOT = Path(__file__).resolve().parents[2]
RULES = ROOT / "docs/monitoring/prometheus-alerts.yml"
DASHBOARD = ROOT / "docs/monitoring/grafana-dashboard.json"
SCRAPES = 12
"""One in a second."""
_METRIC = re.compile(r"\bconsul_\w+")
_ANY_HOST = "consul_(.+_)?"
_OF_SAMPLES = re.compile(r"_(sum|count)$")
_LITERAL = re.compile(r"\bconsul\.[\w.-]+")

type Series = dict[str, list[str]]
"""Values by series, as `promtool test rules` wants them; `_` where there was none."""


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    config = {
        "telemetry": {"prometheus_retention_time": "10m"},
        "snapshot_agent": {"snapshot": {"interval": "1h"}},
        "performance": {"raft_multiplier": 5},  # the default, which worlds do not have
    }
    with worlds(world_spec(2, servers=3, agent_config=config)) as world:
        proven("whole", proof.whole, world)
        yield world


def _scraped(world: World) -> Series:
    """What Prometheus would have of the servers that answer, quantiles excepted."""
    found: Series = {}
    for at in range(SCRAPES):
        time.sleep(1.0)
        for server in world.servers():
            if not world.agent(server).running:
                continue
            _, _, body = world.api(server).request("GET", "/v1/agent/metrics?format=prometheus")
            for line in body.decode().splitlines():
                name, _, value = line.rpartition(" ")
                if line.startswith("#") or "quantile=" in name:
                    continue
                metric, _, labels = name.rstrip("}").partition("{")
                instance = f'instance="{server.label}"'
                series = f"{metric}{{{f'{labels},' if labels else ''}{instance}}}"
                found.setdefault(series, ["_"] * SCRAPES)[at] = value
    return found


def _without_host(series: Series) -> Series:
    """What agents with `disable_hostname` would have measured."""
    host = re.sub(r"\W", "_", socket.gethostname())
    renamed = {
        name.replace(f"consul_{host}_", "consul_"): values for name, values in series.items()
    }
    assert renamed.keys() != series.keys()
    return renamed


def _alerts(series: Series, directory: Path) -> str:
    """What `promtool` says if nothing is expected to fire, not even for a moment."""
    rules = directory / "rules.yml"
    rules.write_text(re.sub(r"^ +for: .*\n", "", RULES.read_text(), flags=re.MULTILINE))
    fired = {"expr": "group by (alertname, instance) (ALERTS)", "eval_time": f"{SCRAPES - 1}s"}
    return _unexpected(series, [fired], [rules], directory)


def _empty_panels(series: Series, directory: Path) -> str:
    """Returns what `promtool` says about queries of the dashboard that fail or have no result."""
    panels = json.loads(DASHBOARD.read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    assert queries
    # A healthy federation need not have counted failures, so these queries only have to be valid.
    queries = [f"({q}) or vector(0)" if re.search("_(error|failed)", q) else q for q in queries]
    absent = [{"expr": f"absent({query})", "eval_time": f"{SCRAPES - 1}s"} for query in queries]
    return _unexpected(series, absent, [], directory)


def _unexpected(
    series: Series, queries: list[dict[str, str]], rules: list[Path], directory: Path
) -> str:
    """Evaluates queries with Prometheus. Returns its complaints about those that have a result."""
    inputs = [{"series": name, "values": " ".join(values)} for name, values in series.items()]
    test = directory / "test.yml"  # JSON is YAML
    test.write_text(
        json.dumps(
            {
                "rule_files": [str(file) for file in rules],
                "evaluation_interval": "1s",
                "tests": [{"interval": "1s", "input_series": inputs, "promql_expr_test": queries}],
            }
        )
    )
    command = [peers.promtool(), "test", "rules", str(test)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return "" if done.returncode == 0 else done.stdout + done.stderr


def test_nothing_fires_in_a_healthy_idle_federation_and_all_metrics_exist(
    world: World, tmp_path: Path
) -> None:
    # The rules are evaluated without their `for`, which in production hides the start and slow moments.
    def nothing_fires() -> Series:
        series = _scraped(world)
        for measured in (series, _without_host(series)):
            assert _alerts(measured, tmp_path) == ""
            assert _empty_panels(measured, tmp_path) == ""
        return _without_host(series)

    series = settles(nothing_fires)
    assert sum("snapshot_scheduled_age" in name for name in series) == len(world.servers())

    # Some are there only once something happened: those stand in the code
    known = {_OF_SAMPLES.sub("", name.partition("{")[0]) for name in series}
    for source in (ROOT / "src/proconsul").rglob("*.py"):
        known |= {re.sub(r"\W", "_", name) for name in _LITERAL.findall(source.read_text())}
    for page in (RULES, DASHBOARD):
        text = page.read_text().replace(_ANY_HOST, "consul_")
        used = {_OF_SAMPLES.sub("", name) for name in _METRIC.findall(text)}
        assert used
        assert {name for name in used if name not in known} == set(), page.name


@pytest.mark.parametrize(
    "certificate", ["agent_tls_cert", "mesh_active_root_ca", "mesh_active_signing_ca"]
)
@pytest.mark.parametrize("host", ["", "host_"])
def test_a_certificate_that_expires_within_two_weeks_is_reported(
    host: str, certificate: str, tmp_path: Path
) -> None:
    day_s = 86400
    ends_in_s = {"s1": 13 * day_s, "s2": 15 * day_s, "client": 3 * day_s}
    series = {
        f'consul_{host}{certificate}_expiry{{instance="{instance}"}}': [str(left_s)] * SCRAPES
        for instance, left_s in ends_in_s.items()
    }
    for server in ("s1", "s2"):
        series[f'consul_{host}server_isLeader{{instance="{server}"}}'] = ["0"] * SCRAPES
    reported = _alerts(series, tmp_path)
    assert re.findall(r'alertname="(\w+)", instance="(\w+)"', reported) == [
        ("ConsulCertificateEndsSoon", "s1")
    ]


@pytest.mark.parametrize("host", ["", "host_"])
def test_old_missing_and_failing_snapshots_are_reported(host: str, tmp_path: Path) -> None:
    gauges = {
        "fresh": (7000, 3600, 0),
        "old": (7500, 3600, 0),
        "never": (int(time.time()), 3600, 0),
        "failing": (3700, 3600, 1),
        "disabled": (0, 0, 0),
    }
    names = [f"snapshot_scheduled_{name}" for name in ("age", "interval", "failures")]
    series = {
        f'consul_{host}{name}{{instance="{instance}"}}': [str(value)] * SCRAPES
        for instance, values in gauges.items()
        for name, value in (*zip(names, values, strict=True), ("server_isLeader", 1))
    }
    assert set(re.findall(r'alertname="(\w+)", instance="(\w+)"', _alerts(series, tmp_path))) == {
        ("ConsulSnapshotTooOld", "old"),
        ("ConsulSnapshotTooOld", "never"),
        ("ConsulSnapshotsFail", "failing"),
    }


@pytest.mark.parametrize("host", ["", "host_"])
def test_a_failing_audit_log_and_lost_events_are_reported(host: str, tmp_path: Path) -> None:
    series = {}
    for instance, values in {"good": ["0"] * SCRAPES, "bad": ["0"] + ["1"] * SCRAPES}.items():
        for name in (f"consul_{host}audit_failing", "consul_audit_lost"):
            series[f'{name}{{instance="{instance}",sink="file"}}'] = values
    fired = re.findall(r'alertname="(ConsulAudit\w+)", instance="(\w+)"', _alerts(series, tmp_path))
    assert sorted(fired) == [("ConsulAuditEventsLost", "bad"), ("ConsulAuditLogFails", "bad")]


@pytest.mark.parametrize("host", ["", "host_"])
def test_a_differing_state_is_reported(host: str, tmp_path: Path) -> None:
    series = {
        f'consul_{host}server_integrity_alerts{{instance="{instance}"}}': [value] * SCRAPES
        for instance, value in {"good": "0", "bad": "1"}.items()
    }
    fired = re.findall(r'alertname="(\w+)", instance="(\w+)"', _alerts(series, tmp_path))
    assert fired == [("ConsulStateDiffers", "bad")]


@pytest.mark.parametrize("host", ["", "host_"])
def test_failed_dials_to_an_offline_site_are_not_reported(host: str, tmp_path: Path) -> None:
    series = {}
    for instance, value in {"away": "1", "there": "0"}.items():
        labels = f'instance="{instance}",datacenter="ship"'
        series[f"consul_{host}federation_offline{{{labels}}}"] = [value] * SCRAPES
        failures = [str(100 * scrape) for scrape in range(SCRAPES)]
        series[f'consul_federation_gateway_dial_failed{{{labels},gateway="g"}}'] = failures
    fired = re.findall(r'alertname="(\w+)", instance="(\w+)"', _alerts(series, tmp_path))
    assert fired == [("ConsulGatewayUnreachable", "there")]


@pytest.mark.parametrize("host", ["", "host_"])
def test_a_detour_is_reported(host: str, tmp_path: Path) -> None:
    series = {
        f'consul_{host}federation_detour{{instance="{instance}",datacenter="dc3"}}': [value]
        * SCRAPES
        for instance, value in {"direct": "0", "relayed": "1"}.items()
    }
    fired = re.findall(r'alertname="(\w+)", instance="(\w+)"', _alerts(series, tmp_path))
    assert fired == [("ConsulDetour", "relayed")]


@pytest.mark.parametrize("host", ["", "host_"])
def test_a_peering_without_a_stream_is_reported(host: str, tmp_path: Path) -> None:
    series = {
        f'consul_{host}peering_healthy{{instance="{instance}",peer_name="acme"}}': [value] * SCRAPES
        for instance, value in {"up": "1", "down": "0"}.items()
    }
    fired = re.findall(r'alertname="(\w+)", instance="(\w+)"', _alerts(series, tmp_path))
    assert fired == [("ConsulPeeringDown", "down")]


def test_a_lost_primary_is_reported(world: World, tmp_path: Path) -> None:
    for server in world.servers("dc1"):
        world.agent(server).kill()

    def alert_fires() -> None:
        series = _scraped(world)
        for measured in (series, _without_host(series)):
            reported = _alerts(measured, tmp_path)
            assert re.search(
                'alertname="ConsulReplicationFails", instance="dc2-s[123]"', reported
            ), reported

    settles(alert_fires)


def test_the_alerts_about_disks_fire_only_on_the_server_that_reports_them(tmp_path: Path) -> None:
    alerts = {
        "ConsulServerAwaited": "waiting",
        "ConsulHistoriesDiffer": "other_histories",
        "ConsulDataSetAside": "set_aside",
    }
    series = {
        f'consul_raft_{gauge}{{instance="{server}"}}': [str(int(gauge == server))] * SCRAPES
        for gauge in alerts.values()
        for server in alerts.values()
    }
    fired = re.findall(r'alertname="(\w+)", instance="(\w+)"', _alerts(series, tmp_path))
    assert sorted(fired) == sorted(alerts.items())


@pytest.mark.parametrize(
    ("days_left", "due", "alerts"),
    [(5, 0, set()), (29, 1, {"NotRenewed"}), (5, 1, {"NotRenewed", "EndsSoon"})],
)
def test_a_public_certificate_is_reported_once_it_is_due(
    days_left: int, due: int, alerts: set[str], tmp_path: Path
) -> None:
    series = {
        f'consul_host_acme_certificate_{gauge}{{name="shop",instance="s1"}}': [str(value)] * SCRAPES
        for gauge, value in {"expiry": days_left * 86400, "due": due}.items()
    }
    assert set(re.findall(r"ConsulPublicCertificate(\w+)", _alerts(series, tmp_path))) == alerts


def test_each_finding_of_a_site_fires_one_alert_unless_it_is_a_note(tmp_path: Path) -> None:
    series = {
        f'proconsul_finding{{site="{cause.id}",cause="{cause.code}",severity="{cause.severity}"}}': [
            "1"
        ]
        * SCRAPES
        for cause in CAUSES
    }
    for severity in ("critical", "warning"):
        labels = f'site="consequence",cause="site-silent",severity="{severity}",follows_from="acl"'
        series[f"proconsul_finding{{{labels}}}"] = ["1"] * SCRAPES
    series['proconsul_site_up{site="no-tunnel"}'] = ["0"] * SCRAPES
    series['up{job="proconsul-findings"}'] = ["0"] * SCRAPES
    rules = tmp_path / "rules.yml"
    rules.write_text(re.sub(r"^ +for: .*\n", "", RULES.read_text(), flags=re.MULTILINE))
    query = {"expr": "group by (alertname, site) (ALERTS)", "eval_time": f"{SCRAPES - 1}s"}
    reported = _unexpected(series, [query], [rules], tmp_path)
    fired = re.findall(r'alertname="(\w+)", site="([\w-]+)"', reported)
    expected = [cause.id for cause in CAUSES if cause.severity is not Severity.NOTE]
    assert sorted(site for _, site in fired) == sorted(expected)
    assert {("ConsulServiceDown", "service-down"), ("ConsulSiteSilent", "site-silent")} < set(fired)
    assert ("ConsulSiteSilent", "no-tunnel") in fired
    assert "ConsulFindingsMissing" in reported
