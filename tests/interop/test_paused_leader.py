"""A leader is paused while forwarded writes are on their way to it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, Agents, ready, until
from tests.interop.quorum_support import insist, leader_of, voters

pytestmark = pytest.mark.ci

KEYS = [f"/v1/kv/k/{number}" for number in range(16)]


def test_a_write_that_a_paused_leader_buffered_does_not_replace_a_newer_one(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents, ThreadPoolExecutor(len(KEYS)) as threads:
        for name in ("s1", "s2", "s3"):
            joins = [server.address for server in agents.all]
            agents.server(
                OURS,
                name,
                bootstrap_expect=3,
                retry_join=joins,
                autopilot={"cleanup_dead_servers": False},
            )
        until(lambda: all(len(voters(ready(server))) == 3 for server in agents.all))
        leader = leader_of(agents.all)
        follower = next(server for server in agents.all if server is not leader)
        insist(follower, KEYS[0], "opens the connection")

        leader.suspend()
        list(threads.map(lambda key: follower.request("PUT", key, "old"), KEYS))
        for key in KEYS:
            insist(follower, key, "new")
        leader.resume()
        leader_of(agents.all)
        insist(leader, "/v1/kv/after", "follows the buffered writes")

        assert {follower.request("GET", f"{key}?raw&consistent")[2] for key in KEYS} == {b"new"}
