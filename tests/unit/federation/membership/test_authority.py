"""Which server may report which updates of the membership record."""

from contextlib import nullcontext
from copy import replace
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.acl.types import ACLToken
from proconsul.domain.enrolment.agent_ca import KnownSigner, Signer, Trust
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.enrolment.machines import AGENT, REPLICATION
from proconsul.domain.enrolment.token_owners import TokenOwner
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import (
    Datacenter,
    Endorsement,
    Generation,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.operator.lineage import Lineage
from proconsul.federation.membership import gate
from proconsul.federation.membership.authority import (
    authorized_updates,
    check_server_name,
    proven_updates,
)
from proconsul.federation.membership.branch_authority import signed_updates
from proconsul.federation.membership.protocol import Hello
from proconsul.net.stream import PeerInfo
from proconsul.pki.agent_listings import sign_listing, sign_own_row
from proconsul.server.membership_record.validation import ROLES_BYTES_MAX, UNIX_S_MAX, well_formed
from tests.support.endpoint_support import ServerInMemory
from tests.support.trust_values import (
    NOW_NS,
    POLICY,
    PRIMARY_SIGNER,
    PROMOTED,
    READMITTED,
    REMOVED,
    SECONDARY_SIGNER,
    TRUST,
    UNKNOWN_SIGNER,
    UNMANAGED,
    machine,
    record,
    revocation,
)

OWN = machine("s3")
FOREIGN = machine("s1", "dc1")
TOKEN = token_row(FOREIGN, AGENT, "secret", "accessor")
PEER = PeerInfo(("10.0.0.3", 8300), key_id=OWN.key_id)
NEXT_TRUST = TRUST.with_signers(UNKNOWN_SIGNER.public("dc1"))
ENDORSEMENT = sign_listing(PRIMARY_SIGNER, Endorsement(NEXT_TRUST))
REVOKED_SIGNER = Revocation(Revoked.SIGNER, PRIMARY_SIGNER.key_id)
GENERATION = Generation("dc3", "s3", OWN.key_id, Lineage())

UPDATES: dict[str, tuple[list[Row], Row, bool]] = {
    "its own machine": ([], OWN, True),
    "its machine of a later incarnation": ([], replace(OWN, incarnation=1), False),
    "its machine after a readmission": ([READMITTED], replace(OWN, incarnation=1), True),
    "a foreign machine": ([], FOREIGN, False),
    "signed by the primary": ([], sign_listing(PRIMARY_SIGNER, FOREIGN), True),
    "signed by itself": ([], sign_listing(SECONDARY_SIGNER, FOREIGN), False),
    "signed by a stranger": ([], sign_listing(UNKNOWN_SIGNER, FOREIGN), False),
    "signed by a revoked signer": ([REVOKED_SIGNER], sign_listing(PRIMARY_SIGNER, FOREIGN), False),
    "changed after signing": ([], replace(sign_listing(PRIMARY_SIGNER, FOREIGN), node="x"), False),
    "as a former primary": ([PROMOTED], FOREIGN, True),
    "as the primary of an earlier incarnation": ([PROMOTED, READMITTED], FOREIGN, False),
    "its own signer": ([], Trust(signers=(UNKNOWN_SIGNER.public("dc3"),)), True),
    "a foreign signer": ([], Trust(signers=(UNKNOWN_SIGNER.public("dc1"),)), False),
    "roots": ([], Trust(TRUST.roots), False),
    "its own endorsement": ([], sign_listing(SECONDARY_SIGNER, Endorsement(NEXT_TRUST)), False),
    "a new token": ([], TOKEN, True),
    "another kind for a token": ([TOKEN], replace(TOKEN, kind=REPLICATION), False),
    "a revocation": ([], revocation(FOREIGN), True),
    "a grant": ([], Grant(OWN.enrolment_id, "web", 1), True),
    "the generation of a listed server": ([OWN], GENERATION, True),
    "the generation of an unlisted server": ([], GENERATION, False),
}


@pytest.mark.parametrize("case", UPDATES)
def test_a_secondary_reports_only_its_own_or_signed_updates(case: str) -> None:
    known, update, is_accepted = UPDATES[case]
    updates = Membership.of(update)
    expected = updates if is_accepted else Membership()
    assert authorized_updates(record(*known), POLICY, "dc3", updates) == expected
    for trusted in ("dc1", "dc2"):
        assert authorized_updates(record(*known), POLICY, trusted, updates) == updates


def test_an_endorsement_leads_to_the_next_signer() -> None:
    updates = Membership.of(ENDORSEMENT, NEXT_TRUST, sign_listing(UNKNOWN_SIGNER, FOREIGN))
    assert authorized_updates(record(), POLICY, "dc3", updates) == updates


def test_a_revocation_applies_to_the_updates_that_come_with_it() -> None:
    updates = Membership.of(REVOKED_SIGNER, sign_listing(PRIMARY_SIGNER, FOREIGN))
    assert authorized_updates(record(), POLICY, "dc3", updates) == Membership.of(REVOKED_SIGNER)


def test_without_the_managed_ca_even_the_primary_reports_only_datacenters() -> None:
    updates = record(OWN, TOKEN, Datacenter("dc1"))
    assert authorized_updates(Membership(), UNMANAGED, "dc1", updates) == Membership.of(
        Datacenter("dc1")
    )


@pytest.mark.parametrize(
    ("names", "is_server"),
    [
        (("server.dc3.consul",), True),
        (("server.dc3.consul", "s3.server.dc3.consul", "server.dc1.consul"), True),
        (("server.dc3.consul", "s1.server.dc1.consul"), False),
        (("client.dc3.consul",), False),
        (("server.dc3.other",), False),
        ((), False),
    ],
)
def test_the_certificate_must_name_a_server_of_the_claimed_datacenter(
    names: tuple[str, ...], is_server: bool
) -> None:
    with nullcontext() if is_server else pytest.raises(DomainError, match="a server of 'dc3'"):
        check_server_name(POLICY, replace(PEER, dns_names=names), "dc3")


def hello(signed: ListedMachine, claimed: Roles, *endorsements: Endorsement) -> Hello:
    return Hello("dc3", "s3", RolesResponse("dc3", claimed), (signed,), "", endorsements)


@pytest.mark.parametrize(
    ("signer", "endorsements", "is_listed"),
    [
        (PRIMARY_SIGNER, [], True),
        (SECONDARY_SIGNER, [], False),
        (UNKNOWN_SIGNER, [], False),
        (UNKNOWN_SIGNER, [ENDORSEMENT], True),
    ],
)
def test_an_unknown_server_needs_the_signature_of_a_primary(
    signer: Signer, endorsements: list[Endorsement], is_listed: bool
) -> None:
    greeting = hello(sign_listing(signer, OWN), Roles(), *endorsements)
    assert (OWN.id in proven_updates(record(), POLICY, PEER, greeting).machines) is is_listed


PROMOTIONS: dict[str, tuple[list[Row], Signer, ListedMachine, bool]] = {
    "a server of the new primary": ([], SECONDARY_SIGNER, OWN, True),
    "an unknown signer": ([], UNKNOWN_SIGNER, OWN, False),
    "a replayed machine": ([], SECONDARY_SIGNER, replace(OWN, key_id="other"), False),
    "a client": ([], SECONDARY_SIGNER, replace(OWN, roles=("client",)), False),
    "a revoked server": ([revocation(OWN)], SECONDARY_SIGNER, OWN, False),
    "a removed datacenter": ([REMOVED], SECONDARY_SIGNER, OWN, False),
    "an earlier incarnation": ([READMITTED], SECONDARY_SIGNER, replace(OWN, incarnation=1), False),
    "an earlier epoch": ([Roles((Promotion(2, primary="dc1"),))], SECONDARY_SIGNER, OWN, False),
}


@pytest.mark.parametrize("case", PROMOTIONS)
def test_an_unknown_promotion_counts_only_with_the_senders_own_enrolment(case: str) -> None:
    known, signer, shown, is_proved = PROMOTIONS[case]
    signed = sign_listing(signer, shown)
    updates = proven_updates(record(*known), POLICY, PEER, hello(signed, PROMOTED))
    assert updates == (Membership.of(signed, PROMOTED) if is_proved else Membership())


def test_an_enrolment_by_the_known_primary_proves_no_promotion() -> None:
    signed = sign_listing(PRIMARY_SIGNER, OWN)
    assert proven_updates(record(), POLICY, PEER, hello(signed, PROMOTED)) == Membership.of(signed)


@pytest.mark.parametrize(
    ("valid", "change"),
    [
        (OWN, {"node": "S3"}),
        (OWN, {"datacenter": "dc.3"}),
        (OWN, {"incarnation": 1}),
        (OWN, {"incarnation": -1}),
        (OWN, {"enrolment_id": "A"}),
        (OWN, {"enrolled_s": UNIX_S_MAX + 1}),
        (OWN, {"signature": "0" * 4096}),
        (TOKEN, {"id": "A"}),
        (Datacenter("dc3"), {"incarnation": 1}),
        (revocation(OWN), {"at_s": -1}),
        (revocation(OWN), {"subject": "a\n"}),
        (Grant("id", "web", 1), {"service": "consul"}),
        (Grant("id", "web", 1), {"changes": 1 << 40}),
        (REMOVED, {"removals": {"dc3": 1 << 40}}),
        (PROMOTED, {"history": (Promotion(1 << 40),)}),
        (PROMOTED, {"history": (Promotion(1, at_ns=-1),)}),
        (TRUST, {"roots": (replace(PRIMARY_SIGNER.root, generation=2),)}),
        (TRUST, {"roots": (replace(PRIMARY_SIGNER.root, certificate=TRUST.bundle * 2),)}),
        (TRUST, {"signers": (KnownSigner("dc3", "A"),)}),
        (ENDORSEMENT, {"signer": "A"}),
        (sign_own_row(UNKNOWN_SIGNER.key, GENERATION), {"at_ns": 1}),
    ],
)
def test_malformed_updates_are_left_out(valid: Row, change: dict[str, Any]) -> None:
    def filtered(update: Row) -> Membership:
        known = record(replace(OWN, key_id=UNKNOWN_SIGNER.key_id))
        return well_formed(known, POLICY, "dc1", Membership.of(update), now_ns=NOW_NS)

    assert filtered(valid) == Membership.of(valid)
    assert filtered(replace(valid, **change)) == Membership()


@pytest.mark.parametrize(("sender", "is_accepted"), [("dc1", True), ("dc2", True), ("dc3", False)])
def test_another_secondary_cannot_use_up_the_space_for_its_removal(
    sender: str, is_accepted: bool
) -> None:
    updates = Membership.of(Roles(removals={"x" * ROLES_BYTES_MAX: 1}))
    assert (well_formed(record(), POLICY, sender, updates, now_ns=NOW_NS) == updates) is is_accepted


@pytest.mark.parametrize(
    ("here", "is_local", "has_row"),
    [("dc1", False, True), ("dc1", True, False), ("shop", False, True), ("depot", False, False)],
)
def test_a_token_is_a_machines_only_if_it_is_global_and_no_copy_in_another_branch(
    here: str, is_local: bool, has_row: bool
) -> None:
    ledger = TokenLedger(record(Roles().with_branch("shop").with_branch("depot")), here)
    token = ACLToken(
        secret_id="secret",
        local=is_local,
        description=TokenOwner("agent", "till", "shop").description,
    )
    assert bool(ledger.row_of(token)) == has_row


@pytest.mark.parametrize("kind", ["agent", ""])
def test_the_clone_of_a_machines_token_is_not_restored(kind: str) -> None:
    server = machine("s1", "dc1")
    ledger = TokenLedger(record(server, token_row(server, kind, "secret", "accessor")))
    assert bool(ledger.restorable("secret")) == bool(kind)


@pytest.mark.parametrize(
    ("name", "viewer"), [("server.shop.consul", ""), ("server.dc1.consul", "shop")]
)
def test_a_branch_exchanges_its_whole_record_only_with_its_own_servers(
    name: str, viewer: str
) -> None:
    context = ServerInMemory("shop")
    context.confine()
    parts = mock.Mock(_context=context, **{"_membership.branch_of.return_value": ""})
    assert gate.ExchangeGate.viewer(parts, PeerInfo(("10.0.0.1", 1), (name,))) == viewer


def test_a_secondary_reports_a_server_together_with_its_generation() -> None:
    updates = Membership.of(OWN, GENERATION)
    assert authorized_updates(record(), POLICY, "dc3", updates) == updates


@pytest.mark.parametrize("datacenter", ["shop", "dc1"])
def test_a_branch_passes_on_signed_machines_of_itself_and_of_full_members(datacenter: str) -> None:
    updates = Membership.of(sign_listing(PRIMARY_SIGNER, machine("s", datacenter)))
    known = record(Roles().with_branch("shop"))
    assert signed_updates(known, "shop", updates, {"dc1"}).machines == updates.machines


SHOP_SIGNED = sign_listing(SECONDARY_SIGNER, replace(OWN, datacenter="shop"))


@pytest.mark.parametrize(
    ("is_endorsed", "key_id", "is_proved"),
    [(True, OWN.key_id, True), (True, "other", False), (False, OWN.key_id, False)],
)
def test_a_branch_proves_a_promotion_only_with_its_own_row_and_an_endorsement(
    is_endorsed: bool, key_id: str, is_proved: bool
) -> None:
    endorsement = Endorsement(TRUST, rows=Membership(PROMOTED).encode())
    shown = [sign_listing(SECONDARY_SIGNER, endorsement)] if is_endorsed else []
    greeting = replace(hello(SHOP_SIGNED, PROMOTED, *shown), datacenter="shop")
    known = record(Roles().with_branch("shop"))
    updates = proven_updates(known, POLICY, replace(PEER, key_id=key_id), greeting)
    assert (updates.roles.latest == PROMOTED.latest) == is_proved


def test_the_generation_of_a_listed_full_member_is_passed_on() -> None:
    updates = Membership.of(GENERATION)
    assert signed_updates(record(OWN), "shop", updates, {"dc1"}) == updates
