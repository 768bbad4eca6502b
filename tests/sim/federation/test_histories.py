"""Random histories of whole federations (docs/explanation/simulation.md). `make histories` plays more."""

from __future__ import annotations

import pytest

from tests.support.histories.generator import LATER_WEIGHTS, WEIGHTS, History, generate
from tests.support.histories.runner import play

SEEDS = (1, 2, 3, 4, 7, 9, 13, 18, 22, 33, 117, 234, 248, 951, 1003, 1075, 5106, 1040)
"""All but the last have found a fault."""
SEEDS_IN_CI = (2, 1003)
SHRUNK = {
    "a datacenter's first server is enrolled while the primary's clock is ahead": (
        "0 single single; remove dc2 +1; jump a1 100 +0; invite b5 server +5"
    ),
    "a removed datacenter vouches for a retired root": (
        "0 single single single; remove dc3 +1; rotate +15; lose_disk dc1 0 +1"
    ),
    "the primary returns with a retired root, and knows no other datacenter": (
        "0 single single; rotate +15; lose_disk dc1 1 +1"
    ),
    "a revoked gateway still answers at the address in primary_gateways": (
        "1140 gateway single; promote dc2 +40; revoke a2 +1; promote dc1 +0"
    ),
    "a server has dialled a relay itself while its link to the primary was broken": (
        "100000000 single single single:relay; cut_link dc2 dc1 one-way lasting +1"
    ),
}
SHRUNK_FOR_SOAK = {
    "a server's primary_gateways lead through a removed relay": (
        "100000021 single:spoke single:relay single; move_gateway dc3 +40; remove dc2 +0"
    ),
    "the gateways of a spoke and of its relay move at once": (
        "100000000 single single:relay single:spoke; move_gateway dc2 +0; move_gateway dc3 +1"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        seed if seed in SEEDS_IN_CI else pytest.param(seed, marks=pytest.mark.extended)
        for seed in SEEDS
    ],
)
def test_the_federation_is_whole_again_after_a_random_history(seed: int) -> None:
    outcome = play(generate(seed))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)


def test_these_histories_have_every_kind_of_step() -> None:
    kinds = {step.split()[0] for seed in SEEDS for step in generate(seed).steps}
    assert kinds == {*WEIGHTS, *LATER_WEIGHTS, "repair"}


def test_the_text_in_a_report_repeats_the_history() -> None:
    assert History.parse(str(generate(1))) == generate(1)


@pytest.mark.extended
@pytest.mark.parametrize(
    "text",
    [
        *SHRUNK.values(),
        *(pytest.param(text, marks=pytest.mark.soak) for text in SHRUNK_FOR_SOAK.values()),
    ],
    ids=[*SHRUNK, *SHRUNK_FOR_SOAK],
)
def test_a_fault_that_a_history_found_stays_fixed(text: str) -> None:
    outcome = play(History.parse(text))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)
