"""Which tokens of machines a leader creates, lists and deletes."""

import asyncio
from copy import replace
from typing import Any
from unittest import mock

import pytest

from proconsul.cluster.identity import Identity
from proconsul.compat.releases import CONSUL_1_8
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.acl.requests import ACLTokenBatchSetRequest, ACLTokenListResponse
from proconsul.domain.acl.types import ACLToken, ACLTokenListStub
from proconsul.domain.enrolment.agent_ca import AGENT_CA, AgentCaState
from proconsul.domain.enrolment.grants import GrantRequest
from proconsul.domain.enrolment.machines import DNS, Machine
from proconsul.domain.enrolment.token_claims import LostTokens
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.federation.membership import Row
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.domain.federation.token_ledger import token_row
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment import grants, roles, service_settings, tokens
from proconsul.enrolment.token_recovery.claims import TokenClaims
from proconsul.federation.sync.lists.acl_kinds import ReplicatedTokens
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.server.acl.machine_tokens import before_write, return_lost
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import authorizer_for
from tests.support.listed_machines import leader_with
from tests.support.trust_values import PRIMARY_SIGNER, REMOVED, TRUST, machine, revocation

WEB = machine("web", role="client")
ACCESSOR = "aaaaaaaa-0000-4000-8000-000000000001"
TOKEN = token_row(WEB, DNS, "secret", ACCESSOR)
OLDER_BUILD = "dns token of enrolled node web in dc3"
OPERATOR = Call(AllowAll(), None)


async def store_token(leader: Any, secret: str, description: str = "") -> None:
    token = ACLToken(accessor_id=ACCESSOR, secret_id=secret, description=description)
    await leader.apply(MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([token]))


def stored(leader: Any, secret: str = "secret") -> Any:
    return leader.store.acl.token_by_secret(secret).value


@pytest.mark.parametrize(
    ("primary", "known", "description", "is_kept", "is_listed"),
    [
        ("dc1", [TOKEN], "", True, True),
        ("dc1", [TOKEN, revocation(WEB)], "", False, True),
        ("dc2", [TOKEN, revocation(WEB)], "", False, True),
        ("dc1", [revocation(WEB)], "an operator's token", True, False),
        ("dc1", [], OLDER_BUILD, True, True),
        ("dc2", [], OLDER_BUILD, True, False),
        ("dc1", [revocation(WEB)], OLDER_BUILD, False, False),
        ("dc2", [revocation(WEB)], OLDER_BUILD, True, False),
    ],
)
async def test_every_leader_deletes_revoked_tokens_but_only_the_primary_trusts_descriptions(
    primary: str, known: list[Row], description: str, is_kept: bool, is_listed: bool
) -> None:
    leader = await leader_with(WEB, *known, identity=Identity("s1", "i", "dc1", primary))
    await store_token(leader, "secret", description)
    await tokens.reconcile(leader)
    assert bool(stored(leader)) is is_kept
    assert bool(leader.membership.ledger.listed("secret")) is is_listed


async def test_no_token_is_listed_or_restored_beside_a_server_that_records_no_deletions() -> None:
    leader = await leader_with(WEB, TOKEN)
    leader.run_beside(CONSUL_1_8)
    await store_token(leader, "older", OLDER_BUILD)
    await tokens.reconcile(leader)
    await TokenClaims(leader, asyncio.Lock()).restore(LostTokens(secrets=("secret",)), OPERATOR)
    assert not leader.membership.ledger.listed("older")
    assert not stored(leader)


@pytest.mark.parametrize("is_taken", [False, True])
async def test_a_restored_token_keeps_its_accessor_unless_another_has_it(is_taken: bool) -> None:
    leader = await leader_with(WEB, TOKEN)
    if is_taken:
        await store_token(leader, "other")
    await TokenClaims(leader, asyncio.Lock()).restore(LostTokens(secrets=("secret",)), OPERATOR)
    assert (stored(leader).accessor_id != ACCESSOR) is is_taken


@pytest.mark.parametrize(
    ("known", "policies"),
    [
        ([], 2),
        ([WEB, TOKEN], 1),
        ([WEB, TOKEN, revocation(WEB)], 0),
        ([WEB, replace(TOKEN, kind="")], 0),
        ([Revocation(Revoked.TOKEN, TOKEN.id)], 0),
        ([REMOVED], 0),
    ],
)
async def test_a_known_secret_does_not_gain_the_policies_of_a_kubernetes_cluster(
    known: list[Row], policies: int
) -> None:
    leader = await leader_with(*known)
    await tokens.create_cluster_token(leader, "dc3", "secret")
    token = stored(leader)
    assert (len(token.policies) if token else 0) == policies


