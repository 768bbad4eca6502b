"""A command that succeeds has taken effect, and the histories that check this find the faults of 0.3.0."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NamedTuple

import pytest

from tests.support import planted_faults
from tests.support.histories.generator import History, generate
from tests.support.histories.intent.commands import Commands
from tests.support.histories.intent.generator import INTENT_SEEDS
from tests.support.histories.runner import play

SHORT = History.parse(
    "500000 single:relay single:relay single:branch:outbound-only;"
    " put dc1 prices/eu/milk 1 +0; put dc1 prices/index 5 +0; write dc1 db *=allow +0; export dc1 ops +0;"
    " edit ops db *=allow branches:web=allow +0; edit ops prices prefix=prices/eu/ to=branches,dc2 +0;"
    " apply dc2 ops +3;"
    " delete dc1 branches:web db +0; apply dc1 ops +0; disconnect dc1 web db +3; deny dc1 web db +3;"
    " edit team extra prefix=prices/ to=* +0; apply dc1 team +0;"
    " leave dc3 cut +0; write dc1 prices prefix=prices/ to=branches,dc2 +0;"
    " put dc1 prices/eu/milk 2 +3; come_back dc3 +3;"
    " promote dc2 +3; put dc1 prices/eu/milk 3 +0; put dc2 prices/eu/milk 4 +0"
)
"""It meets each of the planted faults.

An edit can only freeze a copy that differs from the primary's keys when the edit arrives. So dc3 is away
until both the prefix and a key have changed. A site that is present may get the two changes one by one.
"""
WITH_PEOPLE = History.parse(
    "500000 single:relay single:relay single:branch:outbound-only;"
    " write dc1 db *=allow branches:web=allow +0; add_person dc2 ada +3; add_person dc1 bob +3;"
    " snapshot dc1 +0; dial dc2 ada +0; dial dc1 bob +0; leave dc3 cut +0; log_out ada +3;"
    " remove_person dc2 ada +3; dial dc3 ada +0; come_back dc3 +3; restore dc1 0 -access=restore +3;"
    " dial dc1 ada +0; promote dc2 +3; add_person dc2 ada +3; dial dc3 ada +0; remove_person dc3 bob +0"
)
WITH_OLD_STATE = History.parse(
    "500000 single:relay single:relay;"
    " put dc1 prices/index 5 +0; write dc1 prices prefix=prices/ to=* +0;"
    " write dc1 db *=allow web=allow +3; snapshot dc1 +0; delete_by_http dc2 * db +3;"
    " restore dc1 0 +0; restore dc1 0 -access=keep +3;"
    " promote dc2 +3; leave dc1 off +0; deny dc2 web db +0; delete_token dc2 team +0;"
    " put dc2 prices/index +3; promote dc1 -force +3; come_back dc2 +3; review dc2 +0"
)


class Fault(NamedTuple):
    plant: Callable[[], AbstractContextManager[object]]
    seed: int
    """One of the generated histories that find it."""
    symptom: str


FAULTS = [
    Fault(planted_faults.export_outlives_apply, 500016, "apply should fail, but succeeds"),
    Fault(planted_faults.disconnect_misses_branches, 500001, "has disconnected it"),
    Fault(planted_faults.former_primary_gets_no_copy, 500007, "put should fail, but succeeds"),
    Fault(planted_faults.edit_freezes_copies, 500005, "has {'prices/"),
]
each_fault = pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.plant.__name__)


def assert_passes(history: History) -> None:
    outcome = play(history)
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)
    assert outcome.counts["stayed open"]


@pytest.mark.nightly
def test_each_command_of_a_short_history_has_its_effect() -> None:
    assert_passes(SHORT)


@pytest.mark.ci
def test_the_removal_of_a_person_outlasts_an_absence_a_restore_and_a_promotion() -> None:
    assert_passes(WITH_PEOPLE)


@pytest.mark.ci
def test_neither_a_restore_nor_a_lost_primary_gives_back_access_unasked() -> None:
    assert_passes(WITH_OLD_STATE)


@pytest.mark.nightly
def test_a_restore_from_before_a_machine_joined_ends_none_of_its_connections() -> None:
    assert_passes(
        History.parse(
            "500025 client:relay single:relay; write dc1 db web=allow +0; snapshot dc1 +3; revoke dc1 +3;"
            " replace dc1 +3; put dc1 prices/index 1 +30; restore dc1 0 -access=restore +3"
        )
    )


@pytest.mark.nightly
@each_fault
def test_a_generated_history_fails_only_with_the_planted_fault(fault: Fault) -> None:
    history = generate(fault.seed)
    with fault.plant():
        assert fault.symptom in play(history).failure
    assert_passes(history)


@pytest.mark.nightly
@each_fault
def test_the_short_history_finds_the_planted_fault(fault: Fault) -> None:
    with fault.plant():
        assert fault.symptom in play(SHORT).failure


@pytest.mark.ci
def test_sixty_seeds_have_every_kind_of_step() -> None:
    steps = (step for seed in INTENT_SEEDS[:60] for step in generate(seed).steps)
    kinds = {command.split()[0] for step in steps for command in step.split("&")}
    assert kinds == {name for name in vars(Commands) if not name.startswith("_")}
