"""Concurrent writes through a client and a follower, while the logs' disk is frozen.

With `CONSUL=path`, the client is that Consul. Otherwise it is ours.
"""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, Agents, current, until
from tests.support.audit_support import find_events

pytestmark = pytest.mark.nightly

ROOT = "5ec2e700-0000-4000-8000-000000000000"
ACL = {
    "enabled": True,
    "default_policy": "deny",
    "tokens": {"initial_management": ROOT, "agent": ROOT},
}
WRITES = 600


@pytest.mark.netns
@pytest.mark.timeout(400)
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a file system needs root")
def test_a_frozen_disk_delays_no_write_and_loses_no_event(tmp_path: Path) -> None:
    (disk := tmp_path / "disk").mkdir()
    with ExitStack() as stack:
        subprocess.run(["mkfs.ext4", "-q", tmp_path / "image", "16M"], check=True)
        subprocess.run(["mount", "-o", "loop", tmp_path / "image", disk], check=True)
        stack.callback(subprocess.run, ["umount", disk], check=True)
        agents = stack.enter_context(closing(Agents(tmp_path)))
        for name in ("leader", "follower"):
            sink = {"path": str(disk / name / "audit.json"), "rotate_bytes": 20_000}
            joins = [agent.address for agent in agents.all]
            audit = {"enabled": True, "sink": {"a": sink}}
            agents.server(OURS, name, bootstrap=not joins, retry_join=joins, acl=ACL, audit=audit)
        leader, follower = agents.all
        program = current() if os.environ.get("PROCONSUL_CURRENT_CONSUL_BIN") else OURS
        client = agents.client(program, "client", follower, acl=ACL)
        until(lambda: all(agent.put(f"/v1/kv/a?token={ROOT}") for agent in agents.all))

        with ExitStack() as frozen, ThreadPoolExecutor(16) as pool:
            subprocess.run(["fsfreeze", "--freeze", disk], check=True)
            frozen.callback(subprocess.run, ["fsfreeze", "--unfreeze", disk], check=True)
            assert all(
                pool.map(lambda n: agents.all[n % 3].put(f"/v1/kv/{n}?token={ROOT}"), range(WRITES))
            )
            client.put(
                f"/v1/connect/intentions/exact?source=a&destination=b&token={ROOT}",
                {"Action": "deny"},
            )
            client.put(
                f"/v1/config?token={ROOT}",
                {
                    "Kind": "service-intentions",
                    "Name": "c",
                    "Sources": [{"Name": "a", "Action": "allow"}],
                },
            )
            client.request("GET", "/v1/health/service/web?index=1&wait=2s&token=wrong")
            until(lambda: "the disk does not respond" in leader.log())
        until(lambda: "the audit log is written again" in leader.log())
        assert [server.stop(signal.SIGTERM) for server in (follower, leader)] == [0, 0]
        (whole := tmp_path / "whole").write_bytes(b"".join(map(Path.read_bytes, disk.glob("*/*"))))

    for number in range(0, WRITES):
        assert f'"key":"{number}"' in whole.read_text()
    writes = find_events(whole, object={"rpc": "KVS.Apply"})
    from_client = {
        row["object"]["key"] for row in writes if client.address in row["request"]["remote_addr"]
    }
    assert from_client == {"a", *map(str, range(2, WRITES, 3))}
    assert find_events(whole, object={"source": "a", "destination": "b", "action": "deny"})
    assert find_events(whole, object={"name": "c", "sources": [{"name": "a", "action": "allow"}]})
    # Our client sends a blocking query, and Consul's subscribes to a stream.
    service = {"service_name": "web"} if program == OURS else {"name": "web"}
    assert find_events(whole, "denied", auth={"accessor_id": "unknown"}, object=service)
