"""All that follows the changes of the record agrees with a computation from all rows."""

import random
from collections.abc import Iterator
from contextlib import suppress
from copy import replace
from pathlib import Path
from unittest import mock

import pytest

from proconsul.cluster import membership_file
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.federation import branch_views as views
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership, Row
from proconsul.domain.federation.membership_changes import may_revoke
from proconsul.domain.federation.membership_rows import (
    UNLISTED_KEYS,
    Datacenter,
    Generation,
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.row_maps import UPDATES_KEPT, differing_keys, lookup, updated
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.operator.lineage import Lineage
from proconsul.federation.membership.summary import Summaries, Summary
from tests.support.line_counts import Lines
from tests.support.listed_machines import leader_with

BRANCHES = "shop1", "shop2"
START = Membership.of(Roles(confined=dict.fromkeys(BRANCHES, 0)), UNLISTED_KEYS)
seeds = pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(2, 12))]
)


def random_row(rng: random.Random) -> Row:
    """IDs collide often, as a hostile branch would choose them."""
    name = rng.choice(("dc1", *BRANCHES))
    node = rng.choice("mnop")
    key, enrolment = rng.choices("abcdef", k=2)
    number = rng.randrange(4)
    scope = rng.choice(("", "", "shop1@0:", "shop2@0:"))
    subject = rng.choice((key, key, f"{key}/{enrolment}", f"spared/{enrolment}"))
    roles = (rng.choice(("server", "client", "client")),)
    rows: list[Row] = [
        ListedMachine(name, node, key, enrolment, roles, 0, rng.choice(("", key)), number),
        ListedToken(key, rng.choice(("", enrolment)), name, 0, node, "agent", key),
        Revocation(rng.choice(list(Revoked)), scope + subject, number, "private"),
        Grant(scope + enrolment, "web", number),
        Datacenter(name, 0, number),
        Generation(name, node, key, Lineage("cluster", number)),
        Roles(removals={name: number}),
    ]
    return rng.choices(rows, (8, 3, 5, 2, 1, 3, 0.1))[0]


def versions(seed: int, count: int = 60) -> Iterator[Membership]:
    rng = random.Random(seed)
    record = START
    for _ in range(count):
        record = record.merged(Membership.of(*(random_row(rng) for _ in range(rng.randint(1, 2)))))
        yield record


def scanned_view(record: Membership, branch: str) -> Membership:
    """The definition of a view, without indexes. Older builds must arrive at the same rows."""
    scope = record.scope(branch)
    revocations = [
        replace(views.without_reason(row), subject=row.subject.removeprefix(scope))
        for row in record.revocations.values()
    ]
    with_new_roles = set(map(views.changed_enrolment, revocations)) - {""}
    machines = {
        key: row
        for key, row in record.machines.items()
        if row.datacenter == branch or row.is_server or row.enrolment_id in with_new_roles
    }
    subjects = views.subjects_of(machines.values(), ()) | {views.subject_of(UNLISTED_KEYS)}
    own = {row.enrolment_id for row in machines.values() if row.datacenter == branch}
    grants = (
        replace(row, enrolment_id=row.enrolment_id.removeprefix(scope))
        for row in record.grants.values()
    )
    return Membership.of(
        record.roles,
        *record.datacenters.values(),
        *machines.values(),
        *(row for row in record.generations.values() if row.id in machines),
        *(row for row in revocations if views.subject_of(row) in subjects),
        *(row for row in grants if row.enrolment_id in own),
    )


@seeds
def test_maps_find_the_same_rows_and_differences_as_a_scan(seed: int) -> None:
    rng = random.Random(seed)
    maps = [updated({}, {"0": 0})]
    for _ in range(4 * UPDATES_KEPT):
        added, removed = map(str, rng.choices(range(30), k=2))
        new = updated(rng.choice(maps[-2:]), {added: rng.randint(-2, 2)}, [removed])
        old = rng.choice(maps)
        assert set(differing_keys(old, new)) == {key for key, _ in old.items() ^ new.items()}
        for rows in (old, new):
            assert sorted(lookup(rows, abs, 1)) == sorted(
                row for row in rows.values() if abs(row) == 1
            )
        maps.append(new)


