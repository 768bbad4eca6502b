"""A follower's disk is copied, and the copy starts at another address (docs/design/gossip.md)."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import closing
from copy import replace
from pathlib import Path

import pytest

from proconsul.server.standing import disk
from tests.interop.agent_support import OURS, AgentProcess, Agents, until

pytestmark = [
    pytest.mark.nightly,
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


def test_a_needless_peers_file_an_image_and_a_planned_move_cost_nothing(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        first = agents.server(OURS, "s1", bootstrap_expect=3)
        for name in ("s2", "s3"):
            agents.server(OURS, name, bootstrap_expect=3, retry_join=[first.address])
        until(lambda: first.get("/v1/operator/autopilot/health")["FailureTolerance"] == 1)
        address = until(first.leader)
        other, follower, leader = sorted(agents.all, key=lambda s: s.address in address)
        data = follower.path / "data"

        follower.stop()
        (data / "raft/peers.json").write_text(json.dumps(leader.get("/v1/status/peers")))
        follower.start()
        until(lambda: follower.put("/v1/kv/first"))
        assert "peers.json was not applied" in follower.log()

        client = agents.make(OURS, "c1", retry_join=[first.address]).start()
        until(client.leader)
        image = agents.make(OURS, "c2", retry_join=[first.address])
        shutil.copytree(client.path / "data", image.path / "data")
        assert image.start().wait_exit() == os.EX_CONFIG
        (image.path / "data/node-id").unlink()
        image.start()
        until(lambda: image.get("/v1/catalog/node/c2"))

        other.stop()
        follower.stop()
        old = data.rename(follower.path / "old")
        shutil.copytree(old, data)
        subprocess.run(
            [*OURS, "operator", "raft", "move", f"-from={old}", f"-to={data}"], check=True
        )
        assert follower.start(f"-data-dir={old}").wait_exit() == 1
        assert "has given its vote to a copy" in follower.log()
        follower.start()
        until(lambda: follower.put("/v1/kv/second"))
