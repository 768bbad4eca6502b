"""Raft under faults: safety at every step, linearizable histories, progress once the faults end.

`make explore NAME=raft RUNS=n` makes more runs than CI does, from a random seed on; `SEED=n` repeats one.
"""

import os
import subprocess
import sys

import pytest

from tests.support.raftsim.invariants import KnownLimit
from tests.support.raftsim.world import SimWorld, run_seed
from tests.support.raftsim.wrong_disks import KINDS

RUNS = int(os.environ.get("PROCONSUL_SIM_RUNS", "200"))
BASE_SEED = int(os.environ.get("PROCONSUL_SIM_SEED", "20260"))
VIRTUAL_S = 30.0
TESTS = min(10, RUNS)
PARTS = [pytest.param(part, marks=pytest.mark.explore if part else ()) for part in range(TESTS)]


@pytest.mark.timeout(300 + 10 * RUNS // TESTS)
@pytest.mark.parametrize("part", PARTS)
def test_safety_under_faults(part: int) -> None:
    seeds = range(BASE_SEED + part, BASE_SEED + RUNS, TESTS)
    print(f"seeds {seeds}")
    reports = [run_seed(seed, VIRTUAL_S) for seed in seeds]
    # A world may be unable to do anything for its whole time; many may not
    if len(reports) >= 20:
        assert sum(report.operations > 50 and report.reads > 10 for report in reports) > 10
        assert sum(report.terms for report in reports) > 5 * len(reports)
        assert sum(report.unknown for report in reports) > len(reports)
        print(f"longest until all was well again: {max(r.healed_s for r in reports)} s")


@pytest.mark.timeout(300 + 10 * RUNS // TESTS)
@pytest.mark.parametrize(
    "part",
    [
        pytest.param(part, marks=pytest.mark.explore if part else pytest.mark.ci)
        for part in range(TESTS)
    ],
)
def test_safety_with_emptied_old_and_copied_disks(part: int) -> None:
    seeds = range(BASE_SEED + part, BASE_SEED + RUNS, TESTS)
    reports = []
    for seed in seeds:
        try:
            reports.append(run_seed(seed, VIRTUAL_S, KINDS))
        except KnownLimit as limit:
            print(f"seed {seed}: {limit}")
    if len(seeds) >= 20:
        assert len(reports) >= 0.95 * len(seeds) - 3
        assert sum(report.lost_disks for report in reports) > 5 * len(reports)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(BASE_SEED + n, marks=pytest.mark.ci if n < 5 else pytest.mark.explore)
        for n in range(20)
    ],
)
def test_restores_that_reach_only_a_minority_heal_without_an_operator(seed: int) -> None:
    assert run_seed(seed, VIRTUAL_S, ("restore", "isolate leader", "crash")).commits


@pytest.mark.ci
def test_a_seed_decides_everything() -> None:
    program = (
        "from tests.support.raftsim.world import run_seed; "
        f"print(run_seed({BASE_SEED}, 10).fingerprint)"
    )
    prints = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": salt},
            capture_output=True, text=True, check=True,
        ).stdout
        for salt in ("1", "2")
    }  # fmt: skip
    assert len(prints) == 1


def test_an_idle_cluster_keeps_its_leader_and_is_quiet() -> None:
    world = SimWorld(BASE_SEED, names=5, peaceful=True)
    world.time.run(5)
    leader = world.leader()
    assert leader is not None
    terms = len(world.checks.leaders)
    before = world.time.count
    world.time.run(60)
    assert world.leader() is leader
    assert len(world.checks.leaders) == terms
    per_second = (world.time.count - before) / 60
    print(f"{per_second:.0f} simulated events/s")
    assert per_second < 400
