"""Prometheus finds its targets in our catalog (`consul_sd_configs`)."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from acl_support import call_json
from agent_support import AgentProcess, until
from programs_support import denying_server, fetch, running, token_for

from proconsul.testing import peers

pytestmark = pytest.mark.peer

RULES = """
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service "web" { policy = "read" }
"""
PORT = 9090


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    with denying_server(tmp_path_factory.mktemp("prometheus")) as server:
        yield server


def test_targets_follow_the_catalog(server: AgentProcess, tmp_path: Path) -> None:
    discovery = {
        "server": f"{server.address}:8500",
        "token": token_for(server, RULES),
        "tags": ["metrics"],
        "refresh_interval": "1s",
    }
    relabelling = {"source_labels": ["__meta_consul_service"], "target_label": "job"}
    scrape = {"job_name": "c", "consul_sd_configs": [discovery], "relabel_configs": [relabelling]}
    (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": [scrape]}))
    web = {"Name": "web", "Port": 80, "Address": "127.0.0.9", "Meta": {"team": "a"}}
    register = "/v1/agent/service/register"
    call_json(server, "PUT", register, {**web, "ID": "web1", "Tags": ["metrics"]})
    call_json(server, "PUT", register, {**web, "ID": "web2", "Port": 81})
    call_json(server, "PUT", register, {"Name": "hidden", "Port": 82, "Tags": ["metrics"]})
    command = [
        peers.prometheus(), f"--config.file={tmp_path / 'prometheus.yml'}",
        f"--storage.tsdb.path={tmp_path / 'data'}", f"--web.listen-address={server.address}:{PORT}",
    ]  # fmt: skip

    def targets() -> list[dict[str, Any]]:
        status, text = fetch(server.address, PORT, "/api/v1/targets?state=active")
        assert status == 200
        return [target["discoveredLabels"] for target in json.loads(text)["data"]["activeTargets"]]

    with running(command, tmp_path / "log"):
        # Prometheus takes news of its targets every 5 s
        (found,) = until(targets)
        assert found["__address__"] == "127.0.0.9:80"
        assert found["__meta_consul_node"] == "srv"
        assert found["__meta_consul_dc"] == "dc1"
        assert found["__meta_consul_health"] == "passing"
        assert found["__meta_consul_tags"] == ",metrics,"
        assert found["__meta_consul_service_metadata_team"] == "a"
        call_json(server, "PUT", register, {**web, "ID": "web2", "Port": 81, "Tags": ["metrics"]})
        call_json(server, "PUT", "/v1/agent/service/deregister/web1")
        until(lambda: [target["__address__"] for target in targets()] == ["127.0.0.9:81"])
