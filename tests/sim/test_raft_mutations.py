"""The simulation finds planted bugs: each within a bounded number of runs that are right without.

A mutation that is not caught any more says that the simulation has become blind somewhere, or that
the core does not need what was taken out.
"""

import pytest

from proconsul.raft.core import replication
from proconsul.raft.core.types import RaftError
from tests.sim.raft_mutations import MUTATIONS, Mutation, plant
from tests.support.raftsim.invariants import KnownLimit
from tests.support.raftsim.world import run_seed

RUNS = 60


@pytest.mark.nightly
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_a_planted_bug_is_found(mutation: Mutation, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(mutation, monkeypatch)
    # Frequent heartbeats repair most faults before they become visible.
    monkeypatch.setattr(replication, "SILENCE_S", 2.0**20)
    # Two mutations about snapshots need a rare order of messages. With the longer delay, no seed here has it.
    monkeypatch.setattr(replication, "BUSY_FACTOR", 1)
    for seed in range(mutation.first_seed, mutation.first_seed + RUNS):
        try:
            run_seed(seed, focus=mutation.focus, old=mutation.without_pre_votes)
        except KnownLimit:
            continue
        except (AssertionError, RaftError) as found:
            print(f"seed {seed}: {found}")
            break
    else:
        pytest.fail(f"not found in {RUNS} runs: {mutation.name}")
    monkeypatch.undo()
    run_seed(seed, focus=mutation.focus, old=mutation.without_pre_votes)
