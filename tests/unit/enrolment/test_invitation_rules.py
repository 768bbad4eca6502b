"""Which machines an invitation admits."""

from contextlib import nullcontext
from copy import replace
from typing import Any

import pytest
from msgspec import json

from proconsul.domain.enrolment import invitations as inv
from proconsul.domain.enrolment.grants import GrantRequest
from proconsul.domain.enrolment.invitations import InviteRequest, RedeemRequest
from proconsul.domain.enrolment.machines import Applicant, Machine, Site
from proconsul.domain.errors import (
    DomainError,
    EnrolmentRefusedError,
    PermissionDeniedError,
    TrustRequiredError,
)
from proconsul.domain.federation.membership import Row
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.topology import Topology
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment import branch_grants, invitation_rules
from proconsul.enrolment.admission import adds_branch, admitting_roles, check_trust
from proconsul.enrolment.issuer import check_target, to_inviter, to_named_issuer
from tests.support import trust_values
from tests.support.endpoint_support import ServerInMemory
from tests.support.trust_values import (
    NOW_NS,
    PROMOTED,
    READMITTED,
    REMOVED,
    machine,
    record,
    revocation,
)

INVITATION = inv.Invitation(
    secret_hash=inv.hash_secret("secret"),
    datacenter="dc3",
    roles=("client",),
    uses_max=1,
    servers=0,
    expires_ns=NOW_NS + 1,
    pins=(b"old", b"root"),
    epoch=0,
)
USER = machine("web", invitation=INVITATION.id)
OTHER = machine("db")
ROLE_CHANGE = Revocation(Revoked.INVITATION, f"{INVITATION.id}/{OTHER.enrolment_id}")


@pytest.mark.parametrize(
    ("known", "change", "status"),
    [
        ([], {}, inv.OPEN),
        ([], {"expires_ns": NOW_NS}, inv.EXPIRED),
        ([], {"is_revoked": True}, inv.REVOKED),
        ([], {"pins": (b"old",)}, inv.VOID),
        ([Revocation(Revoked.INVITATION, INVITATION.id)], {}, inv.REVOKED),
        ([REMOVED], {}, inv.REVOKED),
        ([READMITTED], {}, inv.REVOKED),
        ([READMITTED], {"incarnation": 1}, inv.OPEN),
        ([PROMOTED], {}, inv.VOID),
        ([PROMOTED], {"epoch": 1}, inv.OPEN),
    ],
)
def test_an_invitation_is_valid_only_in_the_federation_that_created_it(
    known: list[Row], change: dict[str, Any], status: str
) -> None:
    invalidity = invitation_rules.find_invalidity(
        record(*known), replace(INVITATION, **change), pins=[b"root", b"next"], now_ns=NOW_NS
    )
    assert (invalidity.status if invalidity else inv.OPEN) == status


@pytest.mark.parametrize(
    ("known", "applicant", "is_admitted"),
    [
        ([OTHER], USER, True),
        ([USER], USER, True),
        ([USER], OTHER, False),
        ([USER], replace(USER, key_id="other"), False),
        ([USER, revocation(USER)], OTHER, False),
        ([OTHER, ROLE_CHANGE], USER, False),
    ],
)
def test_each_name_and_key_spends_one_use(
    known: list[Row], applicant: ListedMachine, is_admitted: bool
) -> None:
    with nullcontext() if is_admitted else pytest.raises(EnrolmentRefusedError, match="used up"):
        invitation_rules.check_uses(record(*known), INVITATION, applicant.node, applicant.key_id)


def test_a_spent_invitation_gives_its_user_no_other_roles() -> None:
    invitation_rules.check_reuse(record(USER), replace(INVITATION, uses_max=2), USER)
    with pytest.raises(EnrolmentRefusedError, match="used up"):
        invitation_rules.check_reuse(record(USER), INVITATION, USER)


def test_each_role_must_be_permitted_or_held() -> None:
    invitation_rules.check_roles(INVITATION, ["client", "gateway"], held=["gateway"])
    with pytest.raises(EnrolmentRefusedError, match="not for a server"):
        invitation_rules.check_roles(INVITATION, ["gateway", "server"], held=["gateway"])


