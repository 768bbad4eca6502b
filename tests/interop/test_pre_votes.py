"""Pre-votes in quorums with real Consul 1.8 servers, which do not know them."""

import time
from pathlib import Path

import pytest

from tests.interop.agent_support import Agents, needs_consul, until
from tests.interop.quorum_support import MixedQuorum, term_of, write_something

pytestmark = [*needs_consul, pytest.mark.timeout(480), pytest.mark.nightly]

SUSPENDED_S = 15
"""Longer than any election timeout here, and than a real leader waits for a response (10 s)."""


@pytest.mark.parametrize("mixture", ["oot", "ott"])
def test_a_suspended_follower_of_ours_deposes_nobody_on_its_return(
    tmp_path: Path, mixture: str
) -> None:
    agents = Agents(tmp_path)
    try:
        cluster = MixedQuorum(agents, mixture, raft_multiplier=7, leader_multiplier=5)
        cluster.settled()
        if mixture == "ott":
            cluster.led_by(ours=False)
        leader = cluster.leader()
        follower = next(s for s in cluster.servers if s.ours and s is not leader)
        term = term_of(leader)
        follower.suspend()
        time.sleep(SUSPENDED_S)
        write_something(leader, "meanwhile")
        follower.resume()
        write_something(leader, "afterwards")
        until(lambda: follower.get("/v1/kv/afterwards/7?stale"))
        assert cluster.leader() is leader
        assert {term_of(server) for server in cluster.servers} == {term}
    finally:
        agents.close()


def test_a_server_of_ours_is_elected_by_a_real_one(tmp_path: Path) -> None:
    """It needs the vote of a server that cannot answer its pre-vote."""
    agents = Agents(tmp_path)
    try:
        cluster = MixedQuorum(agents, "oot")
        cluster.settled()
        cluster.led_by(ours=True)
        leader = cluster.leader()
        leader.stop()
        others = [server for server in cluster.servers if server is not leader]
        assert cluster.leader(others) is not leader
        write_something(others[0], "succeeded")
    finally:
        agents.close()
