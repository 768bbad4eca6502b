"""What an enrolment gives to a branch, and what a hostile branch cannot make of it.

See docs/design/branches.md.
"""

import uuid
from copy import replace
from typing import Any

import pytest

from proconsul.domain.acl.types import ACLToken
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.enrolment.invitations import Invitation, RedeemRequest
from proconsul.domain.enrolment.machines import NameHolder, Site
from proconsul.domain.enrolment.token_claims import HeldToken, TokenClaim
from proconsul.domain.enrolment.token_owners import TokenOwner, as_local, owner_of
from proconsul.domain.errors import DomainError, EnrolmentRefusedError, PermissionDeniedError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.enrolment import redemption, roles
from proconsul.enrolment.client import enrol
from proconsul.enrolment.invitation_rules import check_branch
from proconsul.enrolment.token_recovery.claims import is_entitled
from proconsul.enrolment.tokens import is_obsolete
from proconsul.enrolment.validation import checked_site
from proconsul.pki.agent_ca import new_key
from proconsul.pki.token_claims import sign_claim
from proconsul.rpc import methods
from proconsul.server.membership_record.validation import UNIX_S_MAX
from tests.support.enrolment_support import GOSSIP_KEY, Cluster, applicant, started_primary

cluster = pytest.fixture(started_primary, name="cluster")

ROLES = Roles().with_branch("shop").with_branch("kiosk")
SERVER = ListedMachine("shop", "t1", "key", "enrolment", ("server",), invitation="first")
SITE = Site("shop", (GOSSIP_KEY,), (("10.0.0.1", 8300),), (("10.0.0.1", 8301),), ())


def token_of(owner: TokenOwner) -> ACLToken:
    return ACLToken(accessor_id="accessor", secret_id="secret", description=owner.description)


@pytest.mark.parametrize("datacenter", ["shop", "kiosk", "dc1"])
def test_confinement_ends_a_machines_token_in_all_other_datacenters(datacenter: str) -> None:
    token = token_of(TokenOwner("replication", "t1", "shop"))
    rows = SERVER, token_row(SERVER, "replication", "secret", "accessor")
    before = TokenLedger(Membership.of(*rows), datacenter)
    after = TokenLedger(Membership.of(ROLES, *rows), datacenter)
    assert not before.is_revoked(token)
    assert not before.is_issued_here(token)
    assert after.is_revoked(token) == (datacenter != "shop")
    assert after.is_issued_here(token) == (datacenter == "shop")
    assert bool(after.restorable("secret")) == (datacenter == "shop")


async def test_without_branches_only_a_new_remote_site_needs_its_trust_stated(
    cluster: Cluster,
) -> None:
    await cluster.add_gateway()
    line = await cluster.invite("ship")
    for flag in ("outbound_only", "often_offline"):
        with pytest.raises(DomainError, match="needs -branch or -full"):
            await cluster.invite("ship", **{flag: True})
    await cluster.invite("ferry", often_offline=True, full=True)
    await enrol(line, applicant("t1", "server"))
    await cluster.invite("ship", often_offline=True)
    membership = cluster.first.context.membership
    await membership.commit(membership.roles.with_removal("ship", removed=True))
    with pytest.raises(DomainError, match="needs -branch or -full"):
        await cluster.invite("ship", often_offline=True)


def test_a_token_that_becomes_local_stays_limited_to_its_machine() -> None:
    owner = TokenOwner("service:till", "t1", "shop")
    assert owner_of(as_local(token_of(owner))) == owner


@pytest.mark.parametrize(
    ("datacenter", "role", "expected"),
    [
        ("shop", "server", True),
        ("shop", "gateway", False),
        ("shop", "client", False),
        ("dc2", "server", False),
    ],
)
def test_only_a_server_of_a_branch_may_claim_a_management_token(
    datacenter: str, role: str, expected: bool
) -> None:
    machine = replace(SERVER, datacenter=datacenter, roles=(role,))
    assert is_entitled(Membership.of(ROLES, machine), machine, "management") == expected


