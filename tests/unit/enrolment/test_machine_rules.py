"""Which keys, roles, service names and tokens a machine may have."""

from contextlib import nullcontext
from copy import replace
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.acl.types import ACLToken
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.grants import SERVICES_MAX, Grant, GrantRequest, service_kind
from proconsul.domain.enrolment.invitations import Invitation
from proconsul.domain.enrolment.machines import AGENT, GATEWAY, REPLICATION, Machine
from proconsul.domain.enrolment.token_claims import TOKENS_MAX, HeldToken
from proconsul.domain.errors import DomainError, EnrolmentRefusedError, GrantRefusedError
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import (
    UNLISTED_KEYS,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.enrolment import grants, provisioning, roles
from proconsul.enrolment.agent_ca import listing, readmission
from proconsul.enrolment.token_recovery import claims
from proconsul.pki.agent_proofs import AgentCertificate
from tests.support.listed_machines import leader_with
from tests.support.trust_values import (
    POLICY,
    READMITTED,
    REMOVED,
    TRUST,
    UNMANAGED,
    machine,
    record,
    revocation,
)

SERVER = machine("s3")
WEB = machine("web", role="client")
EDGE = machine("edge", role="gateway")
TOKEN = token_row(WEB, AGENT, "secret", "accessor")
GRANT = Grant(WEB.enrolment_id, "api", 1)
CERTIFICATE = AgentCertificate(
    AgentName("dc3", "s3", True), SERVER.key_id, issued_s=100, ends_s=200
)


@pytest.mark.parametrize(
    ("known", "is_revoked"),
    [
        ([], False),
        ([WEB, SERVER, revocation(SERVER)], False),
        ([Revocation(Revoked.KEY, WEB.key_id)], True),
        ([WEB, revocation(WEB), machine("alias", key_id=WEB.key_id)], True),
        ([WEB, READMITTED], True),
    ],
)
def test_a_revoked_key_is_never_enrolled_again(known: list[Row], is_revoked: bool) -> None:
    assert provisioning.is_key_revoked(record(*known), WEB.key_id) is is_revoked


@pytest.mark.parametrize(
    ("known", "is_readmitted"),
    [
        (record(SERVER), True),
        (record(), False),
        (record(replace(SERVER, roles=("client",))), False),
        (record(SERVER, revocation(SERVER)), False),
        (record(SERVER, REMOVED), False),
        (record(SERVER, TRUST.revoking(frozenset({"dc3"}))), False),
        (Membership.of(SERVER, UNLISTED_KEYS), False),
    ],
)
def test_only_an_active_server_of_a_started_datacenter_is_readmitted(
    known: Membership, is_readmitted: bool
) -> None:
    with nullcontext() if is_readmitted else pytest.raises(DomainError, match="no listed server"):
        readmission.check_readmission(known, POLICY, readmission.listed_server(known, CERTIFICATE))
    with pytest.raises(DomainError, match="no listed server"):
        readmission.listed_server(known, replace(CERTIFICATE, name=AgentName("dc3", "s3", False)))


@pytest.mark.parametrize(
    ("leaving", "others", "is_allowed"),
    [
        (SERVER, [WEB], False),
        (SERVER, [machine("s4")], True),
        (SERVER, [machine("s4"), revocation(machine("s4"))], False),
        (SERVER, [machine("s1", "dc1")], False),
        (EDGE, [SERVER], True),
        (EDGE, [SERVER, machine("s1", "dc1")], False),
    ],
)
def test_the_last_server_or_needed_gateway_keeps_its_role(
    leaving: ListedMachine, others: list[Row], is_allowed: bool
) -> None:
    known = record(leaving, *others)
    roles.check_dropped_roles(known, leaving, leaving.roles)
    with nullcontext() if is_allowed else pytest.raises(EnrolmentRefusedError, match="is the last"):
        roles.check_dropped_roles(known, leaving, ("client",))


def test_a_dropped_role_loses_only_its_own_token() -> None:
    lost = token_row(SERVER, REPLICATION, "a", "")
    kept = token_row(SERVER, AGENT, "b", ""), token_row(machine("s4"), REPLICATION, "c", "")
    ledger = TokenLedger(record(lost, *kept))
    revocations = listing.token_revocations(ledger, SERVER, replace(SERVER, roles=("client",)))
    assert [revoked.id for revoked in revocations] == [f"token/{lost.id}"]


@pytest.mark.parametrize(
    "change", [{"target": ""}, {"node": ""}, {"target": "dc1"}, {"node": "s3"}, {"withdraw": True}]
)
def test_a_grant_names_exactly_one_active_machine(change: dict[str, Any]) -> None:
    known = record(WEB, EDGE, SERVER, revocation(SERVER))
    request = GrantRequest(target="dc3", node="web", services=("api",))
    assert grants.select_machines(known, request) == [WEB]
    with pytest.raises(GrantRefusedError):
        grants.select_machines(known, replace(request, **change))


def test_only_a_withdrawal_revokes_the_token_of_a_name() -> None:
    token = token_row(WEB, service_kind("api"), "api", "")
    ledger = TokenLedger(record(WEB, GRANT, TOKEN, token))
    assert grants.grant_updates(ledger, WEB, ["api"], is_active=True, now_s=7) == [GRANT]
    assert grants.grant_updates(ledger, WEB, ["api"], is_active=False, now_s=7) == [
        replace(GRANT, changes=2, withdrawn_s=7, cutoffs=1),
        Revocation(Revoked.TOKEN, token.id, 7, "withdrawn"),
    ]


def test_the_limit_of_names_includes_earlier_grants() -> None:
    names = [f"s{number}" for number in range(SERVICES_MAX)]
    assert grants.grant_updates(TokenLedger(record()), WEB, names, is_active=True, now_s=0)
    with pytest.raises(GrantRefusedError):
        grants.grant_updates(TokenLedger(record(GRANT)), WEB, names, is_active=True, now_s=0)


@pytest.mark.parametrize(
    ("kind", "entitled"),
    [
        (AGENT, [SERVER, WEB, EDGE]),
        (REPLICATION, [SERVER]),
        (GATEWAY, [EDGE]),
        (service_kind("api"), [WEB]),
        (service_kind("withdrawn"), []),
        ("api", []),
    ],
)
def test_tokens_follow_from_roles_and_grants(kind: str, entitled: list[ListedMachine]) -> None:
    known = record(GRANT, Grant(WEB.enrolment_id, "withdrawn", 2))
    for claimant in (SERVER, WEB, EDGE):
        assert claims.is_entitled(known, claimant, kind) is (claimant in entitled)


def claim(
    *known: Row, stored: ACLToken | None = None, is_own: bool = True, is_usable: bool = True
) -> bool:
    held = HeldToken(AGENT, "secret", is_own)
    ledger = TokenLedger(record(WEB, *known))
    return claims.claimable_token(ledger, WEB, held, stored, is_usable=is_usable) is not None


@pytest.mark.parametrize(
    ("known", "facts", "is_granted"),
    [
        ([], {}, True),
        ([], {"is_own": False}, False),
        ([], {"is_usable": False}, False),
        ([], {"stored": ACLToken(secret_id="secret")}, False),
        ([TOKEN], {"is_own": False}, True),
        ([TOKEN, Revocation(Revoked.TOKEN, TOKEN.id)], {}, False),
        ([TOKEN, revocation(WEB)], {}, False),
        ([replace(TOKEN, kind=REPLICATION)], {}, False),
        ([replace(TOKEN, enrolment_id="predecessor")], {}, False),
        ([replace(TOKEN, enrolment_id="")], {}, True),
        ([replace(TOKEN, enrolment_id="", node="other")], {}, False),
    ],
)
def test_a_machine_claims_only_its_own_valid_or_new_secrets(
    known: list[Row], facts: dict[str, Any], is_granted: bool
) -> None:
    assert claim(*known, **facts) is is_granted


def test_a_machine_cannot_fill_the_record_with_tokens() -> None:
    tokens = [replace(TOKEN, id=str(number)) for number in range(TOKENS_MAX)]
    assert claim(*tokens[1:])
    with pytest.raises(DomainError, match="enrol it again"):
        claim(*tokens)


@pytest.mark.parametrize(
    ("has_acls", "policy", "records_deletions", "message"),
    [
        (False, POLICY, True, "ACL support disabled"),
        (True, UNMANAGED, True, "manage"),
        (True, POLICY, False, "first upgrade all servers of dc2"),
    ],
)
def test_no_token_is_recreated_unless_its_deletion_would_be_known(
    has_acls: bool, policy: TrustPolicy, records_deletions: bool, message: str
) -> None:
    claims.check_ready(POLICY, has_acls=True, records_deletions=True)
    with pytest.raises(DomainError, match=message):
        claims.check_ready(policy, has_acls=has_acls, records_deletions=records_deletions)


def test_a_name_can_be_withdrawn_although_merged_grants_exceed_the_limit() -> None:
    others = (replace(GRANT, service=f"s{number}") for number in range(SERVICES_MAX))
    ledger = TokenLedger(record(GRANT, *others))
    updates = grants.grant_updates(ledger, WEB, ["api"], is_active=False, now_s=0)
    assert updates == [replace(GRANT, changes=2, cutoffs=1)]


@pytest.mark.parametrize("name", ["consul", "mesh-gateway", "api-sidecar-proxy", "*", ""])
def test_a_reserved_or_malformed_name_is_never_granted(name: str) -> None:
    with pytest.raises(GrantRefusedError, match="the service name"):
        grants.grant_updates(TokenLedger(record()), WEB, [name], is_active=True, now_s=0)


def test_a_name_is_taken_for_a_branch_only_if_that_exists_and_no_machine_has_it() -> None:
    request = GrantRequest(target="dc3", node="web", services=("api",))
    branch = Roles().with_branch("web")
    assert grants.select_machines(record(branch, WEB), request) == [WEB]
    with pytest.raises(GrantRefusedError, match="web is a branch"):
        grants.select_machines(record(branch), request)
    with pytest.raises(GrantRefusedError, match="no machine"):
        grants.select_machines(record(), request)


@pytest.mark.parametrize(
    ("known", "granted"), [([WEB], ["api"]), ([], []), ([WEB, replace(GRANT, changes=2)], [])]
)
async def test_a_join_grants_the_invitations_names_to_a_listed_machine_but_undoes_no_withdrawal(
    known: list[Row], granted: list[str]
) -> None:
    leader = await leader_with(*known)
    invitation = Invitation("hash", "dc3", ("client",), 1, 0, 0, (), 0, services=("api",))
    planned = Machine("web", WEB.roles, WEB.key_id, ("10.0.0.1", 1), WEB.enrolment_id, 0, ())
    await grants.redeem(leader, invitation, planned)
    assert leader.membership.current.granted().get(WEB.enrolment_id, []) == granted


@pytest.mark.parametrize(
    ("changing", "new_roles", "is_freed"),
    [
        (SERVER, ("client",), True),
        (SERVER, ("server", "gateway"), False),
        (WEB, ("gateway",), False),
    ],
)
async def test_only_a_server_that_stops_being_one_gives_up_its_vote(
    changing: ListedMachine, new_roles: tuple[str, ...], is_freed: bool
) -> None:
    leader = await leader_with()
    leader.call = mock.AsyncMock(return_value="")
    await roles.free_vote(leader, changing, new_roles)
    assert leader.call.await_count == is_freed