async def test_granting_names_and_restoring_tokens_need_acl_write() -> None:
    leader = await leader_with(WEB, TOKEN)
    call = Call(authorizer_for('acl = "read"\noperator = "write"'), None)
    with pytest.raises(PermissionDeniedError):
        await grants.change(leader, GrantRequest(target="dc3", node="web", services=("a",)), call)
    with pytest.raises(PermissionDeniedError):
        await TokenClaims(leader, asyncio.Lock()).restore(LostTokens(secrets=("secret",)), call)


@pytest.mark.parametrize("name", ["consul", "mesh-gateway", "db-sidecar-proxy", "*", "", "DB"])
async def test_a_reserved_or_malformed_name_is_not_granted(name: str) -> None:
    request = GrantRequest(target="dc3", node="web", services=(name,))
    with pytest.raises(DomainError, match="the service name"):
        await grants.change(await leader_with(WEB), request, OPERATOR)


async def test_new_roles_reach_only_the_enrolment_that_has_spent_the_invitation() -> None:
    namesake = replace(WEB, key_id="other", enrolment_id="other")
    leader = await leader_with(TRUST, WEB, namesake)
    await leader.put_record(AGENT_CA, AgentCaState(TRUST, (PRIMARY_SIGNER,)))
    planned = Machine(
        node="web",
        roles=("server",),
        key_hash=WEB.key_id,
        address=("10.0.0.1", 8301),
        accessor_id=WEB.enrolment_id,
        bootstrap_expect=0,
        predecessors=(),
    )
    for invitation in ("spent", "needless"):
        await roles.commit(leader, "dc3", planned, invitation)
    record = leader.membership.current
    assert record.machines[WEB.id].is_server
    assert record.machines[namesake.id] == namesake
    assert record.invitations_of(WEB) == {"spent"}


@pytest.mark.parametrize("accessor", ["", "malformed", ACCESSOR])
async def test_a_forged_accessor_in_the_record_stops_nothing_and_selects_no_other_token(
    accessor: str,
) -> None:
    """Any server may list a token, and the entry outlasts the revocation of that server."""
    forged = replace(TOKEN, accessor_id=accessor)
    leader = await leader_with(WEB, forged)
    leader.call = mock.AsyncMock(side_effect=TimeoutError)
    await store_token(leader, "management")
    assert not await return_lost(leader, lambda _accessor: True, "")
    await service_settings.find_instances(leader, "api")
    assert leader.call.call_args.args[1].token == ""
    assert (await tokens.issue_tokens(leader, WEB))[DNS] != "management"
    await tokens.create_tokens(leader, {"secret": forged})
    assert stored(leader).accessor_id != accessor


async def test_the_secret_of_a_revoked_token_cannot_be_used_under_another_description() -> None:
    leader = await leader_with(WEB, TOKEN, revocation(WEB))
    with pytest.raises(ProconsulError, match="revoked token of the machine dc3/web"):
        await before_write(leader, ACLToken(secret_id="secret"), None)


async def test_a_token_that_is_described_as_a_machines_is_tied_to_its_enrolment() -> None:
    leader = await leader_with(WEB)
    await before_write(leader, ACLToken(secret_id="secret", description=OLDER_BUILD), None)
    assert leader.membership.ledger.listed("secret").enrolment_id == WEB.enrolment_id


@pytest.mark.parametrize(
    ("rows", "at_primary", "is_branch", "is_offered"),
    [
        ([], None, False, True),
        ([], [ACLTokenListStub(accessor_id=ACCESSOR)], False, False),
        ([], None, True, False),
        ([revocation(WEB)], None, False, False),
    ],
    ids=["lost", "not lost", "in a branch", "revoked"],
)
async def test_replication_offers_the_primary_only_the_valid_tokens_that_it_has_lost(
    rows: list[Row], at_primary: list[ACLTokenListStub] | None, is_branch: bool, is_offered: bool
) -> None:
    leader = await leader_with(WEB, TOKEN, *rows)
    await store_token(leader, "secret")
    if is_branch:
        leader.confine()
    leader.primary.read = mock.AsyncMock(return_value=ACLTokenListResponse(tokens=at_primary))
    leader.call = mock.AsyncMock(return_value=True)
    _, listed = await ReplicatedTokens(leader).listed(0, "replication")
    assert list(listed) == (at_primary or [])
    offer = mock.call(
        methods.MACHINES_RETURN_TOKENS, LostTokens("replication", secrets=("secret",))
    )
    assert leader.call.call_args_list == ([offer] if is_offered else [])


async def test_a_new_description_does_not_free_the_unlisted_token_of_a_machine() -> None:
    leader = await leader_with(WEB)
    await store_token(leader, "secret", OLDER_BUILD)
    await before_write(leader, replace(stored(leader), description="mine"), None)
    assert leader.membership.ledger.listed("secret").node == WEB.node
