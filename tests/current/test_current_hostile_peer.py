"""Real Consul applies all that a hostile peer makes our leader propose, and ends with the same state.

make explore NAME=current SECONDS=300 CONSUL=/usr/bin/consul ARGS="-k current_hostile_peer"
"""

from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.compat.releases import consul_release
from proconsul.state.fsm import Fsm
from tests.interop.agent_support import Agents, current, needs_consul, version_of
from tests.interop.replica_support import ConsulFollower, differences
from tests.property.hostile_peer import SECONDS, run_history, seeds

pytestmark = [
    *needs_consul,
    pytest.mark.timeout(300 + 2 * SECONDS),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]


def test_consul_follows_and_restores_the_imports_of_a_hostile_peer(tmp_path: Path) -> None:
    counts = Counter[str]()
    with closing(Agents(tmp_path)) as agents:
        follower = ConsulFollower(agents, current())
        release = consul_release(".".join(map(str, version_of(current()))))
        for seed in seeds(20):
            follower.restore(b"".join(Fsm().snapshot()))
            leader = run_history(seed, counts, follower.index, release)
            ours = b"".join(leader.fsm.snapshot())
            follower.apply(leader.log)
            assert not (found := differences(ours, follower.state())), "\n".join(
                [f"{seed=}", *found]
            )
            follower.restore(ours)
            assert not (found := differences(ours, follower.state())), "\n".join(
                [f"{seed=}", *found]
            )
        assert "panic" not in follower.agent.log()
    print(dict(counts))
