"""A server that was cut off or suspended does not depose the leader, with Consul's default timings."""

from copy import replace
from statistics import mean

import pytest

from proconsul.raft.core.types import Config
from tests.support.raftsim.server import SimServer
from tests.support.raftsim.world import SimWorld

DEFAULTS = Config(5.0, 5.0, 2.5)  # with the default raft_multiplier
SEEDS = range(1, 4)


def _led(seed: int, config: Config, old: tuple[str, ...] = ()) -> tuple[SimWorld, SimServer]:
    world = SimWorld(seed, names=3, peaceful=True, config=config, old=old)
    world.time.run(25)
    leader = world.leader()
    assert leader is not None
    return world, leader


def _cut_off(world: SimWorld, server: SimServer) -> None:
    others = [name for name in world.names if name != server.name]
    world.network.cut.update((server.name, name) for name in others)
    world.network.cut.update((name, server.name) for name in others)


@pytest.mark.ci
@pytest.mark.parametrize("old", [(), ("s1",), ("s1", "s2"), ("s2", "s3")], ids=str)
@pytest.mark.parametrize("how", ["cut off", "suspended"])
def test_a_follower_that_returns_after_25_s_changes_nothing(how: str, old: tuple[str, ...]) -> None:
    tried = 0
    for seed in SEEDS:
        world, leader = _led(seed, DEFAULTS, old)
        term = leader.core.state.term
        terms = len(world.checks.leaders)
        for follower in world.servers.values():
            if follower is leader or follower.name in old:
                continue  # a server without pre-votes raises its term while it is cut off
            tried += 1
            if how == "cut off":
                _cut_off(world, follower)
                world.time.run(25)
                world.network.cut.clear()
            else:
                follower.pause(25)
                world.time.run(25)
            world.time.run(25)
            assert world.leaders() == [leader], f"seed {seed}"
            assert {server.core.state.term for server in world.servers.values()} == {term}
            assert follower.core.state.leader == (leader.name, leader.name)
        assert len(world.checks.leaders) == terms
    assert tried


def _succession_s(seed: int, config: Config) -> float:
    """How long a cluster has no leader after its machine lost power."""
    world, leader = _led(seed, config)
    leader.crash()
    began = world.time.now
    while world.leader() is None:
        world.time.run(0.01)
    return world.time.now - began


@pytest.mark.ci
def test_a_dead_leader_is_succeeded_as_soon_as_without_pre_votes() -> None:
    seeds = range(1, 31)
    without = mean(_succession_s(seed, replace(DEFAULTS, pre_vote=False)) for seed in seeds)
    took = [_succession_s(seed, DEFAULTS) for seed in seeds]
    print(f"mean {mean(took):.2f} s, without pre-votes {without:.2f} s, longest {max(took):.2f} s")
    assert mean(took) < without + 0.3
