"""When a disk may vote, and when it has to yield (docs/design/consensus.md)."""

import shutil
from copy import replace
from itertools import combinations, product
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import COPIED, EMPTY, INTACT, ListedServer, StandingReport
from proconsul.server.standing import disk, rules
from proconsul.util.errors import ConfigError

OURS = Lineage("ours")
RECOVERED = OURS.successor("h", 7, 1000)
COMMITTED = (2, 20)


def report(name: str, voters: str = "abc", **changes: Any) -> StandingReport:
    servers = tuple(ListedServer(voter, voter) for voter in voters)
    row = StandingReport(
        name, name, name, OURS, term=2, last_term=2, last_index=10, servers=servers
    )
    return replace(row, **changes)


def emptied(name: str) -> StandingReport:
    return report(name, "", disk=EMPTY, term=0, last_term=0, last_index=0)


@pytest.mark.parametrize("voters", ["ab", "abc", "abcd", "abcde"])
def test_a_proof_covers_the_commit_of_any_quorum_whatever_else_has_failed(voters: str) -> None:
    quorums = combinations(voters, len(voters) // 2 + 1)
    fates = product((INTACT, EMPTY, COPIED, "silent"), repeat=len(voters) - 1)
    for quorum, fate in product(quorums, fates):
        others = []
        for name, state in zip(voters[1:], fate, strict=True):
            if state == EMPTY:
                others.append(emptied(name))
            elif state != "silent":
                index = COMMITTED[1] if state == INTACT and name in quorum else 10
                others.append(report(name, voters, disk=state, last_index=index))
        result = rules.prove(emptied("a"), others)
        assert isinstance(result, rules.Proof) == (2 * fate.count(INTACT) >= len(voters))
        if isinstance(result, rules.Proof):
            assert result.position >= COMMITTED


def test_a_proof_needs_the_leader_since_it_may_still_count_an_old_acknowledgement() -> None:
    followers = [report(name, "abcde", leader="e") for name in "bcd"]
    assert rules.prove(emptied("a"), followers).awaited == (ListedServer("e", "e"),)


@pytest.mark.parametrize(("latest", "committed"), [("ab", "abc"), ("abc", "ab")])
@pytest.mark.parametrize("own", [emptied("a"), report("a", disk=COPIED)])
def test_a_proof_needs_witnesses_of_both_configurations_during_a_change(
    latest: str, committed: str, own: StandingReport
) -> None:
    before = report("b", committed).servers
    changing = report("b", latest, last_index=11, servers_index=11, committed_servers=before)
    assert rules.prove(own, [changing]) == rules.Unproven((ListedServer("c", "c"),), changing)
    assert rules.prove(own, [changing, report("c", committed)]) == rules.Proof(2, (2, 11))


@pytest.mark.parametrize("terms", [(9, 3, 3), (3, 9, 3), (3, 3, 9)])
def test_a_proof_has_the_highest_term_even_if_no_log_shows_it(terms: tuple[int, ...]) -> None:
    own = report("a", disk=COPIED, term=terms[0])
    others = [report("b", term=terms[1], last_index=20), report("c", term=terms[2])]
    assert rules.prove(own, others) == rules.Proof(9, COMMITTED)


def test_copies_vote_once_all_voters_have_shown_a_log() -> None:
    a, b, c = (report(name, disk=COPIED) for name in "abc")
    assert rules.prove(a, [b, replace(c, last_index=20)]) == rules.Proof(2, COMMITTED)
    assert isinstance(rules.prove(a, [b]), rules.Unproven)
    assert isinstance(rules.prove(a, [b, emptied("c")]), rules.Unproven)


def test_a_cluster_counts_as_new_only_if_all_voters_say_so() -> None:
    founder = report("b", term=1, last_term=1, last_index=1)
    assert rules.prove(emptied("a"), [founder, emptied("c")]) == rules.Proof(0, (0, 0))
    assert isinstance(rules.prove(emptied("a"), [founder]), rules.Unproven)


def test_a_server_does_not_vote_twice_in_the_first_election() -> None:
    candidate = report("b", term=2, last_term=1, last_index=1)
    assert rules.prove(emptied("a"), [candidate, emptied("c")]) == rules.Proof(2, (0, 0))


@pytest.mark.parametrize(
    ("lineage", "last_term", "yields"),
    [
        (RECOVERED, 100_001, True),
        (replace(RECOVERED, cluster=""), 100_001, True),
        (RECOVERED, 7, False),
        (replace(RECOVERED, cluster="theirs"), 100_001, False),
        (OURS, 100_001, False),
    ],
)
def test_only_a_later_generation_of_this_cluster_with_a_leader_sets_data_aside(
    lineage: Lineage, last_term: int, yields: bool
) -> None:
    own = report("a")
    other = report("b", "b", lineage=lineage, last_term=last_term)
    assert bool(rules.successor(own, [other], has_managed_ca=False)) == yields
    assert not rules.successor(other, [own], has_managed_ca=False)


def test_a_cluster_without_an_id_does_not_yield_to_a_recovered_stranger() -> None:
    stranger = report("x", "x", lineage=RECOVERED, last_term=100_001)
    assert not rules.successor(report("a", lineage=Lineage()), [stranger], has_managed_ca=False)


def test_an_upgraded_server_adopts_only_a_generation_that_it_has_followed() -> None:
    others = [report("b", lineage=RECOVERED)]
    own = report("a", lineage=Lineage())
    assert rules.learned_lineage(own, others) == Lineage()
    assert rules.learned_lineage(replace(own, last_term=100_001), others) == RECOVERED


def test_a_wiped_server_that_has_founded_a_cluster_stops_and_the_others_do_not() -> None:
    founder = report("a", "a", lineage=Lineage("new"), leader="a")
    member = report("b", leader="b")
    assert rules.usurper(founder, [member])
    assert not rules.usurper(member, [founder])


def test_a_cluster_is_named_only_when_all_servers_can_keep_the_name() -> None:
    a, b, c = (report(name, lineage=Lineage(), leader="a") for name in "abc")
    assert rules.may_name_cluster(a, [b, c])
    assert not rules.may_name_cluster(b, [a, c])
    for third in ([], [replace(c, lineage=None)], [replace(c, term=3)], [report("c")]):
        assert not rules.may_name_cluster(a, [b, *third])


def test_a_copied_log_is_told_from_a_moved_one(tmp_path: Path) -> None:
    (directory := tmp_path / "raft").mkdir()
    (directory / "data.mdb").touch()
    inode = disk.log_inode(directory)
    moved = disk.set_aside(directory)
    assert disk.log_inode(moved) == inode != disk.log_inode(shutil.copytree(moved, directory))
    assert disk.set_aside(directory) != moved


@pytest.mark.parametrize("how", ["into the existing files", "moved back"])
def test_an_earlier_directory_is_noticed_although_its_log_has_the_inode(
    tmp_path: Path, how: str
) -> None:
    directory = tmp_path / "raft"
    earlier = tmp_path / "earlier"

    def run() -> None:
        directory.mkdir(exist_ok=True)
        (directory / "data.mdb").touch()
        disk.write(directory, disk.DiskRecord(inode=disk.log_inode(directory)))
        assert disk.read(directory).inode == disk.log_inode(directory)

    run()
    if how == "moved back":
        directory.rename(earlier)
        run()
        disk.set_aside(directory)
        earlier.rename(directory)
    else:
        shutil.copytree(directory, earlier)
        run()
        shutil.copytree(earlier, directory, dirs_exist_ok=True)
    assert disk.read(directory).inode != disk.log_inode(directory)


def test_the_same_recovery_from_the_same_backups_is_another_generation() -> None:
    first = report("c", lineage=RECOVERED, last_term=100_001)
    a, b = (
        report(name, lineage=OURS.successor("h", 7, ms)) for name, ms in (("a", 5000), ("b", 6000))
    )
    assert rules.learned_lineage(a, [b]) == rules.learned_lineage(b, [a]) == b.lineage
    assert rules.successor(first, [replace(b, last_term=100_001)], has_managed_ca=False)


def test_an_empty_server_ignores_a_recovery_that_never_had_a_leader() -> None:
    others = [report("b", lineage=RECOVERED), report("c", leader="c")]
    assert rules.lineage_to_join(emptied("a"), others) == OURS


def test_a_damaged_record_stops_the_start_with_a_remedy(tmp_path: Path) -> None:
    (tmp_path / disk.FILE).write_text("{")
    with pytest.raises(ConfigError, match=r"is damaged .* move"):
        disk.set_aside_if_marked(tmp_path)


def test_a_record_of_a_newer_format_is_not_called_damaged(tmp_path: Path) -> None:
    (tmp_path / disk.FILE).write_text('{"FormatVersion": 2}')
    with pytest.raises(
        ConfigError, match=r"^Cannot read .* a newer release .* that release again$"
    ):
        disk.set_aside_if_marked(tmp_path)


def test_a_peers_file_is_refused_only_if_a_listed_server_has_a_quorum_without_it() -> None:
    own = report("a")
    running = report("b")
    assert rules.partner_with_quorum(own, [running], {"b"}) == running
    assert not rules.partner_with_quorum(own, [running], {"c"})
    assert not rules.partner_with_quorum(own, [report("b", "abcd")], {"b"})
    assert not rules.partner_with_quorum(own, [report("b", disk=COPIED)], {"b"})
    assert not rules.partner_with_quorum(own, [report("b", lineage=None)], {"b"})
    assert not rules.partner_with_quorum(own, [running, report("c", lineage=RECOVERED)], {"b", "c"})


def test_a_recovery_is_given_up_only_if_it_cannot_succeed_and_nothing_is_lost() -> None:
    own = report("a", lineage=RECOVERED)
    old = [report(name, leader="b") for name in "bc"]
    elected = report("d", lineage=RECOVERED, last_term=RECOVERED.first_term + 1)
    assert rules.leader_despite_recovery(own, old) == old[0]
    assert not rules.leader_despite_recovery(own, old[:1])
    assert not rules.leader_despite_recovery(own, [report("b"), report("c")])
    assert not rules.leader_despite_recovery(own, [*old, elected])
    assert not rules.leader_despite_recovery(replace(own, last_index=11), old)
    assert not rules.leader_despite_recovery(report("a", "a", lineage=RECOVERED), old)


@pytest.mark.parametrize(("reason", "has_peers_file"), list(product(("", "a copy"), (False, True))))
def test_a_directory_is_set_aside_only_if_it_is_marked_and_no_recovery_needs_it(
    tmp_path: Path, reason: str, has_peers_file: bool
) -> None:
    (directory := tmp_path / "raft").mkdir()
    (directory / "data.mdb").touch()
    if has_peers_file:
        (directory / "peers.json").touch()
    disk.write(directory, disk.DiskRecord(set_aside=reason))
    disk.set_aside_if_marked(directory)
    assert (directory / "data.mdb").exists() == (has_peers_file or not reason)