@seeds
def test_updated_trees_and_views_equal_those_from_all_rows(seed: int) -> None:
    summaries = Summaries()
    for record in versions(seed):
        for branch in ("", *BRANCHES):
            expected = Summary(scanned_view(record, branch) if branch else record)
            found = summaries.of(record, branch)
            assert (found.rows, found.root) == (expected.rows, expected.root)


@seeds
def test_no_token_or_machine_ends_without_waking_the_watchers(seed: int) -> None:
    def ended(record: Membership) -> set[str]:
        ledger = TokenLedger(record, "dc1")
        tokens = {key for key, row in record.tokens.items() if not ledger.is_valid(row)}
        return tokens | {key for key, row in record.machines.items() if not record.is_active(row)}

    before = START
    for after in versions(seed):
        assert may_revoke(before, after, "dc1") or ended(after) <= ended(before)
        before = after


@seeds
async def test_raft_has_the_record_after_failed_commits_and_other_writers(seed: int) -> None:
    rng = random.Random(seed)
    leader = await leader_with(START.roles)
    membership = leader.membership
    for _ in range(40):
        membership.learn(Membership.of(random_row(rng)))
        if rng.random() < 0.2:
            with (
                mock.patch.object(leader, "set_metadata", side_effect=NoLeaderError),
                suppress(NoLeaderError),
            ):
                await membership.commit(random_row(rng))
        if rng.random() < 0.2:
            await leader.set_metadata(rng.choice(list(membership.current.encode())), "")
        if rng.random() < 0.1:
            leader.store.release_watchers()
        record = await membership.commit(random_row(rng))
        assert leader.store.metadata.with_prefix(KEY_PREFIXES) == record.encode()


@seeds
def test_the_file_and_its_journal_have_the_record_also_after_a_torn_write(
    seed: int, tmp_path: Path
) -> None:
    writer = membership_file.Writer(tmp_path)
    journal = tmp_path / membership_file.JOURNAL
    sizes = []
    for step, record in enumerate(versions(seed, 30)):
        writer.save(record)
        sizes.append(journal.stat().st_size if journal.exists() else 0)
        assert sizes[-1] <= (tmp_path / membership_file.NAME).stat().st_size
        if step % 10 == 5:
            with journal.open("a") as file:
                file.write('{"proconsul/mach')
            writer = membership_file.Writer(tmp_path)
        assert membership_file.read(tmp_path) == record
    assert any(sizes)


async def test_an_enrolment_runs_as_many_lines_with_a_large_record() -> None:
    def client(number: int) -> ListedMachine:
        return ListedMachine("dc1", f"n{number}", f"k{number}", f"e{number}", ("client",))

    async def count_lines(listed: int) -> int:
        leader = await leader_with(START.roles, UNLISTED_KEYS, *map(client, range(listed)))
        summaries = Summaries()

        async def enrol(number: int) -> None:
            before = leader.membership.current
            record = await leader.membership.commit(client(number))
            assert not may_revoke(before, record, "dc1")
            for branch in ("", *BRANCHES):
                summaries.of(record, branch)

        await enrol(-1)
        await enrol(-2)
        lines = Lines()
        await lines.busiest_iteration(enrol(-3))
        return lines.count

    assert await count_lines(300) < await count_lines(3) + 100


@pytest.mark.parametrize("damage", [b'"kind"', b"{"])
def test_a_damaged_line_of_the_journal_loses_no_other_row(damage: bytes, tmp_path: Path) -> None:
    first = Revocation(Revoked.KEY, "first", reason="long" * 200)
    lost = Revocation(Revoked.KEY, "lost")
    last = Revocation(Revoked.KEY, "last")
    writer = membership_file.Writer(tmp_path)
    for rows in [first], [first, lost], [first, lost, last]:
        writer.save(Membership.of(*rows))
    journal = tmp_path / membership_file.JOURNAL
    journal.write_bytes(journal.read_bytes().replace(damage, b'"?"', 1))
    assert membership_file.read(tmp_path) == Membership.of(first, last)