def test_a_branch_ends_the_tokens_of_a_dropped_role_and_of_a_withdrawn_name() -> None:
    client = replace(SERVER, roles=("client",))
    grants = Grant("enrolment", "kept", 1), Grant("enrolment", "withdrawn", 2)
    ledger = TokenLedger(Membership.of(ROLES, client, *grants), "shop")
    kept = ["", "agent", "dns", "service:kept"]
    ended = ["gateway", "management", "replication", "service:withdrawn"]
    rows = [token_row(client, kind, "secret", "accessor") for kind in kept + ended]
    assert [row.kind for row in rows if is_obsolete(ledger, row)] == ended


@pytest.mark.parametrize(
    "lie",
    [
        {"datacenter": "dc1"},
        {"problem": "run this command"},
        {"has_started": False},
        {"gossip_keys": ("no key",)},
        {"gossip_addresses": (("provider=aws", 8301),)},
        {"rpc_addresses": (("10.0.0.1", 8300),) * 100},
        {"holders": (NameHolder("x" * 1000, False, False),)},
        {"holders": (NameHolder("x", False, False),) * 100},
    ],
)
def test_a_branchs_description_of_itself_is_checked(lie: dict[str, Any]) -> None:
    assert checked_site(SITE, "shop") == SITE
    with pytest.raises(DomainError, match="the response of shop has an invalid"):
        checked_site(replace(SITE, **lie), "shop")


def test_a_branch_redeems_only_its_own_invitations_and_gets_no_token_for_a_cluster() -> None:
    invitation = Invitation("hash", "shop", ("server",), 1, 1, 0, (), 0)
    server = applicant("t1", "server")
    check_branch(ROLES, invitation, server, "shop")
    for other in "dc1", "kiosk":
        with pytest.raises(EnrolmentRefusedError, match="for another datacenter"):
            check_branch(ROLES, replace(invitation, datacenter=other), server, "shop")
    with pytest.raises(EnrolmentRefusedError, match="Helm chart"):
        check_branch(ROLES, invitation, replace(server, cluster_token=str(uuid.uuid4())), "")


def test_a_branch_cannot_make_the_primary_sign_a_row_that_other_servers_refuse() -> None:
    roles.check_date(replace(SERVER, enrolled_s=UNIX_S_MAX - 1))
    with pytest.raises(EnrolmentRefusedError, match="false date"):
        roles.check_date(replace(SERVER, enrolled_s=UNIX_S_MAX))


@pytest.fixture
def two_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redemption, "BRANCH_ATTEMPTS_BURST", 2)
    monkeypatch.setattr(redemption, "BRANCH_ATTEMPTS_PER_S", 0)


@pytest.mark.usefixtures("two_attempts")
async def test_the_primary_gives_a_branch_no_token_no_foreign_key_and_few_attempts(
    cluster: Cluster,
) -> None:
    primary = cluster.first
    await cluster.add_gateway()
    victim = applicant("web")
    await enrol(await cluster.invite("dc1", "client"), victim)
    topology = ROLES.topology.changed(("dc1",), (), 0)
    await primary.context.membership.commit(ROLES.with_topology(topology))
    line = await cluster.invite("shop")
    key = new_key()
    request = RedeemRequest(line.secret, applicant("t1", "server", key))

    enrolment = await primary.call(methods.INVITATION_REDEEM, request)
    assert not any(map(cluster.has_token, enrolment.tokens.values()))
    claim = TokenClaim(held=(HeldToken("management", str(uuid.uuid4()), is_own=True),))
    with pytest.raises(PermissionDeniedError, match="only the branch shop"):
        await primary.call(
            methods.MACHINES_CLAIM_TOKENS, sign_claim(claim, enrolment.certificate, key)
        )
    with pytest.raises(EnrolmentRefusedError, match="belongs to another datacenter"):
        await enrol(line, replace(victim, roles=("gateway",)))
    with pytest.raises(DomainError, match="too many machines are joining shop"):
        await primary.call(methods.INVITATION_REDEEM, request)
