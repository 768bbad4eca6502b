"""What a machine's key can claim, and what becomes of the tokens of older builds."""

import asyncio
import uuid
from copy import replace
from unittest import mock

import pytest

from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.acl.requests import ACLTokenBatchSetRequest
from proconsul.domain.acl.types import RESERVED_PREFIX, ACLToken
from proconsul.domain.enrolment import token_claims
from proconsul.domain.enrolment.grants import Grant, GrantRequest
from proconsul.domain.enrolment.token_claims import HeldToken, LostTokens, TokenClaim
from proconsul.domain.errors import AclNotFoundError, PermissionDeniedError
from proconsul.domain.federation.cluster_tokens import DESCRIPTION_PREFIX
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_hash, token_row
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment import service_settings, tokens
from proconsul.enrolment.client import enrol
from proconsul.enrolment.token_recovery import claims
from proconsul.pki.agent_ca import new_key
from proconsul.pki.token_claims import sign_claim
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.server.acl import machine_tokens
from proconsul.util.errors import ProconsulError
from tests.support.enrolment_support import ROOT, Cluster, applicant, started_primary
from tests.support.listed_machines import leader_with

cluster = pytest.fixture(started_primary, name="cluster")
SECRET = "bbbbbbbb-0000-4000-8000-000000000001"
CLAIM = TokenClaim(held=(HeldToken("dns", SECRET, is_own=True),))


async def client(cluster: Cluster) -> tuple[str, str]:
    """Enrols web, and returns its certificate and its key."""
    key = new_key()
    return (
        await enrol(await cluster.invite("dc1", "client"), applicant("web", key=key))
    ).certificate, key


async def write_as_an_older_build(cluster: Cluster) -> None:
    token = ACLToken(
        accessor_id=str(uuid.uuid4()),
        secret_id=SECRET,
        description="dns token of enrolled node web in dc1",
    )
    await cluster.first.context.apply(MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([token]))


async def test_only_the_key_of_a_listed_machine_claims_a_token(cluster: Cluster) -> None:
    certificate, key = await client(cluster)
    altered = replace(sign_claim(TokenClaim(), certificate, key), held=CLAIM.held)
    for forged in (altered, sign_claim(CLAIM, certificate, new_key())):
        with pytest.raises(ProconsulError, match="not signed"):
            await cluster.first.call(methods.MACHINES_CLAIM_TOKENS, forged)
    await cluster.first.call(methods.MACHINES_REVOKE, RevokeRequest(ROOT, node="web"))
    with pytest.raises(ProconsulError, match="is revoked"):
        await cluster.first.call(methods.MACHINES_CLAIM_TOKENS, sign_claim(CLAIM, certificate, key))
    assert not await cluster.first.call(
        methods.MACHINES_RETURN_TOKENS, LostTokens(ROOT, secrets=(SECRET,))
    )
    assert not cluster.has_token(SECRET)


async def test_a_machine_gets_no_token_of_another_role_and_touches_none_of_others(
    cluster: Cluster,
) -> None:
    own = await client(cluster)
    others = cluster.initial_tokens["dns"]
    before = cluster.first.context.membership.current
    for held in (
        HeldToken("replication", SECRET, True),
        HeldToken("gateway", SECRET, True),
        HeldToken("dns", SECRET, False),
        *(HeldToken("dns", secret, True) for secret in (ROOT, others, "anonymous", "weak", "")),
    ):
        claim = sign_claim(TokenClaim(held=(held,), retired=(token_hash(others),)), *own)
        assert not (await cluster.first.call(methods.MACHINES_CLAIM_TOKENS, claim)).accessors
    after = cluster.first.context.membership.current
    assert (after.tokens, after.revocations) == (before.tokens, before.revocations)


async def test_a_machine_is_told_to_replace_only_its_own_unusable_secrets(cluster: Cluster) -> None:
    own = await client(cluster)
    for held, refused in (
        (HeldToken("dns", SECRET, is_own=False), ()),
        (HeldToken("dns", ROOT, is_own=True), ()),
        (HeldToken("dns", SECRET, is_own=True), ()),
        (HeldToken("dns", "weak", is_own=True), ("dns",)),
    ):
        claim = sign_claim(TokenClaim(held=(held,)), *own)
        assert (await cluster.first.call(methods.MACHINES_CLAIM_TOKENS, claim)).refused == refused


