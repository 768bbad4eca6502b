"""Which of two logs has to yield, and which logs a server waits for (docs/design/consensus.md)."""

from contextlib import nullcontext
from copy import replace
from itertools import product
from typing import Any

import pytest

from proconsul.domain.errors import DomainError
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.quorum_recovery import check_recovery, silent_voters
from proconsul.domain.operator.standing import COPIED, ListedServer, StandingReport
from proconsul.server.standing import rules
from tests.unit.server.standing.test_standing_rules import OURS, RECOVERED, emptied, report

THEIRS = Lineage("theirs")
ELECTED = RECOVERED.first_term + 1
LATER_SERVERS = {"committed_servers_index": 6, "last_index": 11}
WITH_NONVOTER = (ListedServer("a", "a"), ListedServer("b", "b", is_voter=False))


@pytest.mark.parametrize(
    ("other", "is_ahead"),
    [
        (report("b"), False),
        (report("b", leader="c", commit_index=11), True),
        (report("b", leader="c", commit_index=10), False),
        (report("b", commit_index=11), False),
        (report("b", leader="c", commit_index=11, lineage=THEIRS), False),
        (report("b", is_recovering=True), True),
        (report("b", lineage=RECOVERED), True),
        (report("b", **LATER_SERVERS), True),
        (report("b", "abcd", committed_servers_index=6, last_index=6), True),
        (report("b", "bc", **LATER_SERVERS), False),
        (report("b", committed_servers_index=6), False),
        (report("b", committed_servers_index=5, last_index=11), False),
        (report("b", lineage=THEIRS, **LATER_SERVERS), False),
    ],
)
def test_a_leader_adds_no_server_whose_committed_entries_it_could_overwrite(
    other: StandingReport, is_ahead: bool
) -> None:
    assert rules.is_ahead(other, report("a", leader="a", servers_index=5)) == is_ahead


def test_configurations_are_compared_only_within_a_lineage_that_has_a_name() -> None:
    for cluster, history, index in product(("", "ours"), ("", "h"), (0, 5)):
        lineage = Lineage(cluster, history=history)
        own = report("a", lineage=lineage, servers_index=index)
        other = report("b", lineage=lineage, **LATER_SERVERS)
        assert rules.knows_later_servers(other, own) == bool((cluster or history) and index)


@pytest.mark.parametrize(
    ("changes", "counts"),
    [
        ({}, True),
        ({"disk": COPIED}, False),
        ({"lineage": None}, False),
        ({"lineage": THEIRS}, False),
        ({"servers": WITH_NONVOTER}, False),
    ],
)
def test_a_server_defers_only_to_the_log_of_an_intact_voter_of_its_lineage(
    changes: dict[str, Any], counts: bool
) -> None:
    other = report("b", last_index=20, **changes)
    assert rules.best_candidate(report("a"), [other]) == ((2, 20) if counts else (0, 0))


@pytest.mark.parametrize(("proved_index", "awaited"), [(9, ""), (10, ""), (11, "c")])
def test_the_silent_voters_are_awaited_until_a_log_reaches_the_proof(
    proved_index: int, awaited: str
) -> None:
    unproven = rules.awaited_log(emptied("a"), [report("b")], rules.Proof(2, (2, proved_index)))
    assert (unproven and unproven.awaited) == (report("b", awaited).servers or None)


def test_a_later_generation_counts_only_if_something_shows_that_the_cluster_is_the_same() -> None:
    for ours, theirs, name, managed in product(("", "ours"), ("", "ours"), "bx", (False, True)):
        own = report("a", lineage=Lineage(ours))
        other = report(name, name, lineage=replace(RECOVERED, cluster=theirs), last_term=ELECTED)
        is_same = managed or name == "b" or ours == theirs == "ours"
        assert bool(rules.successor(own, [other], has_managed_ca=managed)) == is_same


def test_a_server_yields_to_another_cluster_that_works_and_has_it_or_most_of_its_voters() -> None:
    for names, lists_us, leader in product(("b", "bc", "bcd"), (False, True), ("", "b")):
        voters = names + "a" * lists_us
        others = [report(name, voters, lineage=THEIRS, leader=leader) for name in names]
        expected = bool(leader) and (lists_us or names == "bcd")
        assert bool(rules.usurper(report("a", "abcd"), others)) == expected


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ([report("b", "bc")], Lineage()),
        ([report("b", last_index=0)], Lineage()),
        ([report("b", lineage=None, leader="b"), report("c")], OURS),
        ([report("b"), report("x", "x", lineage=RECOVERED, last_term=ELECTED)], RECOVERED),
        ([report("b"), report("x", "x", lineage=RECOVERED, last_term=ELECTED - 1)], OURS),
        ([report("b"), report("x", "x", lineage=THEIRS)], OURS),
    ],
)
def test_an_empty_server_joins_the_latest_generation_of_the_cluster_that_lists_it(
    others: list[StandingReport], expected: Lineage
) -> None:
    assert rules.lineage_to_join(emptied("a"), others) == expected