def test_a_datacenter_with_machines_cannot_be_invited_as_a_branch() -> None:
    record = trust_values.record(trust_values.machine("s3", "dc3"))
    assert admitting_roles(record, InviteRequest(target="dc4", branch=True), "dc1", 1).is_branch(
        "dc4"
    )
    with pytest.raises(DomainError, match="has seen the federation's secrets"):
        admitting_roles(record, InviteRequest(target="dc3", branch=True), "dc1", 1)


@pytest.mark.parametrize("relays", [(), ("dc1", "dc3")])
def test_a_spoke_needs_other_datacenters_as_relays(relays: tuple[str, ...]) -> None:
    record = trust_values.record(Roles(relaying=Topology(1, relays)))
    with pytest.raises(DomainError, match="can be a spoke only"):
        admitting_roles(record, InviteRequest(target="dc3", spoke=True), "dc1", 1)


def test_an_outbound_only_spoke_gets_the_primary_as_its_relay() -> None:
    request = InviteRequest(target="dc3", spoke=True, outbound_only=True)
    assert admitting_roles(trust_values.record(), request, "dc1", 1).topology.relays == ("dc1",)


def test_a_branchs_name_can_be_withdrawn_even_beyond_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    roles = Roles().with_branch("shop").with_branch_name("shop", "till", granted=True)
    monkeypatch.setattr(branch_grants, "NAMES_BYTES_MAX", 1)
    with pytest.raises(DomainError, match="too many names"):
        branch_grants.changed_roles(roles, GrantRequest(target="shop", services=("web",)), "dc1")
    withdrawal = GrantRequest(target="shop", services=("till",), withdraw=True)
    assert not branch_grants.changed_roles(roles, withdrawal, "dc1").may_serve("shop", "till")


@pytest.mark.parametrize(
    ("is_branch", "inviter", "routed_to"),
    [(True, "dc2", "dc2"), (True, "dc3", "dc1"), (False, "dc2", "dc1")],
)
def test_only_a_branch_redeems_its_own_invitations(
    is_branch: bool, inviter: str, routed_to: str
) -> None:
    context = ServerInMemory("dc2")
    if is_branch:
        context.confine()
    assert to_inviter(context, RedeemRequest(datacenter=inviter)).datacenter == routed_to


WITH_SHOP = Roles().with_branch("shop")


@pytest.mark.parametrize(
    ("roles", "fields", "has_started", "must_choose"),
    [
        (Roles(), {}, False, False),
        (Roles(), {"outbound_only": True}, False, True),
        (WITH_SHOP, {}, False, True),
        (WITH_SHOP, {}, True, False),
        (WITH_SHOP.with_removal("new", removed=True), {}, True, True),
        (WITH_SHOP, {"branch": True}, False, False),
        (WITH_SHOP, {"full": True}, False, False),
        (WITH_SHOP, {"target": "shop"}, False, False),
        (WITH_SHOP, {"target": "dc3"}, False, False),
    ],
)
def test_a_new_site_that_may_be_meant_as_a_branch_needs_a_flag(
    roles: Roles, fields: dict[str, Any], has_started: bool, must_choose: bool
) -> None:
    request = InviteRequest(**{"target": "new", **fields})
    record = trust_values.record(roles, trust_values.machine("s3", "dc3"))
    with pytest.raises(TrustRequiredError) if must_choose else nullcontext():
        check_trust(record, request, Site(request.target, (), (), (), (), has_started))


def test_a_removed_branch_returns_as_one_unless_it_is_invited_as_a_full_member() -> None:
    removed = WITH_SHOP.with_removal("shop", removed=True)
    assert adds_branch(removed, InviteRequest(target="shop"))
    assert not adds_branch(removed, InviteRequest(target="shop", full=True))
    assert not adds_branch(WITH_SHOP, InviteRequest(target="shop", branch=True))


def test_the_primary_cannot_be_invited_as_a_branch() -> None:
    with pytest.raises(DomainError, match="is a full member"):
        admitting_roles(trust_values.record(), InviteRequest(target="dc1", branch=True), "dc1", 1)


