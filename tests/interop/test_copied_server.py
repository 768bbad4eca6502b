"""A follower's disk is copied, and the copy starts at another address (ADR 56)."""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from proconsul.server.standing import disk
from tests.interop.agent_support import OURS, AgentProcess, Agents, until

pytestmark = [
    pytest.mark.extended,
    pytest.mark.timeout(400),
    pytest.mark.skipif(sys.platform != "linux", reason="uses 127.0.0.0/8"),
]


def copy_by_block(agents: Agents, original: AgentProcess) -> AgentProcess:
    """An image keeps its inodes, so the record on the copy has to name the new one."""
    own = "data_dir", "bind_addr", "client_addr"
    copy = agents.make(OURS, "copy", **{k: v for k, v in original.config.items() if k not in own})
    original.suspend()
    shutil.copytree(original.path / "data", copy.path / "data")
    original.resume()
    raft = copy.path / "data/raft"
    disk.write(raft, replace(disk.read(raft), inode=disk.log_inode(raft)))
    return copy


def acquire(agent: AgentProcess) -> bool:
    session = until(lambda: agent.put("/v1/session/create", {"NodeChecks": []}))["ID"]
    return agent.put(f"/v1/kv/lock?acquire={session}")


def test_only_the_fence_keeps_both_sides_from_granting_the_lock(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        first = agents.server(OURS, "s1", bootstrap_expect=3)
        for name in ("s2", "s3"):
            agents.server(OURS, name, bootstrap_expect=3, retry_join=[first.address])
        until(lambda: first.get("/v1/operator/autopilot/health")["FailureTolerance"] == 1)
        address = until(first.leader)
        other, original, leader = sorted(agents.all, key=lambda s: s.address in address)
        copy = copy_by_block(agents, original)

        assert copy.start().wait_exit() == os.EX_CONFIG
        assert f"already running at {original.address}" in copy.log()
        assert "WARNING (machine-copy)" in leader.cli(OURS, "federation", "status")[1]

        # The two sides of the partition run one after the other.
        other.stop()
        assert acquire(leader)
        leader.stop()
        original.stop()
        other.start()
        assert copy.start().wait_exit() == os.EX_CONFIG
        until(other.members)
        assert other.request("PUT", "/v1/session/create")[0] == 500

        (copy.path / "data/fenced").unlink()
        copy.start()
        assert acquire(other), "the control: without its fence, the copy completes a second quorum"
