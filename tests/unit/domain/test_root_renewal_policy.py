"""The rule that decides when a root is replaced (docs/design/certificates.md)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.root_renewal import (
    DAY_S,
    HOUR_S,
    ClockJump,
    DateEvidence,
    LeaderClock,
    RootLife,
    evidence_of,
    is_due,
)

YEAR_S = 365 * DAY_S
ROOT = RootLife("root", ends_s=70 * YEAR_S, lifetime_s=10 * YEAR_S)
UNCONFIRMED = [each for each in DateEvidence if each is not DateEvidence.MEMBER_AGREES]


def _clock(years_left: float, *jumps: ClockJump, led_s: float = 4 * HOUR_S) -> LeaderClock:
    return LeaderClock(ROOT.ends_s - years_left * YEAR_S, led_s, jumps)


@pytest.mark.parametrize(
    ("evidence", "too_early", "in_time"),
    [
        (DateEvidence.MEMBER_AGREES, 5.01, 4.9),
        (DateEvidence.BRANCH_AGREES, 5.01, 4.9),
        (DateEvidence.NO_OTHER_SITE, 5.01, 4.9),
        (DateEvidence.NONE_AGREES, 4.51, 4.49),
        (DateEvidence.MEMBERS_DISAGREE, 0.09, 0.08),
        (DateEvidence.HAS_CONSUL, 0.09, 0.08),
    ],
)
def test_less_evidence_means_a_later_rotation(
    evidence: DateEvidence, too_early: float, in_time: float
) -> None:
    assert not is_due(ROOT, _clock(too_early), evidence)
    assert is_due(ROOT, _clock(in_time), evidence)


@pytest.mark.parametrize("evidence", DateEvidence)
def test_a_leader_waits_for_three_hours(evidence: DateEvidence) -> None:
    assert not is_due(ROOT, _clock(0.01, led_s=2.9 * HOUR_S), evidence)
    assert is_due(ROOT, _clock(0.01, led_s=3 * HOUR_S), evidence)


@pytest.mark.parametrize("evidence", DateEvidence)
def test_only_a_full_member_confirms_that_a_root_has_long_expired(evidence: DateEvidence) -> None:
    clock = _clock(-0.01, led_s=YEAR_S)
    assert is_due(ROOT, clock, evidence) == (evidence is DateEvidence.MEMBER_AGREES)


@pytest.mark.parametrize("evidence", UNCONFIRMED)
def test_a_jump_counts_only_after_a_month_unless_a_full_member_agrees(
    evidence: DateEvidence,
) -> None:
    def after(age_s: float) -> LeaderClock:
        return _clock(0.05, ClockJump(age_s, ahead_s=8 * YEAR_S), led_s=YEAR_S)

    assert not is_due(ROOT, after(2 * HOUR_S), DateEvidence.MEMBER_AGREES)
    assert is_due(ROOT, after(4 * HOUR_S), DateEvidence.MEMBER_AGREES)
    assert not is_due(ROOT, after(29 * DAY_S), evidence)
    assert is_due(ROOT, after(31 * DAY_S), evidence)


def test_a_laptop_that_sleeps_every_night_rotates_in_time() -> None:
    nights = (ClockJump(day * 8 * HOUR_S, (day + 1) * 16 * HOUR_S) for day in range(64))
    assert is_due(ROOT, _clock(4.3, *nights, led_s=YEAR_S), DateEvidence.NONE_AGREES)


@pytest.mark.parametrize(
    ("members_s", "branches_s", "evidence"),
    [
        ([DAY_S, -5], [DAY_S], DateEvidence.MEMBER_AGREES),
        ([DAY_S], [0, 0], DateEvidence.MEMBERS_DISAGREE),
        ([], [DAY_S, float("nan"), 5], DateEvidence.BRANCH_AGREES),
        ([], [-DAY_S, float("nan"), float("inf")], DateEvidence.NONE_AGREES),
        ([], [], DateEvidence.NONE_AGREES),
    ],
)
def test_a_branch_neither_overrules_a_full_member_nor_vetoes(
    members_s: list[float], branches_s: list[float], evidence: DateEvidence
) -> None:
    assert evidence_of(members_s, branches_s) is evidence


@given(
    now_s=st.floats(55 * YEAR_S, 500 * YEAR_S),
    back_s=st.floats(0, 500 * YEAR_S),
    lifetime_s=st.floats(3 * HOUR_S, 292 * YEAR_S),
    evidence=st.sampled_from(DateEvidence),
)
def test_a_new_root_is_not_due_by_the_clock_that_made_it_or_an_earlier_one(
    now_s: float, back_s: float, lifetime_s: float, evidence: DateEvidence
) -> None:
    successor = RootLife("successor", now_s + lifetime_s, lifetime_s)
    assert not is_due(successor, LeaderClock(now_s - back_s, YEAR_S), evidence)


def test_roots_of_one_age_are_spread_over_a_month() -> None:
    days = {ROOT._replace(id=f"{number:040x}").stagger_s // DAY_S for number in range(300)}
    assert days == set(range(31))


@pytest.mark.parametrize(("lifetime", "quiet", "warned"), [(10, 1.01, 0.99), (1, 0.41, 0.39)])
def test_the_warning_comes_a_year_ahead_and_after_the_renewal(
    lifetime: float, quiet: float, warned: float
) -> None:
    root = ROOT._replace(lifetime_s=lifetime * YEAR_S)
    assert not root.needs_warning(root.ends_s - quiet * YEAR_S)
    assert root.needs_warning(root.ends_s - warned * YEAR_S)