@pytest.mark.parametrize("flag", ["branch", "outbound_only"])
@pytest.mark.parametrize(("relays", "expected"), [((), ("dc1",)), (("dc2",), ("dc2",))])
def test_a_new_spoke_keeps_the_relays_or_gets_the_primary(
    flag: str, relays: tuple[str, ...], expected: tuple[str, ...]
) -> None:
    record = trust_values.record(Roles(relaying=Topology(1, relays)))
    assert (
        admitting_roles(
            record, InviteRequest(target="new", **{flag: True}), "dc1", 1
        ).topology.relays
        == expected
    )


def test_a_machine_spends_one_use_even_if_the_record_lists_it_with_another_key() -> None:
    use = Machine("web", ("client",), "first", ("10.0.0.1", 1), USER.enrolment_id, 0, ())
    invitation = replace(INVITATION, uses=(use,))
    assert invitation_rules.users_of(record(USER), invitation) == [("web", "first")]


def test_a_change_of_roles_with_another_invitation_spends_no_use_of_this_one() -> None:
    change = Revocation(Revoked.INVITATION, f"another/{OTHER.enrolment_id}")
    assert not invitation_rules.users_of(record(OTHER, change), INVITATION)


@pytest.mark.parametrize(
    ("roles", "refusal"),
    [
        (Roles(), ""),
        (Roles().with_branch("dc3"), "Helm chart"),
        (Roles().with_reachability("dc3", 1, outbound_only=True, often_offline=False), "tunnels"),
    ],
)
def test_only_a_kubernetes_cluster_can_be_neither_a_branch_nor_outbound_only(
    roles: Roles, refusal: str
) -> None:
    invitation_rules.check_branch(roles, INVITATION, Applicant(), "")
    with pytest.raises(EnrolmentRefusedError, match=refusal) if refusal else nullcontext():
        invitation_rules.check_branch(roles, INVITATION, Applicant(cluster_token="secret"), "")


@pytest.mark.parametrize("flag", ["outbound_only", "often_offline"])
def test_an_invitation_declares_a_site_and_a_later_one_does_not_take_that_back(flag: str) -> None:
    roles = admitting_roles(record(), InviteRequest(target="new", **{flag: True}), "dc1", 1)
    assert getattr(roles, flag) == {"new"}
    assert admitting_roles(record(roles), InviteRequest(target="new"), "dc1", 2) == roles


def test_an_invitation_for_a_full_member_readmits_a_removed_branch_as_one() -> None:
    removed = record(WITH_SHOP.with_removal("shop", removed=True))
    roles = admitting_roles(removed, InviteRequest(target="shop", full=True), "dc1", 1)
    assert roles.admits("shop", 1)
    assert not roles.is_branch("shop")


def test_the_refusal_of_a_misspelt_branch_suggests_its_name() -> None:
    with pytest.raises(TrustRequiredError, match="Did you mean shop"):
        check_trust(
            record(WITH_SHOP), InviteRequest(target="shp"), Site("shp", (), (), (), (), False)
        )


def test_the_names_of_branches_may_fill_their_space_exactly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    granted = WITH_SHOP.with_branch_name("shop", "till", granted=True)
    monkeypatch.setattr(branch_grants, "NAMES_BYTES_MAX", len(json.encode(granted.branch_names)))
    request = GrantRequest(target="shop", services=("till",))
    assert branch_grants.changed_roles(WITH_SHOP, request, "dc1") == granted
    with pytest.raises(DomainError, match="too many names"):
        branch_grants.changed_roles(granted, replace(request, services=("web",)), "dc1")


@pytest.mark.parametrize(("named", "routed_to"), [("", "dc1"), ("dc2", "dc1"), ("shop", "shop")])
def test_a_request_about_invitations_goes_to_the_primary_unless_it_names_another_site(
    named: str, routed_to: str
) -> None:
    context = ServerInMemory("dc2")
    assert to_named_issuer(context, DCSpecificRequest(datacenter=named)).datacenter == routed_to


def test_a_branch_manages_only_its_own_machines() -> None:
    context = ServerInMemory("shop")
    context.confine()
    check_target(context, "shop")
    with pytest.raises(PermissionDeniedError, match="only its own machines"):
        check_target(context, "dc1")
