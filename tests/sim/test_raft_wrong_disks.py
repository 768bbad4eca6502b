"""Raft with emptied, old and copied disks, under the product's rules for who may vote.

See docs/design/consensus.md.
"""

from collections.abc import Callable
from itertools import permutations

import pytest

from proconsul.domain.operator.standing import INTACT
from proconsul.raft.core.membership import ConfigurationChange
from tests.sim.raft_mutations import ANY_CONFIGURATION, LOW_TERM, Mutation, plant
from tests.support.raftsim.invariants import KnownLimit, Violation
from tests.support.raftsim.server import ClientResult, SimServer
from tests.support.raftsim.world import SimWorld
from tests.support.raftsim.wrong_disks import KINDS

SETTLE_S = 8.0


def cluster() -> tuple[SimWorld, SimServer, SimServer, SimServer]:
    """Returns a world with backups, its leader and its two followers."""
    world = SimWorld(1, names=3, peaceful=True, focus=KINDS)
    world.time.run(SETTLE_S)
    world.wrong_disks.back_up()
    (leader,) = world.leaders()
    first, second = (server for server in world.servers.values() if server is not leader)
    return world, leader, first, second


def isolate(server: SimServer) -> None:
    """Cuts this server's links, and repairs all others."""
    world = server.world
    world.network.cut = {pair for pair in permutations(world.names, 2) if server.name in pair}


def change(leader: SimServer, kind: ConfigurationChange, target: SimServer) -> None:
    leader.core.change(kind, target.name, target.name, 0, leader.now())
    leader.pump()
    leader.world.time.run(SETTLE_S)


def write(world: SimWorld) -> None:
    results: list[ClientResult] = []
    (leader,) = world.leaders()
    leader.propose(b"set key  kept", results.append)
    world.time.run(1)
    assert [result.ok for result in results] == [True]


def restart_with(server: SimServer, kind: str) -> None:
    server.crash()
    server.world.wrong_disks.replace(server, kind)
    server.boot()
    server.world.time.run(SETTLE_S)


def assert_heals(world: SimWorld) -> None:
    world.network.cut.clear()
    world.time.run(2 * SETTLE_S)
    for server in world.servers.values():
        assert (server.disk.state, server.values.get("key")) == (INTACT, b"kept")


@pytest.mark.parametrize("kind", KINDS)
def test_an_uncommitted_removal_does_not_make_one_witness_enough(kind: str) -> None:
    world, deposed, replaced, removed = cluster()
    isolate(deposed)
    change(deposed, ConfigurationChange.REMOVE_SERVER, removed)
    write(world)
    isolate(removed)
    restart_with(replaced, kind)
    assert not world.leaders()
    assert_heals(world)


@pytest.mark.parametrize("kind", KINDS)
def test_a_server_does_not_return_to_the_term_of_a_leader_that_it_has_deposed(kind: str) -> None:
    world, deposed, *others = cluster()
    isolate(deposed)
    world.time.run(SETTLE_S)
    write(world)
    (leader,) = world.leaders()
    (replaced,) = (server for server in others if server is not leader)
    world.network.cut = set(permutations((deposed.name, leader.name)))
    restart_with(replaced, kind)
    assert_heals(world)


@pytest.mark.parametrize("kind", ["emptied disk", "old disk"])
def test_an_entry_that_only_a_nonvoter_has_does_not_prevent_elections(kind: str) -> None:
    world, leader, voter, nonvoter = cluster()
    change(leader, ConfigurationChange.DEMOTE_VOTER, nonvoter)
    write(world)
    isolate(voter)
    leader.propose(b"set other  uncommitted", lambda _result: None)
    world.time.run(SETTLE_S)
    assert nonvoter.disk.last() > voter.disk.last()
    world.network.cut.clear()
    restart_with(leader, kind)
    assert_heals(world)


def test_servers_that_all_move_to_new_disks_do_not_wait_for_a_removed_one() -> None:
    world, leader, follower, removed = cluster()
    removed.crash()
    change(leader, ConfigurationChange.REMOVE_SERVER, removed)
    follower.crash()
    restart_with(leader, "copied disk")
    restart_with(follower, "copied disk")
    write(world)


def test_a_sole_voter_leads_on_a_full_disk_and_sends_nothing() -> None:
    world, server, *others = cluster()
    for other in others:
        change(server, ConfigurationChange.DEMOTE_VOTER, other)
    write(world)
    server.crash()
    server.disk.full = True
    server.boot()
    world.time.run(SETTLE_S)
    assert (world.leaders(), server.values.get("key")) == ([server], b"kept")
    assert all(other.core.state.term < server.core.state.term for other in others)
    server.disk.full = False
    world.time.run(SETTLE_S)
    assert all(other.disk.last() == server.disk.last() for other in others)


def test_a_full_disk_commits_nothing_that_needs_other_voters() -> None:
    world, leader, *_ = cluster()
    isolate(leader)
    leader.propose(b"set key  alone", lambda _result: None)
    state = leader.core.state
    while state.log.durable_index < state.log.last_index:
        world.time.run(0.001)
    assert world.leaders() == [leader]
    leader.core.disk_filled(leader.now())
    assert state.commit_index < state.log.durable_index


def test_a_leader_of_two_that_moves_during_its_own_removal_completes_it() -> None:
    world, leader, follower, removed = cluster()
    removed.crash()
    change(leader, ConfigurationChange.REMOVE_SERVER, removed)
    isolate(leader)
    change(leader, ConfigurationChange.REMOVE_SERVER, leader)
    world.network.cut.clear()
    restart_with(leader, "copied disk")
    assert world.leaders() == [follower]


def test_it_is_a_known_limit_that_a_witness_may_have_missed_a_new_voter() -> None:
    world, leader, witness, added = cluster()
    change(leader, ConfigurationChange.DEMOTE_VOTER, added)
    isolate(witness)
    change(leader, ConfigurationChange.ADD_VOTER, added)
    write(world)
    isolate(added)
    with pytest.raises(KnownLimit, match="forgotten commit"):
        restart_with(leader, "emptied disk")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("mutation", "scenario"),
    [
        (ANY_CONFIGURATION, test_an_uncommitted_removal_does_not_make_one_witness_enough),
        (LOW_TERM, test_a_server_does_not_return_to_the_term_of_a_leader_that_it_has_deposed),
    ],
)
def test_a_planted_bug_in_the_rules_is_found(
    mutation: Mutation, scenario: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(mutation, monkeypatch)
    with pytest.raises(Violation, match="forgotten"):
        scenario("emptied disk")
