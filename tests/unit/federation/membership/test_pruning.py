"""When machines are pruned or retired, and what a forged tombstone can do."""

import asyncio
from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.cluster.client_view import client_view
from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import CONSUL_1_16, Release
from proconsul.compat.servers import ServerRelease, ServerSet
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.enrolment.agent_ca import KnownSigner, Root, Trust
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation import branch_rows, pruning
from proconsul.domain.federation.branch_views import view_for
from proconsul.domain.federation.exclusions import (
    marker_of,
    pruned_services,
    revoked_machines,
    service_revocations,
    services_by_enrolment,
    sparing,
)
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership, Row
from proconsul.domain.federation.membership_rows import (
    UNLISTED_KEYS,
    Generation,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.pruning import (
    exposed_signers,
    prunable,
    server_revocations,
    tombstones_for,
)
from proconsul.domain.federation.pruning_round import PRUNING_ROUND, ROUND_S_MIN, PruningRound
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.federation.tombstones import TombstoneBatch, TombstoneGroup, fingerprint
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.domain.mesh.ca.anchors import MeshAnchors
from proconsul.domain.mesh.ca.types import IndexedCARoots
from proconsul.domain.operator.lineage import Lineage
from proconsul.federation.membership.pruning import (
    advance,
)
from proconsul.federation.membership.retirement import POLL_S, Absences, retire_forever
from proconsul.gossip.core.serf import MemberStatus
from proconsul.mesh.ca.anchors import AnchorSources, anchors_of
from tests.support import trust_values
from tests.support.listed_machines import leader_with

CLIENT = ListedMachine("dc1", "c1", "k1", "e1", ("client",))
SERVER = ListedMachine("dc1", "s2", "k2", "e2", ("server",))
TILL = ListedMachine("shop", "till", "k3", "e3", ("client",))
BASE = UNLISTED_KEYS, Roles(confined={"shop": 0})
HUB = TrustPolicy(datacenter="dc1", primary_datacenter="dc1", domain="consul", has_managed_ca=True)
SHOP = TrustPolicy(
    datacenter="shop", primary_datacenter="dc1", domain="consul", has_managed_ca=True
)


def _revoked(machine: ListedMachine) -> list[Row]:
    key = Revocation(Revoked.KEY, machine.key_id, 1)
    return [machine, key, Revocation(Revoked.MACHINE, machine.enrolment_id, 1)]


def _batch(datacenter: str, *subjects: str) -> TombstoneBatch:
    values = b"".join(fingerprint(kind, subject) for kind in Revoked for subject in subjects)
    return TombstoneBatch(datacenter, 0, (TombstoneGroup(values, services=("web",)),))


def _anchors(record: Membership) -> MeshAnchors:
    return anchors_of(AnchorSources("dc1", record, IndexedCARoots()))


def _stored(leader: Any) -> Membership:
    return Membership.decode(leader.store.metadata.with_prefix(KEY_PREFIXES))


def _reported(record: Membership, *rows: Row) -> Membership:
    accepted = branch_rows.reported_by(record, "shop", Membership.of(*rows), is_primary=True)
    return record.merged(Membership.of(*accepted))


@pytest.mark.parametrize("leaves_s", [ROUND_S_MIN, 10 * ROUND_S_MIN])
async def test_a_marker_lasts_as_long_as_leaves_whatever_the_clock_says(leaves_s: int) -> None:
    leader = await leader_with(*BASE, *_revoked(CLIENT), SERVER)
    await leader.put_record(PRUNING_ROUND, PruningRound(leaves_s=leaves_s))
    await advance(leader, 0)
    await advance(leader, leaves_s - 1)
    assert _anchors(_stored(leader)).federation.excluded_markers == (marker_of(CLIENT),)

    late = replace(TILL, datacenter="dc1")
    await leader.membership.commit(*_revoked(late))
    await advance(leader, 1)
    assert _anchors(_stored(leader)).federation.excluded_markers == (marker_of(late),)
    assert not [key for key in leader.store.metadata.with_prefix(KEY_PREFIXES) if "/k1" in key]


async def test_nothing_is_pruned_while_an_older_server_is_known() -> None:
    leader = await leader_with(*BASE, *_revoked(CLIENT))
    await advance(leader, 0)
    leader.run_beside(CONSUL_1_16)
    await advance(leader, ROUND_S_MIN)
    assert _stored(leader).machines


async def test_the_log_keeps_the_revocations_until_all_its_servers_know_tombstones() -> None:
    leader = await leader_with(*BASE, *_revoked(CLIENT))
    before = _stored(leader)
    leader.membership.learn_from("dc2", Membership.of(_batch("dc1", "k1", "e1")))
    older = ServerSet("dc1", [ServerRelease("s1", Release("old", ~Capability.PRUNING))])
    with mock.patch.object(leader, "raft_servers", return_value=older):
        await leader.membership.commit()
    assert _stored(leader) == before
    await leader.membership.commit()
    assert _stored(leader).tombstones


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param(_revoked(replace(CLIENT, datacenter="dc2")), id="of another datacenter"),
        pytest.param(_revoked(SERVER), id="its signers are not replaced yet"),
        pytest.param(
            [*_revoked(CLIENT)[:2], replace(CLIENT, key_id="k9")], id="it has another key"
        ),
        pytest.param(
            [*_revoked(SERVER)[::2], Generation("dc1", "s2", "k2", Lineage("", 7))],
            id="it alone attests the generation",
        ),
    ],
)
def test_a_row_that_is_still_needed_stays(rows: list[Row]) -> None:
    assert not prunable(Membership.of(*BASE, *rows), HUB)


