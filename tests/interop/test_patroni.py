"""PostgreSQL stays available while members of its cluster and servers of ours die."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.acl_support import MASTER, acl_ready, acls
from tests.interop.agent_support import AgentProcess, Agents, until
from tests.interop.patroni_support import crash, leader, member, registered
from tests.interop.programs_support import SERVER

pytestmark = [pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.nightly]


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[list[AgentProcess]]:
    """Three that deny by default."""
    agents = Agents(tmp_path)
    try:
        config = {**acls(agent=MASTER), "server": True, "bootstrap_expect": 3}
        first = agents.make(SERVER, "s1", **config).start()
        others = [agents.client(SERVER, name, first, **config) for name in ("s2", "s3")]
        yield [acl_ready(server) for server in (first, *others)]
    finally:
        agents.close()


def test_a_replica_takes_over_when_the_leader_stops(
    servers: list[AgentProcess], tmp_path: Path
) -> None:
    with member(servers[0], "a", tmp_path) as first:
        until(lambda: leader(servers[0]) == "a", timeout_s=90)
        with member(servers[1], "b", tmp_path):
            until(lambda: registered(servers[1], "replica") == ["b"], timeout_s=90)
            first.terminate()
            until(lambda: leader(servers[1]) == "b", timeout_s=60)
            until(lambda: registered(servers[1], "master") == ["b"], timeout_s=30)
            assert registered(servers[1], "replica") == []


def test_a_replica_takes_over_when_the_leader_and_our_leader_die(
    servers: list[AgentProcess], tmp_path: Path
) -> None:
    leading = next(server for server in servers if server.leader().startswith(server.address))
    used = [server for server in servers if server is not leading]
    with member(used[0], "a", tmp_path) as first:
        until(lambda: leader(used[0]) == "a", timeout_s=90)
        with member(used[1], "b", tmp_path):
            until(lambda: registered(used[1], "replica") == ["b"], timeout_s=90)
            leading.stop()
            crash(first, "a", tmp_path)
            # Its session ends after twice its time to live, 20 s, which a new leader counts anew
            until(lambda: leader(used[1]) == "b", timeout_s=90)
            until(lambda: registered(used[1], "master") == ["b"], timeout_s=30)