@pytest.mark.parametrize(
    ("ours", "theirs", "expected"),
    [
        (Lineage(), OURS, OURS),
        (OURS, Lineage(), OURS),
        (OURS, RECOVERED, OURS),
        (RECOVERED, replace(RECOVERED, generation=2000), RECOVERED),
    ],
)
def test_a_server_that_has_had_a_leader_learns_the_id_and_keeps_its_generation(
    ours: Lineage, theirs: Lineage, expected: Lineage
) -> None:
    own = report("a", lineage=ours, last_term=ELECTED)
    other = report("b", lineage=theirs, last_term=ELECTED)
    assert rules.learned_lineage(own, [other]) == expected


def test_a_peers_file_stays_in_force_beside_servers_that_cannot_vote_with_ours() -> None:
    for other in (report("b", is_quarantined=True), report("b", lineage=THEIRS)):
        assert not rules.partner_with_quorum(report("a"), [other], {"b"})


RECOVERIES: list[tuple[dict[str, Any], list[StandingReport], str, bool]] = [
    ({}, [], "", False),
    ({"last_index": 0}, [], "no state", True),
    ({}, [report("b", is_recovering=True)], "running on b", True),
    ({}, [report("b", is_recovering=True, leader="b", lineage=THEIRS)], "", False),
    ({}, [report("b", leader="c")], "leader at c", False),
    ({}, [report("b", leader="c", lineage=None)], "leader at c", False),
    ({"is_quarantined": True}, [], "differs", False),
    ({}, [report("b", last_index=11)], "b has later writes", False),
    ({}, [report("b", last_index=1, lineage=RECOVERED)], "b has later writes", False),
    ({}, [report("b", last_index=11, is_quarantined=True)], "", False),
    ({"lineage": RECOVERED}, [report("b", last_index=11)], "", False),
    ({}, [report("b")], "majority", False),
    ({"lineage": None}, [report("b", lineage=None)], "majority", False),
    ({}, [report("b", disk=COPIED)], "", False),
    ({"servers": report("a", "abcd").servers}, [report("b")], "", False),
]
"""How this server differs, the other reports, the refusal, and whether it holds even with `-force`."""


@pytest.mark.parametrize(("changes", "others", "refusal", "is_final"), RECOVERIES)
def test_a_recovery_is_refused_if_it_is_needless_or_loses_more_than_it_must(
    changes: dict[str, Any], others: list[StandingReport], refusal: str, is_final: bool
) -> None:
    own = report("a", is_recovering=True, **changes)
    for is_forced in (False, True):
        is_refused = refusal and (is_final or not is_forced)
        with pytest.raises(DomainError, match=refusal) if is_refused else nullcontext():
            check_recovery(own, others, is_forced=is_forced)


def test_only_voters_without_a_report_are_silent() -> None:
    own = report("a", servers=(*WITH_NONVOTER, ListedServer("c", "c"), ListedServer("d", "d")))
    assert silent_voters(own, [report("c")]) == [ListedServer("d", "d")]


def test_neither_another_history_nor_a_twin_is_a_witness() -> None:
    witness = report("b")
    assert isinstance(rules.prove(emptied("a"), [witness, report("c")]), rules.Proof)
    for other in (report("c", lineage=THEIRS), report("a")):
        assert isinstance(rules.prove(emptied("a"), [witness, other]), rules.Unproven)


@pytest.mark.parametrize(
    ("lineage", "leader", "is_proof"), [(None, "b", True), (None, "", False), (OURS, "b", False)]
)
def test_only_a_leader_of_consul_is_believed_without_further_witnesses(
    lineage: Lineage | None, leader: str, is_proof: bool
) -> None:
    result = rules.prove(emptied("a"), [report("b", lineage=lineage, leader=leader)])
    assert isinstance(result, rules.Proof) == is_proof


def test_a_proof_covers_the_log_of_a_leader_that_is_removing_itself() -> None:
    others = [report(name, leader="d") for name in "bc"] + [report("d", leader="d", last_index=20)]
    assert rules.prove(emptied("a"), others) == rules.Proof(2, (2, 20))


def test_a_lineage_is_learned_only_from_servers_that_list_this_one() -> None:
    assert rules.learned_lineage(report("a", lineage=Lineage()), [report("b", "bc")]) == Lineage()


def test_a_removed_voter_is_awaited_only_until_a_quorum_has_its_removal() -> None:
    change = {"servers_index": 10, "committed_servers": report("a", "abcd").servers}
    own, b, c = (report(name, disk=COPIED, **change) for name in "abc")
    assert isinstance(rules.prove(own, [b, c]), rules.Proof)
    behind = [report(name, "abcd", disk=COPIED, last_index=9) for name in "bc"]
    assert rules.prove(own, behind) == rules.Unproven((ListedServer("d", "d"),), own)