@pytest.mark.parametrize("subject", ["k2", "e2"])
async def test_no_tombstone_hides_a_servers_end_from_clients_and_branches(subject: str) -> None:
    leader = await leader_with(*BASE, SERVER)
    before = leader.membership.current
    leader.membership.learn_from("dc2", Membership.of(_batch("dc2", subject)))
    for view in (
        client_view(leader.membership.current, "dc1"),
        view_for(leader.membership.current, "shop"),
    ):
        assert not view.tombstones
        assert not before.merged(view).is_active(SERVER)


def test_no_tombstone_admits_unlisted_keys_or_a_revoked_signer() -> None:
    record = Membership.of(*BASE, Revocation(Revoked.SIGNER, "k9", 1))
    forged = Membership.of(_batch("dc1", "unlisted", "k9"))
    assert record.merged(forged).revocations == record.revocations


@pytest.mark.parametrize("claimed", ["shop", "dc1"])
def test_a_branch_prunes_only_its_own_rows(claimed: str) -> None:
    token = token_row(SERVER, "agent", "secret", "")
    record = Membership.of(*BASE, *_revoked(CLIENT), SERVER, token, Grant("e2", "web", 1))
    after = _reported(record, _batch(claimed, "k1", "e1", "k2", "e2", "k3", token.id))
    assert replace(after, tombstones={}) == record
    assert after.members() == [SERVER]
    holders = ("shop.0",) if claimed == "shop" else ()
    only_itself = replace(_anchors(record).federation, excluded_holders=holders)
    assert _anchors(after) == replace(_anchors(record), federation=only_itself)
    assert after.is_active(TILL) == (claimed != "shop")
    successor = replace(TILL, incarnation=1)
    assert after.merged(Membership.of(Roles(removals={"shop": 2}), successor)).members("shop")


def test_pruning_frees_a_branchs_quota_and_keeps_its_cutoffs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(branch_rows, "MACHINES_MAX", branch_rows.SERVERS_MAX + 1)
    full = Membership.of(*BASE, *_revoked(TILL), *service_revocations("e3", ["web"], 1))
    new = replace(TILL, key_id="k4", enrolment_id="e4")
    assert not _reported(full, new).members()

    batches = tombstones_for(full, SHOP, prunable(full, SHOP), 0)
    pruned = _reported(full, *batches)
    assert list(_reported(pruned, TILL, new).machines.values()) == [new]
    assert _anchors(pruned).cutoffs == _anchors(full).cutoffs

    monkeypatch.setattr(branch_rows, "TOMBSTONE_BYTES_MAX", batches[0].size)
    assert _reported(pruned, _batch("shop", "k4")) == pruned


def test_only_a_client_that_was_invited_for_it_retires_after_an_unbroken_absence() -> None:
    ephemeral = replace(CLIENT, retire_after_s=2 * POLL_S)
    members = ephemeral, TILL, replace(SERVER, retire_after_s=POLL_S)
    absences = Absences()
    polls = [absences.poll(members, alive) for alive in ([], [], ["c1"], [], [], [])]
    assert polls == [[], [], [], [], [], [ephemeral]]


