"""Random histories of whole federations (docs/testing.md#the-simulation). `make explore` plays more."""

import pytest

from tests.support.histories.budgets import OUTAGES_S
from tests.support.histories.generator import (
    DISK_SEEDS,
    DISK_WEIGHTS,
    LATER_WEIGHTS,
    RECOVERIES,
    RELAY_WEIGHTS,
    WEIGHTS,
    History,
    generate,
)
from tests.support.histories.runner import play

SEEDS = (1, 2, 3, 4, 7, 9, 13, 18, 22, 33, 117, 234, 248, 951, 1003, 1075, 5106, 1040)
"""All but the last have found a fault."""
SEEDS_IN_CI = (2,)
SHRUNK = {
    "an only server and its gateway swap their addresses": str(generate(100494)),
    "the primary's disk is from before an enrolment and a rotation": (
        "0 single single; invite a5 client +1; rotate +15; return_disk a1 2 file +5"
    ),
    "a server that a recovery has given up is healthy in the catalog": (
        "0 three; empty a1 disk +0; empty a2 disk +15; repair +5"
    ),
    "an old quorum returns under a retired root": (
        "0 three; recover a1 peers 0 +5; rotate +40; repair +25"
    ),
    "a dead server is healthy in the snapshot that an empty primary restores": (
        "0 three; empty a3 disk +15; recover a1 bootstrap 0 +0; repair +5"
    ),
    "one of two survivors in peers.json lacks the latest writes": (
        "0 three; power_off a2 +15; recover a2 peers 1 +5"
    ),
    "a clone is destroyed after it has led a second quorum": "0 three; clone a2 block a3 +25",
    "the only disk of a recovery is replaced by an earlier one": str(generate(100050)),
    "a datacenter's first server is enrolled while the primary's clock is ahead": (
        "0 single single; remove dc2 +1; jump a1 100 +0; invite b5 server +5"
    ),
    "a removed datacenter endorses a retired root": (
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
SHRUNK_NIGHTLY = {
    "the first relay loses its link to one spoke, and another spoke its link to that relay": (
        "100000000 single:relay single:relay single:spoke single:spoke;"
        " cut_link dc1 dc4 one-way lasting +15; cut_link dc3 dc1 one-way lasting +15"
    ),
    "the primary has neither a signer nor a gateway": str(generate(100262)),
    "the rotation that replaces a lost signer waits for dead machines": str(generate(100202)),
    "a forced revocation costs the quorum": str(generate(100197)),
    "a disk from before a rotation has rotated on its own": str(generate(100192)),
    "the primary has disks from before a removed datacenter joined": str(generate(100182)),
    "all disks of a datacenter are from before a rotation": str(generate(100006)),
    "a quorum has a retired root, and the other servers the current one": str(generate(100144)),
    "only a snapshot from the middle of a rotation has the current signer": str(generate(100141)),
    "a server's primary_gateways lead through a removed relay": (
        "100000021 single:spoke single:relay single; move_gateway dc3 +40; remove dc2 +0"
    ),
    "the gateways of a spoke and of its relay move at once": (
        "100000000 single single:relay single:spoke; move_gateway dc2 +0; move_gateway dc3 +1"
    ),
}
WRONG_PASTS = {
    "a lost server returns after a rebuild from a snapshot": (
        "0 three; elect a2 +5; recover a1 snapshot 0 +5; wait +15; power_on a3 +25; elect a3 +5"
    ),
    "an emptied server and an outdated one boot before the intact one": (
        "0 three; power_off a3 +5; power_off dc1 +0; empty a2 state +0; power_on a3 +25; power_on a1 +5"
    ),
    "a follower and its clone are on different sides of a partition": (
        "0 three; clone a2 block +40; isolate a2' a1 +15; wait +10"
    ),
    "a promoted datacenter restores an earlier snapshot": (
        "0 single single; promote dc2 +50; restore dc2 1 +15"
    ),
}
"""Each fails on the build 81b850b1."""


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(text, id=name, marks=pytest.mark.nightly if number else pytest.mark.ci)
        for number, (name, text) in enumerate(WRONG_PASTS.items())
    ],
)
def test_a_disk_with_the_wrong_past_costs_no_write_and_no_call(text: str) -> None:
    outcome = play(History.parse(text))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)
    assert (outcome.excuses, outcome.refused, outcome.impossible) == ([], 0, 0)


SHARED_KEYS = {
    "promote dc2 +5; restore dc1 0 +5; restore dc2 0 +15; promote dc1 +5": False,
    "power_off dc2 +5; wait +5; power_off dc1 +0; power_on b1 +5; force dc2 off +15": True,
    "restore dc1 1 +15; promote dc3 +5; restore dc3 1 +15": False,
}
"""The steps, and whether the operator then has to resume the sharing."""


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param(steps, marks=pytest.mark.nightly if number else pytest.mark.ci)
        for number, steps in enumerate(SHARED_KEYS)
    ],
)
def test_shared_keys_survive_restores_and_promotions(steps: str) -> None:
    outcome = play(History.parse(f"0 single single single +shared-keys; {steps}"))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)
    assert (outcome.refused, outcome.impossible) == (0, 0)
    assert outcome.counts["shared writes"] >= 3
    assert ("sharing resumed" in outcome.counts) == SHARED_KEYS[steps]


@pytest.mark.ci
@pytest.mark.parametrize(
    "seed",
    [
        seed if seed in SEEDS_IN_CI else pytest.param(seed, marks=pytest.mark.nightly)
        for seed in SEEDS
    ],
)
def test_the_federation_is_whole_again_after_a_random_history(seed: int) -> None:
    outcome = play(generate(seed).with_random_features())
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)


def test_these_histories_have_every_kind_of_step() -> None:
    kinds = {step.split()[0] for seed in SEEDS for step in generate(seed).steps}
    assert kinds == {*WEIGHTS, *LATER_WEIGHTS, "repair"}


def test_new_seeds_have_all_steps_with_disks_and_every_recovery() -> None:
    words = {word for n in range(50) for word in str(generate(DISK_SEEDS + n)).split()}
    assert {*DISK_WEIGHTS, *RECOVERIES, "&", "block", "file"} - words == {"together"}


def test_every_kind_of_step_has_a_budget() -> None:
    kinds = WEIGHTS | LATER_WEIGHTS | RELAY_WEIGHTS | DISK_WEIGHTS
    assert kinds.keys() - OUTAGES_S.keys() == {"together"}


def test_the_text_in_a_report_repeats_the_history() -> None:
    for history in (generate(1), generate(1).with_random_features()):
        assert History.parse(str(history)) == history


@pytest.mark.nightly
@pytest.mark.parametrize(
    "text",
    [
        *SHRUNK.values(),
        *(pytest.param(text, marks=pytest.mark.nightly) for text in SHRUNK_NIGHTLY.values()),
    ],
    ids=[*SHRUNK, *SHRUNK_NIGHTLY],
)
def test_a_fault_that_a_history_found_stays_fixed(text: str) -> None:
    outcome = play(History.parse(text))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)
