"""Consul's community edition ignores the tag of a read replica, but must not promote ours.

See docs/design/reads.md.
"""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.agent_support import OURS, THEIRS, Agents, needs_consul, until
from tests.interop.quorum_support import insist, voters

pytestmark = [*needs_consul, pytest.mark.nightly]


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path)) as found:
        yield found


def test_a_leader_of_consul_promotes_a_later_server_but_not_the_replica(agents: Agents) -> None:
    leader = agents.make(
        THEIRS,
        "s0",
        server=True,
        bootstrap=True,
        autopilot={"server_stabilization_time": "1s"},
    )
    leader.start()
    insist(leader, "/v1/kv/a", "1")
    replica = agents.make(OURS, "r1", server=True, read_replica=True, retry_join=[leader.address])
    replica.start()
    until(lambda: replica.get("/v1/agent/self")["Member"]["Tags"].get("reads") == "1")
    agents.make(OURS, "s1", server=True, retry_join=[leader.address]).start()
    until(lambda: "s1" in voters(leader))
    assert voters(leader) == {"s0", "s1"}
    assert replica.get("/v1/kv/a?stale&raw") == 1
