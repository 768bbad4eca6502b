"""A datacenter as people run it: no setting of `performance`, three servers, ACLs that deny by default.

Nearly all other tests are in a hurry and set `raft_multiplier` to 3 or less.
"""

import time
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, AgentProcess, Agents, until

pytestmark = pytest.mark.ci

TOKEN = "7d1a7f30-0000-4000-8000-c0ffee000001"
SAMPLES = 40
HEALTHY_MIN = 30
"""Heartbeats may be late now and then, and often for as long as a machine is busy."""


def _healthy_samples(server: AgentProcess) -> int:
    """Of `SAMPLES` within several seconds."""
    healthy = 0
    for _ in range(SAMPLES):
        healthy += server.request("GET", "/v1/operator/autopilot/health")[0] == 200
        time.sleep(0.1)
    return healthy


def test_an_idle_datacenter_is_healthy_and_a_fourth_server_gets_its_vote(tmp_path: Path) -> None:
    agents = Agents(tmp_path)
    tokens = {"master": TOKEN, "agent": TOKEN, "default": TOKEN}
    settings = {
        "performance": {},
        "bootstrap_expect": 3,
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
    }
    try:
        first = agents.server(OURS, "s1", **settings)
        for name in ("s2", "s3"):
            agents.server(OURS, name, retry_join=[first.address], **settings)
        until(lambda: first.get("/v1/operator/autopilot/health")["Healthy"])
        until(lambda: _healthy_samples(first) >= HEALTHY_MIN)

        agents.server(OURS, "s4", retry_join=[first.address], **settings)

        def has_vote() -> bool:
            servers = first.get("/v1/operator/raft/configuration")["Servers"]
            return any(server["Node"] == "s4" and server["Voter"] for server in servers)

        until(has_vote, interval_s=0.5)
    finally:
        agents.close()