async def test_a_machine_cannot_fill_the_record(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(token_claims, "TOKENS_MAX", 2)
    with pytest.raises(ProconsulError, match="has had 2 tokens"):
        await cluster.first.call(
            methods.MACHINES_CLAIM_TOKENS, sign_claim(CLAIM, *await client(cluster))
        )


async def test_a_token_of_an_older_build_is_listed_and_ends_with_its_machine(
    cluster: Cluster,
) -> None:
    context = cluster.first.context
    await write_as_an_older_build(cluster)
    await tokens.reconcile(context)
    await context.membership.commit(ListedMachine("dc1", "web", "key", "id", ("client",)))
    assert context.membership.ledger.restorable(SECRET)
    await cluster.first.call(methods.MACHINES_REVOKE, RevokeRequest(ROOT, node="web"))
    assert not cluster.has_token(SECRET)


async def test_a_token_from_an_older_snapshot_does_not_pass_to_a_successor(
    cluster: Cluster,
) -> None:
    await client(cluster)
    (row,) = cluster.first.context.membership.current.members("dc1", "web")
    await cluster.first.context.membership.commit(
        replace(row, key_id="00", signer="", signature="")
    )
    await write_as_an_older_build(cluster)
    with pytest.raises(AclNotFoundError):
        await cluster.first.acl.resolve(SECRET)


async def test_a_machine_cannot_claim_a_reserved_secret_or_an_accessor(cluster: Cluster) -> None:
    certificate, key = await client(cluster)
    accessor = cluster.first.store.acl.token_by_secret(ROOT).value.accessor_id
    for secret in (accessor, RESERVED_PREFIX + "ff", SECRET):
        claim = TokenClaim(held=(HeldToken("dns", secret, is_own=True),))
        await cluster.first.call(methods.MACHINES_CLAIM_TOKENS, sign_claim(claim, certificate, key))
        assert cluster.has_token(secret) == (secret == SECRET)
    with pytest.raises(PermissionDeniedError, match="not listed yet"):
        await claims.authenticate(await leader_with(), sign_claim(CLAIM, certificate, key))


WEB = ListedMachine("dc1", "web", "key", "enrolment", ("client",))
OF_WEB = "dns token of enrolled node web in dc1"


@pytest.mark.parametrize(
    ("fields", "original", "is_listed"),
    [
        ({}, None, False),
        ({"description": OF_WEB}, None, True),
        ({}, ACLToken(secret_id="original", description=OF_WEB), True),
        ({}, ACLToken(secret_id="original"), False),
        ({"description": DESCRIPTION_PREFIX + "dc1"}, None, True),
        ({"description": DESCRIPTION_PREFIX + "dc1", "local": True}, None, False),
        ({"description": DESCRIPTION_PREFIX + "dc9"}, None, False),
        ({"description": "dc1"}, None, False),
    ],
)
async def test_an_operators_token_is_listed_if_it_stands_for_that_of_a_machine_or_a_cluster(
    fields: dict[str, object], original: ACLToken | None, is_listed: bool
) -> None:
    leader = await leader_with(WEB)
    await machine_tokens.before_write(
        leader, replace(ACLToken(secret_id=SECRET), **fields), original
    )
    assert bool(leader.membership.ledger.listed(SECRET)) == is_listed


@pytest.mark.parametrize("has_managed_ca", [False, True])
async def test_deleting_a_lost_token_revokes_only_its_own_row(has_managed_ca: bool) -> None:
    rows = (token_row(WEB, "dns", name, name) for name in ("kept", "lost"))
    leader = await leader_with(WEB, *rows, agent_ca_enabled=has_managed_ca)
    await machine_tokens.before_delete(leader, None, "LOST")
    ledger = leader.membership.ledger
    assert (bool(ledger.restorable("kept")), bool(ledger.restorable("lost"))) == (
        True,
        not has_managed_ca,
    )


@pytest.mark.parametrize("is_own", [False, True])
def test_a_machine_adopts_an_unlisted_token_only_if_it_was_issued_to_it(is_own: bool) -> None:
    ledger = TokenLedger(Membership.of(WEB))
    stored = ACLToken(secret_id=SECRET, description=OF_WEB)
    row = claims.claimable_token(
        ledger, WEB, HeldToken("dns", SECRET, is_own=is_own), stored, is_usable=True
    )
    assert bool(row and row.enrolment_id) == is_own


@pytest.mark.parametrize(("issued_at", "is_obsolete"), [(0, False), (1, True), (3, False)])
def test_a_branchs_token_ends_if_its_name_was_withdrawn_since_even_if_it_is_granted_again(
    issued_at: int, is_obsolete: bool
) -> None:
    ledger = TokenLedger(Membership.of(WEB, Grant(WEB.enrolment_id, "db", 3)))
    row = replace(token_row(WEB, "service:db", SECRET, "accessor"), grant_changes=issued_at)
    assert tokens.is_obsolete(ledger, row) == is_obsolete


async def test_initial_tokens_do_not_count_as_created_before_any_are_configured() -> None:
    leader = await leader_with()
    await tokens.create_initial_tokens(leader)
    assert not leader.store.metadata.get(tokens.INITIAL_TOKENS_CREATED).value


@pytest.mark.parametrize(("named", "routed_to"), [("", "dc1"), ("dc3", "dc3")])
async def test_a_servers_watch_goes_to_the_primary_unless_it_names_a_datacenter(
    named: str, routed_to: str
) -> None:
    watch = token_claims.TokenWatch(datacenter=named, held=(HeldToken("replication", SECRET),))
    assert (
        claims.TokenClaims(await leader_with(), asyncio.Lock()).to_tokens(watch).datacenter
        == routed_to
    )


@pytest.mark.parametrize(
    ("kind", "replicates", "routed_to"),
    [("dns", True, ""), ("dns", False, "dc1"), ("replication", True, "dc1")],
)
async def test_a_watch_stays_local_only_for_a_client_whose_datacenter_replicates_tokens(
    kind: str, replicates: bool, routed_to: str
) -> None:
    endpoints = claims.TokenClaims(
        await leader_with(enable_token_replication=replicates), asyncio.Lock()
    )
    watch = token_claims.TokenWatch(held=(HeldToken(kind, SECRET),))
    assert endpoints.to_tokens(watch).datacenter == routed_to


@pytest.mark.parametrize(
    ("kind", "is_stored", "is_revoked", "is_missing"),
    [
        ("dns", True, False, False),
        ("dns", False, False, True),
        ("dns", True, True, True),
        ("service:db", False, False, True),
        ("service:db", False, True, False),
    ],
)
async def test_a_token_is_missing_if_it_is_lost_or_if_it_is_revoked_and_can_be_replaced(
    kind: str, is_stored: bool, is_revoked: bool, is_missing: bool
) -> None:
    row = token_row(WEB, kind, SECRET, "")
    leader = await leader_with(WEB, row)
    await tokens.create_tokens(leader, {SECRET: row} if is_stored else {})
    if is_revoked:
        await leader.membership.commit(Revocation(Revoked.TOKEN, row.id))
    watch = token_claims.TokenWatch(held=(HeldToken(kind, SECRET),))
    missing = await claims.TokenClaims(leader, asyncio.Lock()).missing(
        watch, Call(AllowAll(), None)
    )
    assert missing.kinds == (kind,) * is_missing


@pytest.mark.parametrize(("roles", "changes"), [(Roles(), 0), (Roles().with_branch("dc1"), 3)])
def test_only_a_branch_notes_the_grant_under_which_it_issues_a_token(
    roles: Roles, changes: int
) -> None:
    ledger = TokenLedger(Membership.of(roles, WEB, Grant(WEB.enrolment_id, "db", 3)), "dc1")
    held = HeldToken("service:db", SECRET, is_own=True)
    assert claims.claimable_token(ledger, WEB, held, None, is_usable=True).grant_changes == changes


async def test_only_a_granted_name_is_looked_up_and_only_with_its_token_are_settings_applied(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = await client(cluster)
    await cluster.first.call(
        methods.MACHINES_GRANT, GrantRequest(ROOT, target="dc1", node="web", services=("db",))
    )
    for name, secret, is_looked_up, is_applied in (
        ("api", SECRET, False, False),
        ("db", "weak", True, False),
        ("db", SECRET, True, True),
    ):
        monkeypatch.setattr(service_settings, "find_instances", find := mock.AsyncMock())
        monkeypatch.setattr(service_settings, "apply", apply := mock.AsyncMock())
        held = HeldToken(f"service:{name}", secret, is_own=True), HeldToken("gateway", "")
        claim = TokenClaim(held=held, service=token_claims.ServiceSettings(name))
        result = await cluster.first.call(methods.MACHINES_CLAIM_TOKENS, sign_claim(claim, *own))
        assert (find.called, apply.called) == (is_looked_up, is_applied)
        assert result.ungranted == (() if is_looked_up else (name,))


async def test_a_revoked_token_or_any_lost_one_of_an_older_builds_machine_is_to_be_replaced(
    cluster: Cluster,
) -> None:
    own = await client(cluster)
    membership = cluster.first.context.membership

    async def refused(secret: str, *, is_own: bool, retired: tuple[str, ...] = ()) -> bool:
        claim = TokenClaim(held=(HeldToken("dns", secret, is_own),), retired=retired)
        result = await cluster.first.call(methods.MACHINES_CLAIM_TOKENS, sign_claim(claim, *own))
        return bool(result.refused)

    assert not await refused(SECRET, is_own=True)
    assert await refused(SECRET, is_own=False, retired=(token_hash(SECRET),))
    assert not await refused("unlisted", is_own=False)
    (row,) = membership.current.members("dc1", "web")
    await membership.commit(replace(row, enrolled_s=row.enrolled_s + 1, signer="", signature=""))
    assert await refused("unlisted", is_own=False)


async def test_retiring_a_services_token_again_deletes_no_protocol(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service_settings, "delete_unused_protocol", delete := mock.AsyncMock())
    claim = sign_claim(TokenClaim(retired=(token_hash(SECRET),)), *await client(cluster))
    membership = cluster.first.context.membership
    (row,) = membership.current.members("dc1", "web")
    await membership.commit(token_row(row, "service:db", SECRET, ""))
    for _ in range(2):
        await cluster.first.call(methods.MACHINES_CLAIM_TOKENS, claim)
    assert delete.await_count == 1
