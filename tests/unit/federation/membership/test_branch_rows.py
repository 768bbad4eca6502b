"""What the branch dc3 can report to the membership record, and what it receives (docs/design/branches.md)."""

from copy import replace
from itertools import permutations
from random import Random

import pytest
from msgspec import UNSET

from proconsul.domain.enrolment.agent_ca import KnownSigner, Trust
from proconsul.domain.enrolment.declarations import Declarations
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation import branch_rows
from proconsul.domain.federation.branch_rows import endorsed_rows, reported_by
from proconsul.domain.federation.branch_views import view_for, without_reason
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import (
    PRUNED,
    RETIRED,
    UNLISTED_KEYS,
    Datacenter,
    Endorsement,
    Generation,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.mesh_trust import BranchRoots, MeshTrust
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.recovery import GossipKeys
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.federation.tombstones import TombstoneBatch
from proconsul.domain.federation.topology import Topology
from proconsul.domain.operator.lineage import Lineage
from proconsul.enrolment.provisioning import is_key_revoked
from proconsul.federation.membership.authority import authorized_updates, proven_updates
from proconsul.federation.membership.branch_authority import signed_updates
from proconsul.federation.membership.protocol import Hello
from proconsul.federation.primary.authority import authorized_roles
from proconsul.host.setup.survivors import Survivor, SurvivorRoute, distrust_branches
from proconsul.net.stream import PeerInfo
from proconsul.pki.agent_listings import listed_by_branch, sign_listing, verify_signatures
from proconsul.server.membership_record.validation import well_formed
from proconsul.server.replication.fingerprint import Fingerprint
from tests.support.trust_values import (
    NOW_NS,
    POLICY,
    PRIMARY_SIGNER,
    PROMOTED,
    SECONDARY_SIGNER,
    TRUST,
    UNKNOWN_SIGNER,
    machine,
    record,
    revocation,
)

MARK = Roles().with_branch("dc3")
OWN = machine("s3", branch=True)
NEW = machine("till", role="client", invitation="local")
VICTIM = machine("s1", "dc1", invitation="central")
TOKEN = token_row(VICTIM, "service:web", "secret", "accessor")
GRANT = Grant(VICTIM.enrolment_id, "web", 1)
CENTRE = record(MARK, OWN, VICTIM, TOKEN, GRANT)
ROOT_ID = PRIMARY_SIGNER.key_id


def _after(known: Membership, *rows: Row | Membership) -> Membership:
    """Returns the primary's copy after dc3 has sent these rows."""
    sent = Membership.of(*rows)
    for copy in rows:
        sent = sent.merged(copy) if isinstance(copy, Membership) else sent
    own = Membership.of(*reported_by(known, "dc3", sent, is_primary=True))
    accepted = own.merged(signed_updates(known, "dc3", sent, {"dc1"}))
    return known.merged(well_formed(known, POLICY, "dc3", accepted, now_ns=NOW_NS))


REFUSED: dict[str, Row] = {
    "a promotion": PROMOTED,
    "a removal": Roles(removals={"dc1": 1}),
    "its next incarnation": Roles(removals={"dc3": 2}),
    "relays": Roles(relaying=Topology(9, ("dc3",))),
    "a root": TRUST.with_root("dc3", replace(UNKNOWN_SIGNER, key_id=ROOT_ID)),
    "the mesh's roots": MeshTrust(9),
    "a foreign signer": TRUST.with_signers(UNKNOWN_SIGNER.public("dc1")),
    "a foreign key as its signer": TRUST.with_signers(PRIMARY_SIGNER.public("dc3")),
    "its own endorsement": sign_listing(SECONDARY_SIGNER, Endorsement(TRUST)),
    "foreign gateways": Datacenter("dc1", version_ns=9),
    "huge gateways": Datacenter("dc3", gateways=bytes(65 << 10)),
    "a foreign machine": sign_listing(SECONDARY_SIGNER, machine("ghost", "dc1")),
    "a later incarnation": replace(NEW, incarnation=1),
    "its name in upper case": replace(NEW, datacenter="DC3"),
    "a separator in a name": replace(NEW, node="s1.server.dc1"),
    "a scope in an ID": replace(NEW, enrolment_id="dc4@0:id"),
    "an empty ID": replace(NEW, enrolment_id=""),
    "an unknown role": replace(NEW, roles=("primary",)),
    "a foreign key": replace(NEW, key_id=VICTIM.key_id),
    "a foreign enrolment": replace(NEW, enrolment_id=VICTIM.enrolment_id),
    "a foreign invitation": replace(NEW, invitation=VICTIM.invitation),
    "another enrolment for a key": replace(OWN, enrolment_id="other", enrolled_s=9),
    "a former server that would leave the views": replace(OWN, roles=("client",), enrolled_s=9),
    "a token": token_row(OWN, "replication", "stolen", "accessor"),
    "a foreign grant": GRANT.switched(is_active=False),
    "a foreign revocation": revocation(VICTIM),
    "a revocation in advance": Revocation(Revoked.KEY, "not-yet-listed"),
    "a revocation in another scope": revocation(OWN).scoped("dc4@0:"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_branch_cannot_report(case: str) -> None:
    assert CENTRE.merged(Membership.of(REFUSED[case])) != CENTRE
    assert _after(CENTRE, REFUSED[case]) == CENTRE


def test_the_rules_for_full_members_accept_nothing_from_a_branch() -> None:
    assert authorized_updates(CENTRE, POLICY, "dc3", record(NEW)) == Membership()
    greeting = RolesResponse("dc3", PROMOTED)
    assert authorized_roles(CENTRE, POLICY, "dc3", greeting, fingerprint=Fingerprint()) == Roles()


def _standing(copy: Membership) -> tuple[object, ...]:
    return (
        copy.members("dc1"),
        copy.notice_for(VICTIM.key_id, "dc1"),
        is_key_revoked(copy, VICTIM.key_id, "dc1"),
        copy.revocation(Revoked.INVITATION, VICTIM.invitation, "dc1"),
        copy.invitations_of(VICTIM),
        copy.granted("dc1").get(VICTIM.enrolment_id),
        TokenLedger(copy).restorable("secret"),
        [signer for signer in copy.valid_signers() if signer.datacenter == "dc1"],
    )


def test_colliding_ids_harm_nobody_even_if_the_receiver_learns_of_their_owner_later() -> None:
    ids = VICTIM.key_id, VICTIM.enrolment_id, VICTIM.invitation, TOKEN.id, ROOT_ID
    subjects = *ids, f"spent/{VICTIM.enrolment_id}"
    attack = [Revocation(kind, subject) for kind in Revoked for subject in subjects]
    attack += Grant(VICTIM.enrolment_id, "web", 2), Grant(VICTIM.enrolment_id, "db", 1)
    for key, enrolment, invitation in permutations(ids, 3):
        planted = replace(NEW, key_id=key, enrolment_id=enrolment, invitation=invitation)
        restored = _after(record(MARK), planted, *attack)
        assert planted.id in restored.machines
        assert not restored.is_active(planted)
        assert _standing(restored.merged(CENTRE)) == _standing(CENTRE)
    assert _standing(CENTRE.merged(Membership.of(*attack))) != _standing(CENTRE)


def test_the_view_has_no_tokens_grants_clients_or_reasons_of_others() -> None:
    client = machine("private", "dc1", "client")
    revoked = replace(revocation(VICTIM), reason="private")
    view = view_for(CENTRE.merged(Membership.of(client, revocation(client), revoked)), "dc3")
    assert "private" not in str(view.encode())
    assert view.tokens == view.grants == {}
    assert VICTIM.id in view.machines
    assert not view.is_active(VICTIM)
    assert UNLISTED_KEYS.id in view.revocations


def _change(copy: Membership, datacenter: str, rng: Random) -> list[Row]:
    """Returns the rows of an operator's command."""
    at_s = rng.randrange(1, 10**6)
    if rng.random() < 0.3 or not (listed := copy.members(datacenter)):
        role = rng.choice(["server", "client"])
        return [machine(f"m{at_s}", datacenter, role, invitation=f"i{at_s}")]
    chosen = rng.choice(listed)
    grant = copy.grant(chosen.enrolment_id, "web", datacenter)
    changed = replace(chosen, roles=("client",), enrolled_s=chosen.enrolled_s + 1)
    return rng.choice(
        [
            [replace(revocation(chosen), at_s=at_s, reason=rng.choice(["replaced", "revoked"]))],
            [grant.switched(is_active=not grant.is_active)],
            [changed, Revocation(Revoked.INVITATION, f"i{at_s}/{chosen.enrolment_id}", at_s)],
            [token_row(chosen, "agent", str(at_s), "accessor")],
        ]
    )


@pytest.mark.parametrize("seed", range(10))
def test_both_views_are_equal_after_concurrent_changes(seed: int) -> None:
    rng = Random(seed)
    centre = CENTRE.merged(Membership(Roles().with_branch("dc4")))
    branch = view_for(centre, "dc3")
    for _ in range(6):
        for name in ("dc1", "dc3", "dc4"):
            for row in _change(centre, name, rng):
                is_scoped = isinstance(row, Revocation | Grant)
                stored = row.scoped(centre.scope(name)) if is_scoped else row
                centre = centre.merged(Membership.of(stored))
            branch = branch.merged(Membership.of(*_change(branch, "dc3", rng)))
        for _ in range(2):
            centre = _after(centre, view_for(branch, "dc3"))
            branch = branch.merged(view_for(centre, "dc3"))
        assert view_for(branch, "dc3") == view_for(centre, "dc3")
        assert branch.members("dc3") == centre.members("dc3")
        for own in branch.members("dc3"):
            names = branch.granted().get(own.enrolment_id)
            assert centre.granted("dc3").get(own.enrolment_id) == names


def test_the_quotas_hold_over_many_exchanges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(branch_rows, "MACHINES_MAX", 60)
    monkeypatch.setattr(branch_rows, "SCOPED_ROWS_MAX", 30)
    monkeypatch.setattr(branch_rows, "ROLE_CHANGES_MAX", 5)
    copy = record(MARK, OWN)
    for start in range(0, 80, 20):
        names = [f"n{number}" for number in range(start, start + 20)]
        copy = _after(
            copy,
            *(machine(name + role, role=role) for name in names for role in ("server", "client")),
            *(Grant(OWN.enrolment_id, name, 1) for name in names),
            *(Revocation(Revoked.INVITATION, f"{name}/{OWN.enrolment_id}") for name in names),
            TRUST.with_signers(*(KnownSigner("dc3", name, ROOT_ID) for name in names)),
        )
    assert len(copy.machines) == 60
    assert sum(row.is_server for row in copy.members()) == branch_rows.SERVERS_MAX
    assert len(copy.grants) == 30 - 5
    assert len(copy.trust.signers) == 1 + branch_rows.SIGNERS_MAX


def test_a_branch_signs_only_for_itself_even_if_it_was_the_primary() -> None:
    roles = PROMOTED.promoted(Promotion(2, primary="dc1", previous="dc3")).with_branch("dc3")
    own = sign_listing(SECONDARY_SIGNER, NEW)
    others = (sign_listing(SECONDARY_SIGNER, row) for row in (VICTIM, replace(OWN, incarnation=1)))
    rows = Membership.of(own, *others)
    assert roles.issuers("dc1") == {"dc1"}
    assert verify_signatures(record(roles), rows, None) == Membership()
    assert listed_by_branch(record(roles), rows, "dc3") == Membership.of(own)
    assert listed_by_branch(record(), rows, "dc3") == Membership()


def _proven(known: Membership, row: Row, roles: Roles) -> Membership:
    hello = Hello("dc3", "s3", RolesResponse("dc1", roles), (row,), "")
    return proven_updates(known, POLICY, PeerInfo(("10.0.0.3", 1), key_id=OWN.key_id), hello)


def test_a_signed_row_proves_the_mark_and_is_invalid_without_it() -> None:
    signed = sign_listing(PRIMARY_SIGNER, OWN)
    assert _proven(record(), signed, PROMOTED) == Membership.of(signed, MARK)
    for stripped in (UNSET, False):
        assert _proven(record(), replace(signed, branch=stripped), PROMOTED) == Membership()
    assert not well_formed(record(), POLICY, "dc1", Membership.of(signed), now_ns=NOW_NS).machines


def test_a_branch_cannot_describe_the_promotion_of_the_primary_that_enrolled_it() -> None:
    known = record(Trust(signers=(UNKNOWN_SIGNER.public("dc4"),)))
    claimed = Roles().promoted(Promotion(99, primary="dc4", previous="dc1"))
    assert _proven(known, sign_listing(UNKNOWN_SIGNER, OWN), claimed) == Membership()
    assert _proven(known, sign_listing(UNKNOWN_SIGNER, machine("s3")), claimed).roles.history


def test_an_endorsement_brings_marks_and_revocations_back_and_cannot_be_edited() -> None:
    rows = endorsed_rows(record(MARK.with_branch("dc4"), revocation(VICTIM))).encode()
    signed = sign_listing(PRIMARY_SIGNER, Endorsement(TRUST, rows=rows, version=1))
    healed = _after(CENTRE, signed)
    assert healed.roles.branches == {"dc3", "dc4"}
    assert not healed.is_active(VICTIM)
    assert _after(CENTRE, replace(signed, rows=Membership(PROMOTED).encode())) == CENTRE


def test_a_confinement_voids_a_concurrent_promotion_and_relay_in_any_order() -> None:
    relaying = Roles(relaying=Topology(9, ("dc3", "dc1")))
    for first, second, third in permutations((MARK, PROMOTED, relaying)):
        roles = first.merged(second).merged(third)
        assert roles.primary("dc1") == roles.primary("dc3") == "dc1"
        assert (roles.topology.relays, roles.topology.spokes) == (("dc1",), ("dc3",))


@pytest.mark.parametrize(
    "known",
    [record(VICTIM), record(machine("old")), CENTRE],
    ids=["unknown", "reused name", "marked"],
)
@pytest.mark.parametrize("row", [sign_listing(PRIMARY_SIGNER, OWN), machine("s3")])
def test_a_rebuilt_server_takes_no_unsigned_rows_or_keys_from_a_branch(
    known: Membership, row: Row
) -> None:
    lies = record(row, PROMOTED, revocation(VICTIM))
    branch = Survivor(SurvivorRoute("dc3", ("10.0.0.3", 1)), OWN.key_id, lies, GossipKeys(("k",)))
    copy = record(sign_listing(PRIMARY_SIGNER, machine("s4", "dc4")))
    full = Survivor(SurvivorRoute("dc4", ("10.0.0.4", 1)), "key-s4", copy, GossipKeys(("k",)))
    confined, trusted = distrust_branches([branch, full], known, "dc1")
    assert trusted is full
    assert confined.is_branch
    assert not confined.keys.keys
    assert not confined.record.revocations
    assert not confined.record.roles.history


def test_a_row_counts_only_under_its_own_key() -> None:
    rows = CENTRE.encode()
    assert Membership.decode(rows) == CENTRE
    assert Membership.decode({f"{key}x": row for key, row in rows.items()}) == Membership()


def test_a_branch_neither_reserves_nor_revokes_the_signer_of_another() -> None:
    theirs = KnownSigner("dc4", "next", ROOT_ID)
    claim = replace(theirs, datacenter="dc3")
    known = record(MARK.with_branch("dc4"), OWN)
    known = _after(
        known, TRUST.with_signers(claim), Revocation(Revoked.SIGNER, "next", 1, "revoked")
    )
    assert claim in known.trust.signers
    sent = Membership.of(TRUST.with_signers(theirs))
    known = known.merged(Membership.of(*reported_by(known, "dc4", sent, is_primary=True)))
    assert {claim, theirs}.intersection(known.valid_signers()) == {theirs}


SIGNER = KnownSigner("dc3", "new-key", ROOT_ID)
REPORTS: dict[str, tuple[Row, Row]] = {
    "gateways of a later incarnation": (Datacenter("dc3"), Datacenter("dc3", incarnation=1)),
    "gateways with a negative version": (Datacenter("dc3"), Datacenter("dc3", version_ns=-1)),
    "gateways beyond the limit": (
        Datacenter("dc3", gateways=bytes(branch_rows.GATEWAYS_BYTES_MAX)),
        Datacenter("dc3", gateways=bytes(branch_rows.GATEWAYS_BYTES_MAX + 1)),
    ),
    "roots of a later incarnation": (BranchRoots("dc3"), BranchRoots("dc3", incarnation=1)),
    "a scope in a key": (NEW, replace(NEW, key_id="dc4@0:key")),
    "a scope in an invitation": (NEW, replace(NEW, invitation="dc4@0:id")),
    "a scope in a permanent revocation": (
        Revocation(Revoked.MACHINE, "id", 0, PRUNED),
        Revocation(Revoked.MACHINE, "dc4@0:id", 0, PRUNED),
    ),
}
"""A row that is accepted, and a similar one that is not."""


@pytest.mark.parametrize("case", REPORTS)
def test_one_wrong_field_gets_a_row_refused(case: str) -> None:
    accepted = [
        list(reported_by(CENTRE, "dc3", Membership.of(row), is_primary=True))
        for row in REPORTS[case]
    ]
    assert list(map(len, accepted)) == [1, 0]


@pytest.mark.parametrize(
    ("signer", "is_accepted"),
    [
        (SIGNER, True),
        (replace(SIGNER, revoked=True), False),
        (replace(SIGNER, key_id="dc4@0:key"), False),
        (replace(SIGNER, root_id="unknown"), False),
        (replace(SIGNER, key_id=SECONDARY_SIGNER.key_id), False),
    ],
)
def test_a_branch_may_report_only_a_new_signer_under_a_current_root(
    signer: KnownSigner, is_accepted: bool
) -> None:
    assert branch_rows.accepts_signer(TRUST, MARK, signer) == is_accepted


@pytest.mark.parametrize("are_revoked", [False, True])
def test_revoked_signers_leave_room_for_new_ones(are_revoked: bool) -> None:
    held = (
        KnownSigner("dc3", f"key-{at}", ROOT_ID, are_revoked)
        for at in range(branch_rows.SIGNERS_MAX)
    )
    assert branch_rows.accepts_signer(TRUST.with_signers(*held), MARK, SIGNER) == are_revoked


@pytest.mark.parametrize(
    ("fields", "is_cut"), [({}, True), ({"branch": True}, False), ({"incarnation": 1}, False)]
)
def test_a_new_branch_is_cut_off_if_it_had_machines_as_a_full_member(
    fields: dict[str, int], is_cut: bool
) -> None:
    assert (
        bool(branch_rows.implied_cutoffs(record(machine("s3", **fields)), MARK).roles.cutoffs)
        == is_cut
    )


def test_the_primary_endorses_only_the_unscoped_tombstones_of_present_datacenters() -> None:
    current = TombstoneBatch("dc1", 0, ())
    others = TombstoneBatch("dc3", 0, (), is_scoped=True), TombstoneBatch("dc3", 7, ())
    assert list(endorsed_rows(record(MARK, current, *others)).tombstones.values()) == [current]


def test_a_branch_may_report_a_later_row_of_a_server_that_stays_one() -> None:
    later = replace(OWN, roles=("gateway", "server"), enrolled_s=9)
    assert list(reported_by(CENTRE, "dc3", Membership.of(later), is_primary=True)) == [later]


@pytest.mark.parametrize(
    ("server", "is_learned"), [(VICTIM, True), (machine("unlisted", "dc1"), False), (OWN, False)]
)
def test_a_branch_passes_on_only_the_generations_of_listed_servers_of_full_members(
    server: ListedMachine, is_learned: bool
) -> None:
    generation = Generation(server.datacenter, server.node, server.key_id, Lineage("cluster", 1))
    assert (
        bool(signed_updates(CENTRE, "dc3", Membership.of(generation), {"dc1"}).generations)
        == is_learned
    )


def test_a_revocation_stays_permanent_without_its_reason() -> None:
    assert without_reason(Revocation(Revoked.MACHINE, "id", 0, PRUNED)).is_permanent


def test_the_limit_on_changes_of_roles_does_not_block_a_revocation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(branch_rows, "ROLE_CHANGES_MAX", -1)
    assert not _after(CENTRE, revocation(OWN)).is_active(OWN)


def test_a_branch_cannot_exceed_its_servers_by_changing_the_roles_of_a_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    known = CENTRE.merged(Membership.of(NEW))
    server = replace(NEW, roles=("server",), enrolled_s=9)
    for limit, accepted in ((2, [server]), (1, [])):
        monkeypatch.setattr(branch_rows, "SERVERS_MAX", limit)
        assert list(reported_by(known, "dc3", Membership.of(server), is_primary=True)) == accepted


@pytest.mark.parametrize("row", [NEW, revocation(OWN)])
def test_a_row_that_is_known_is_not_accepted_again(row: Row) -> None:
    assert not list(reported_by(_after(CENTRE, row), "dc3", Membership.of(row), is_primary=True))


@pytest.mark.parametrize(("roles", "is_marked"), [(MARK.with_branch("dc4"), False), (MARK, True)])
def test_a_branch_passes_on_no_machine_of_another_branch(roles: Roles, is_marked: bool) -> None:
    signed = sign_listing(PRIMARY_SIGNER, machine("s4", "dc4", branch=is_marked or UNSET))
    assert not signed_updates(record(roles), "dc3", Membership.of(signed), {"dc1"}).machines


def test_a_branch_reports_the_generations_of_its_servers_only() -> None:
    rows = [Generation("dc3", row.node, row.key_id, Lineage("cluster", 1)) for row in (OWN, NEW)]
    assert (
        list(reported_by(_after(CENTRE, NEW), "dc3", Membership.of(*rows), is_primary=True))
        == rows[:1]
    )


@pytest.mark.parametrize(
    "row",
    [
        Datacenter("dc3"),
        BranchRoots("dc3"),
        Generation("dc3", OWN.node, OWN.key_id, Lineage("cluster", 1)),
        Grant(OWN.enrolment_id, "web", 1),
    ],
)
def test_a_branchs_report_counts_only_once(row: Row) -> None:
    def accepted(known: Membership) -> list[Row]:
        return list(reported_by(known, "dc3", Membership.of(row), is_primary=True))

    assert accepted(CENTRE)
    assert not accepted(CENTRE.merged(Membership.of(*accepted(CENTRE))))


@pytest.mark.parametrize("is_primary", [False, True])
def test_only_the_primary_accepts_the_signer_of_a_branch(is_primary: bool) -> None:
    sent = Membership.of(TRUST.with_signers(SIGNER))
    assert bool(list(reported_by(CENTRE, "dc3", sent, is_primary=is_primary))) == is_primary


def test_the_primary_endorses_neither_the_revocations_of_tokens_nor_those_of_branches() -> None:
    retired = replace(revocation(VICTIM), reason=RETIRED)
    others = Revocation(Revoked.TOKEN, TOKEN.id), revocation(OWN).scoped("dc3@0:")
    assert list(endorsed_rows(Membership.of(retired, *others)).revocations.values()) == [retired]


def _reported(known: Membership, *rows: Row) -> list[Row]:
    return list(reported_by(known, "dc3", Membership.of(*rows), is_primary=True))


def test_the_primary_endorses_the_latest_tombstones_that_fit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    old, new = (TombstoneBatch("dc1", 0, (), at_s) for at_s in (1, 2))
    monkeypatch.setattr(branch_rows, "ENDORSED_TOMBSTONE_BYTES_MAX", new.size)
    assert list(endorsed_rows(record(old, new)).tombstones.values()) == [new]


@pytest.mark.parametrize(
    ("version", "signature", "is_accepted"),
    [(3, "a", True), (3, "ab", False), (2, "a", False), (1, "a", False)],
)
def test_a_later_declaration_replaces_the_known_one_within_the_quota(
    version: int, signature: str, is_accepted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = Declarations("dc3", OWN.node, OWN.key_id, 2, signature="a")
    monkeypatch.setattr(branch_rows, "DECLARATIONS_BYTES_MAX", known.size)
    offered = replace(known, version=version, signature=signature)
    assert bool(_reported(record(MARK, OWN, known), offered)) == is_accepted


@pytest.mark.parametrize(
    "row", [TombstoneBatch("dc3", 0, ()), Revocation(Revoked.MACHINE, OWN.enrolment_id, 0, PRUNED)]
)
def test_a_branch_prunes_once_and_only_until_it_has_reached_its_limit_of_servers(
    row: Row, monkeypatch: pytest.MonkeyPatch
) -> None:
    (accepted,) = _reported(CENTRE, row)
    assert not _reported(CENTRE.merged(Membership.of(accepted)), row)
    monkeypatch.setattr(branch_rows, "PRUNED_SERVERS_MAX", 0)
    assert not _reported(CENTRE, row)


@pytest.mark.parametrize("place", [{"datacenter": "dc4"}, {"root_id": "retired"}])
def test_the_quota_of_signers_counts_for_each_branch_and_root(place: dict[str, str]) -> None:
    held = (replace(SIGNER, key_id=f"key-{at}", **place) for at in range(branch_rows.SIGNERS_MAX))
    assert branch_rows.accepts_signer(TRUST.with_signers(*held), MARK, SIGNER)


@pytest.mark.parametrize(
    ("earlier", "is_superseded"),
    [(MARK, True), (replace(MARK, removals={"dc3": 2}), False)],
    ids=["branch", "former branch"],
)
def test_only_the_signers_of_a_branch_end_with_the_return_of_its_name(
    earlier: Roles, is_superseded: bool
) -> None:
    found = branch_rows.superseded_signers(record(earlier), replace(MARK, removals={"dc3": 4}))
    assert [(row.datacenter, row.revoked) for row in found.trust.signers] == [
        ("dc3", True)
    ] * is_superseded


def test_the_successor_of_a_branch_may_list_a_key_of_its_predecessor() -> None:
    successor = replace(MARK, removals={"dc3": 2}).with_branch("dc3")
    again = replace(OWN, incarnation=1, enrolment_id="other", enrolled_s=9)
    assert _reported(record(successor, OWN), again) == [again]


@pytest.mark.parametrize(("at_s", "is_accepted"), [(4, True), (5, False), (6, False)])
def test_an_earlier_revocation_replaces_the_known_one_even_at_the_quota(
    at_s: int, is_accepted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = _after(CENTRE, replace(revocation(OWN), at_s=5))
    monkeypatch.setattr(branch_rows, "SCOPED_ROWS_MAX", 1)
    assert bool(_reported(known, replace(revocation(OWN), at_s=at_s))) == is_accepted
    assert not _reported(known, Revocation(Revoked.KEY, OWN.key_id))


def test_a_branch_reports_changes_of_roles_up_to_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(branch_rows, "ROLE_CHANGES_MAX", 2)
    changes = (Revocation(Revoked.INVITATION, f"{name}/{OWN.enrolment_id}") for name in "abc")
    assert len(_reported(CENTRE, *changes)) == 2


def test_a_server_of_a_branch_becomes_a_client_with_a_recorded_change_of_roles() -> None:
    known = _after(CENTRE, Revocation(Revoked.INVITATION, f"invitation/{OWN.enrolment_id}"))
    client = replace(OWN, roles=("client",), enrolled_s=9)
    assert _reported(known, client) == [client]
