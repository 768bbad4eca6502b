"""Each state of a unit at a site is its view of a state that a primary had, and the checks can fail."""

from typing import Any

import pytest

from tests.support import planted_faults
from tests.support.histories.generator import (
    REPLICATION_SEEDS,
    REPLICATION_WEIGHTS,
    History,
    generate,
)
from tests.support.histories.runner import play

SHORT = History.parse("600000 single:relay single:branch; wait +2")
SYMPTOMS = {
    planted_faults.commands_commit_one_by_one: "that no primary has had",
    planted_faults.live_token_is_deleted_early: "that no primary has had",
    planted_faults.primary_repeats_an_old_state: "of an earlier state than it has had",
    planted_faults.compared_counts_as_arrived: "that count as arrived",
    planted_faults.equal_rows_are_written_again: "two changes have cost these commands",
}


@pytest.mark.nightly
@pytest.mark.parametrize(
    "history",
    [
        pytest.param(SHORT, id="short"),
        *(
            pytest.param(generate(seed), id=str(seed), marks=pytest.mark.explore if number else ())
            for number, seed in enumerate(REPLICATION_SEEDS[:5])
        ),
    ],
)
def test_sites_have_only_states_that_a_primary_had(history: History) -> None:
    outcome = play(history)
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)
    assert all(outcome.counts[name] for name in ("site states", "arrivals", "pending"))


@pytest.mark.nightly
def test_a_site_that_restarts_without_one_of_its_servers_has_only_whole_states() -> None:
    history = "600000 single three; power_off dc2 +5; wait +5; power_on b1 +0; power_on b2 +15"
    outcome = play(History.parse(history))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)


@pytest.mark.nightly
@pytest.mark.parametrize("plant", SYMPTOMS, ids=lambda plant: plant.__name__)
def test_a_planted_fault_is_found(plant: Any) -> None:
    with plant():
        assert SYMPTOMS[plant] in play(SHORT).failure


@pytest.mark.nightly
def test_a_full_member_that_compares_lists_without_a_reason_is_found() -> None:
    with planted_faults.lists_are_compared_without_a_reason():
        outcome = play(History.parse("600000 single single; wait +2"))
    assert "that no primary has had" in outcome.failure


def test_these_histories_have_every_kind_of_step() -> None:
    kinds = {step.split()[0] for seed in REPLICATION_SEEDS[:30] for step in generate(seed).steps}
    assert kinds == {*REPLICATION_WEIGHTS, "repair"}