@pytest.mark.parametrize("name", ["s2", "another"])
def test_a_pruned_machine_still_learns_that_its_name_has_a_successor(name: str) -> None:
    later = replace(SERVER, node=name, key_id="k9", enrolment_id="e9")
    record = Membership.of(*BASE, later, _batch("dc1", "k2", "e2"))
    notice = record.notice_for("k2", "dc1", "s2")
    assert notice
    for copy in record, Membership.of(*BASE, SERVER, notice):
        assert bool(copy.replacement("dc1", "s2", "k2")) == (name == "s2")
    assert not record.replacement("dc1", name, "k9")


@pytest.mark.parametrize(
    ("rows", "is_early"),
    [
        ([SERVER], True),
        ([SERVER, Revocation(Revoked.SIGNER, "k2")], True),
        (_revoked(SERVER), True),
        ([*_revoked(SERVER), Revocation(Revoked.SIGNER, "k2")], False),
        ([SERVER, Revocation(Revoked.MACHINE, "e2")], False),
        ([replace(SERVER, roles=("client",))], False),
        ([replace(SERVER, datacenter="shop")], False),
    ],
)
def test_only_the_early_tombstone_of_our_server_ends_our_signers(
    rows: list[Row], is_early: bool
) -> None:
    ours, theirs = (KnownSigner(name, f"of-{name}", "root") for name in ("dc1", "shop"))
    before = Membership.of(*BASE, Trust((Root("root", 1),), (ours, theirs)), *rows)
    after = before.merged(Membership.of(_batch("dc1", "k2")))
    after = after.merged(exposed_signers(before, after, "dc1", 1))
    assert after.valid_signers() == ([theirs] if is_early else [ours, theirs])


@pytest.mark.virtual_time
async def test_a_leader_retires_only_the_absent_clients_of_its_own_datacenter() -> None:
    absent, alive, foreign = (
        ListedMachine(datacenter, node, f"k-{node}", f"e-{node}", ("client",), retire_after_s=1)
        for datacenter, node in (("dc1", "absent"), ("dc1", "alive"), ("dc2", "foreign"))
    )
    leader = await leader_with(*BASE, absent, alive, foreign)
    lan: Any = SimpleNamespace(
        members=lambda: [SimpleNamespace(name="alive", status=MemberStatus.ALIVE)]
    )
    commits = leader.membership.commit = mock.AsyncMock(wraps=leader.membership.commit)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(retire_forever(leader, lan), 10 * POLL_S)
    assert set(leader.membership.refresh().members()) == {alive, foreign}
    assert commits.await_count == 1


@pytest.mark.parametrize(
    ("evidence", "is_revoked"),
    [
        (token_row(CLIENT, "agent", "secret", "accessor"), False),
        (token_row(CLIENT, "replication", "secret", "accessor"), True),
        (Revocation(Revoked.INVITATION, f"invitation/{CLIENT.enrolment_id}"), True),
    ],
)
def test_a_pruned_client_is_revoked_for_good_if_it_may_have_been_a_server(
    evidence: Row, is_revoked: bool
) -> None:
    found = server_revocations(Membership.of(*BASE, CLIENT, evidence), Membership.of(*BASE), "dc1")
    assert bool(found.revocations) == is_revoked


@pytest.mark.parametrize(
    ("owner", "policy", "is_pruned"),
    [
        (CLIENT, HUB, True),
        (replace(CLIENT, enrolment_id="unknown"), HUB, False),
        (replace(CLIENT, datacenter="removed"), HUB, True),
        (replace(CLIENT, datacenter="removed"), replace(HUB, datacenter="dc2"), False),
        (CLIENT, replace(HUB, datacenter="dc2"), False),
    ],
)
def test_a_token_without_a_machine_is_pruned_by_its_datacenter_or_after_a_removal_by_the_primary(
    owner: ListedMachine, policy: TrustPolicy, is_pruned: bool
) -> None:
    rows = Roles(removals={"removed": 1}), token_row(owner, "agent", "secret", "accessor")
    record = Membership.of(UNLISTED_KEYS, *rows, _batch("dc1", CLIENT.enrolment_id))
    assert bool(tombstones_for(record, policy, [], 0)) == is_pruned


@pytest.mark.parametrize(
    ("later_rows", "is_exposed"),
    [((), True), ((SERVER,), False), ((Roles(removals={"dc1": 1}),), False)],
)
def test_our_signers_are_revoked_only_if_an_active_server_has_vanished(
    later_rows: tuple[Row, ...], is_exposed: bool
) -> None:
    found = exposed_signers(trust_values.record(SERVER), trust_values.record(*later_rows), "dc1", 1)
    assert bool(found.revocations) == is_exposed


