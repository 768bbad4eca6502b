"""Random histories of whole federations (docs/explanation/simulation.md). `make histories` plays more."""

from __future__ import annotations

import pytest

from tests.support.histories.generator import WEIGHTS, History, generate
from tests.support.histories.runner import play

SEEDS = (1, 2, 3, 4, 7, 9, 13, 18, 22, 33, 117, 951)
"""They take two minutes. Each of them has found a fault."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_the_federation_is_whole_again_after_a_random_history(seed: int) -> None:
    outcome = play(generate(seed))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)


def test_these_histories_have_every_kind_of_step() -> None:
    kinds = {step.split()[0] for seed in SEEDS for step in generate(seed).steps}
    assert kinds == {*WEIGHTS, "repair"}


def test_the_text_in_a_report_repeats_the_history() -> None:
    assert History.parse(str(generate(1))) == generate(1)
