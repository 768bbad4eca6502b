"""Metrics have the names that Consul gives them, whatever `telemetry` says about names."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import OURS, THEIRS, Agents, needs_consul, until

pytestmark = [*needs_consul, pytest.mark.ci]

GAUGE = "raft_applied_index"
COUNTER = "raft_apply"
SETTINGS: dict[str, dict[str, Any]] = {
    "nothing collects them": {},
    "statsd": {"statsd_address": "127.0.0.1:9"},
    "prometheus": {"prometheus_retention_time": "1m"},
    "no host": {"prometheus_retention_time": "1m", "disable_hostname": True},
    "own prefix": {"prometheus_retention_time": "1m", "metrics_prefix": "my-x.y"},
}


def _names(agent: Any, setting: str) -> Iterator[str]:
    """Names of a gauge in JSON, and of it and a counter for Prometheus."""
    shown = [row["Name"] for row in agent.get("/v1/agent/metrics")["Gauges"]]
    if "prometheus_retention_time" in SETTINGS[setting]:
        text = agent.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
        shown += re.findall(r"(?m)^# TYPE (\S+) (?:gauge|counter)", text)
    for name in shown:
        if re.search(f"({GAUGE}|{COUNTER})$", name.replace(".", "_")):
            yield name


def test_names_are_consuls_with_every_setting(tmp_path: Path) -> None:
    agents = Agents(tmp_path)
    try:
        pairs = {}
        for number, (setting, telemetry) in enumerate(SETTINGS.items()):
            pair = [
                agents.make(command, f"{number}{who}", telemetry=telemetry)
                for command, who in ((OURS, "ours"), (THEIRS, "theirs"))
            ]
            for agent in pair:
                del agent.config["data_dir"]
                agent.start("-dev")
            pairs[setting] = pair

        def same(setting: str) -> bool:
            ours, theirs = (set(_names(agent, setting)) for agent in pairs[setting])
            assert any(GAUGE in name.replace(".", "_") for name in theirs)
            assert ours == theirs
            return True

        for setting in SETTINGS:
            until(lambda setting=setting: same(setting))
    finally:
        agents.close()


@pytest.mark.parametrize("part", ["Telemetry", "Logging"])
def test_debug_config_has_consuls_fields(tmp_path: Path, part: str) -> None:
    agents = Agents(tmp_path)
    telemetry = {"statsite_address": "127.0.0.1:9", "dogstatsd_tags": ["a:b"]}
    try:
        shown = []
        for command, name in ((OURS, "ours"), (THEIRS, "theirs")):
            agent = agents.make(command, name, telemetry=telemetry, log_level="DEBUG")
            del agent.config["data_dir"]
            agent.start("-dev")
            shown.append(
                until(lambda agent=agent: agent.get("/v1/agent/self"))["DebugConfig"][part]
            )
        later = {key for key in shown[0] if key.startswith("Certificate")}
        assert {key: shown[0][key] for key in shown[0].keys() - later} == shown[1]
    finally:
        agents.close()