def test_the_service_names_that_a_branch_reports_count_only_for_itself() -> None:
    rows = (
        Revocation(Revoked.MACHINE, "e1/web"),
        Revocation(Revoked.MACHINE, "e3/db").scoped("shop@0:"),
    )
    assert services_by_enrolment(Membership.of(*rows)) == {"e1": ["web"]}


def test_a_server_that_is_still_listed_gets_no_permanent_revocation() -> None:
    record = Membership.of(*BASE, SERVER)
    assert not server_revocations(record, record, "dc1").revocations


def test_a_machine_is_revoked_only_together_with_its_key() -> None:
    rows = _revoked(CLIENT)
    assert [revoked_machines(Membership.of(*some)) for some in (rows, rows[:2], rows[::2])] == [
        [CLIENT],
        [],
        [],
    ]


def test_a_spent_invitation_names_no_service() -> None:
    assert not services_by_enrolment(Membership.of(Revocation(Revoked.INVITATION, "invitation/e1")))


@pytest.mark.parametrize(
    ("later", "is_revoked", "is_pruned"), [(6, False, False), (7, False, True), (8, True, True)]
)
def test_a_former_server_is_pruned_once_another_row_proves_the_latest_generation(
    later: int, is_revoked: bool, is_pruned: bool
) -> None:
    other = replace(SERVER, node="s3", key_id="k9", enrolment_id="e9")
    record = Membership.of(
        *BASE,
        *_revoked(SERVER)[::2],
        *(_revoked(other)[::2] if is_revoked else [other]),
        Generation("dc1", "s2", "k2", Lineage("", 7)),
        Generation("dc1", "s3", "k9", Lineage("", later)),
    )
    assert (SERVER in prunable(record, HUB)) == is_pruned


def test_a_machine_whose_enrolment_was_pruned_is_not_counted_as_revoked_again() -> None:
    record = Membership.of(*BASE, *_revoked(CLIENT), _batch("dc1", CLIENT.enrolment_id))
    assert record.machines
    assert not revoked_machines(record)


@pytest.mark.parametrize("is_spared", [False, True])
def test_the_services_of_a_machine_without_a_row_count_unless_it_was_spared(
    is_spared: bool,
) -> None:
    rows = *service_revocations("e1", ["db"], 1), *[sparing(CLIENT)] * is_spared
    record = Membership.of(*BASE, *rows, _batch("dc1", "other"))
    assert pruned_services(record, [])["db"] == (0 if is_spared else 1)


def test_a_batch_that_is_too_large_is_split_and_loses_its_names_only_as_a_last_resort(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    record = Membership.of(*BASE, *_revoked(CLIENT), *service_revocations("e1", ["w" * 100], 1))
    (whole,) = tombstones_for(record, HUB, [CLIENT], 0)
    for limit, is_split, has_name in (
        (whole.size, False, True),
        (whole.size - 1, True, True),
        (whole.size - 90, True, False),
    ):
        monkeypatch.setattr(pruning, "BATCH_BYTES_MAX", limit)
        batches = tombstones_for(record, HUB, [CLIENT], 0)
        pruned = record.merged(Membership.of(*batches))
        assert not pruned.machines
        assert (len(batches) > 1, bool(pruned.pruned.cut_services)) == (is_split, has_name)


def test_the_name_of_a_service_is_no_change_of_roles() -> None:
    before = Membership.of(*BASE, CLIENT, *service_revocations("e9", [CLIENT.enrolment_id], 1))
    assert not server_revocations(before, Membership.of(*BASE), "dc1").revocations


@pytest.mark.parametrize(
    ("here", "owner", "is_local", "has_row"),
    [
        ("dc1", "dc2", False, True),
        ("dc1", "dc1", True, False),
        ("shop", "shop", False, True),
        ("shop", "dc1", False, False),
    ],
)
def test_a_description_lists_only_a_global_token_and_in_a_branch_only_its_own(
    here: str, owner: str, is_local: bool, has_row: bool
) -> None:
    ledger = TokenLedger(Membership.of(*BASE), here)
    token = ACLToken(description=f"agent token of enrolled node c1 in {owner}", local=is_local)
    assert bool(ledger.row_of(token)) == has_row
    assert ledger.is_issued_here(token) == (here == owner == "shop")
    assert ledger.restorable(token.secret_id) is None
