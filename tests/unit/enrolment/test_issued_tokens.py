"""Which tokens a leader creates for machines, and which it deletes or lists."""

from contextlib import nullcontext
from copy import replace
from typing import Any

import pytest

from proconsul.compat.releases import CONSUL_1_8, THIS_BUILD
from proconsul.domain.acl import requests as r
from proconsul.domain.acl.types import POLICY_MANAGEMENT_ID, ACLPolicy, ACLToken
from proconsul.domain.enrolment.token_owners import TokenOwner
from proconsul.domain.errors import DomainError, EnrolmentRefusedError
from proconsul.domain.federation import cluster_tokens
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import ListedToken, Revocation, Revoked
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.federation.tombstones import TombstoneBatch, TombstoneGroup, fingerprint
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment import tokens
from proconsul.state.table import POLICIES
from tests.support.listed_machines import leader_with
from tests.support.trust_values import machine, revocation

ID = "aaaaaaaa-0000-4000-8000-000000000001"
SECRET = "bbbbbbbb-0000-4000-8000-000000000001"
WEB = machine("web", "dc1", "client", enrolment_id=ID)
ROW = token_row(WEB, "dns", SECRET, "")


def stored(leader: Any, secret: str = SECRET) -> Any:
    return leader.store.acl.token_by_secret(secret).value


async def write_policy(leader: Any, policy: ACLPolicy) -> None:
    await leader.apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy.hashed()]))


async def write_unlisted(leader: Any) -> None:
    """Stores a token of `WEB` as an older build did, or as a restore brings it back."""
    token = ACLToken(ID, SECRET, description=TokenOwner("dns", "web", "dc1").description)
    await leader.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))


async def branch_with(*rows: Row) -> Any:
    leader = await leader_with(Roles().with_branch("dc1"), *rows)
    leader.confine()
    return leader


async def test_a_repeated_enrolment_gets_the_same_tokens_except_revoked_ones_and_dropped_roles() -> (
    None
):
    gateway = replace(WEB, roles=("gateway",))
    leader = await leader_with(gateway)
    first = await tokens.issue_tokens(leader, gateway)
    assert await tokens.issue_tokens(leader, gateway) == first
    assert [kind for kind in first if stored(leader, first[kind]).accessor_id == ID] == ["agent"]
    row = leader.membership.ledger.listed(first["agent"])
    await leader.membership.commit(Revocation(Revoked.TOKEN, row.id))
    second = await tokens.issue_tokens(leader, WEB)
    assert {kind: second[kind] == first[kind] for kind in second} == {"agent": False, "dns": True}
    assert leader.membership.ledger.listed(second["agent"]).accessor_id != ID


async def test_a_repeated_enrolment_replaces_a_token_that_is_listed_but_lost() -> None:
    leader = await leader_with(WEB, ROW)
    assert stored(leader, (await tokens.issue_tokens(leader, WEB))["dns"])


@pytest.mark.parametrize(
    ("row", "is_refused"),
    [
        (cluster_tokens.new_row(Membership(), "dc2", SECRET, "replication", ID), False),
        (cluster_tokens.new_row(Membership(), "dc3", SECRET, "replication", ID), True),
        (ROW, False),
    ],
)
def test_a_cluster_cannot_choose_the_token_of_another_cluster(
    row: ListedToken, is_refused: bool
) -> None:
    with pytest.raises(EnrolmentRefusedError) if is_refused else nullcontext():
        tokens.check_cluster_token(TokenLedger(Membership.of(row)), "dc2", SECRET)


async def test_an_operators_token_does_not_become_that_of_a_cluster() -> None:
    leader = await leader_with()
    await leader.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([ACLToken(ID, SECRET)]))
    await tokens.create_cluster_token(leader, "dc2", SECRET)
    assert not leader.membership.ledger.listed(SECRET)


@pytest.mark.parametrize(
    ("kind", "policies"), [("agent", []), ("service:db", []), ("management", ["global-management"])]
)
async def test_the_token_of_an_agent_or_a_service_has_no_policy(
    kind: str, policies: list[str]
) -> None:
    leader = await leader_with(WEB)
    await write_policy(leader, ACLPolicy(POLICY_MANAGEMENT_ID, "global-management"))
    await tokens.create_tokens(leader, {SECRET: replace(ROW, kind=kind)})
    assert [link.name for link in stored(leader).policies or ()] == policies


async def test_a_token_gets_the_operators_policy_of_its_name() -> None:
    leader = await leader_with(WEB)
    await write_policy(leader, ACLPolicy(ID, "proconsul-dns"))
    await tokens.create_tokens(leader, {SECRET: ROW})
    assert [link.id for link in stored(leader).policies] == [ID]


async def test_a_renamed_policy_keeps_its_name_and_its_rules() -> None:
    leader = await leader_with(WEB)
    await tokens.issue_tokens(leader, WEB)
    policy = leader.store.acl.stored_by_name(POLICIES, "proconsul-dns")
    await write_policy(leader, replace(policy, name="renamed", rules=""))
    await tokens.create_tokens(leader, {SECRET: ROW})
    assert [link.name for link in stored(leader).policies] == ["renamed"]


@pytest.mark.parametrize("name", ["proconsul-dns", "another"])
async def test_a_branch_creates_tokens_only_once_it_has_policies_and_writes_no_policy(
    name: str,
) -> None:
    leader = await branch_with(WEB)
    with pytest.raises(DomainError, match="not yet received the ACL policies"):
        await tokens.create_tokens(leader, {SECRET: ROW})
    await write_policy(leader, ACLPolicy(ID, name))
    await tokens.create_tokens(leader, {SECRET: ROW})
    assert list(POLICIES.rows(leader.store.tables)) == [ID]
    assert any(link.id == ID for link in stored(leader).policies) == (name == "proconsul-dns")


@pytest.mark.parametrize(
    ("primary", "has_consul", "is_created"),
    [("dc1", False, True), ("dc2", False, False), ("dc1", True, False)],
)
async def test_initial_tokens_are_created_only_in_a_primary_without_consul(
    primary: str, has_consul: bool, is_created: bool
) -> None:
    leader = await leader_with(initial_tokens={"dns": SECRET})
    leader.config.identity.primary_datacenter = primary
    leader.run_beside(CONSUL_1_8 if has_consul else THIS_BUILD)
    await tokens.create_initial_tokens(leader)
    assert bool(stored(leader)) == is_created


async def test_an_initial_token_whose_machine_is_revoked_does_not_come_back() -> None:
    leader = await leader_with(WEB, ROW, revocation(WEB), initial_tokens={"dns": SECRET})
    await tokens.create_initial_tokens(leader)
    assert not stored(leader)


@pytest.mark.parametrize(
    ("primary", "known", "is_deleted"),
    [
        ("dc1", [], True),
        ("dc2", [], False),
        ("dc2", [ROW], True),
        (
            "dc2",
            [TombstoneBatch("dc1", 0, (TombstoneGroup(fingerprint(Revoked.TOKEN, ROW.id)),))],
            True,
        ),
    ],
)
async def test_a_secondary_deletes_only_those_invalid_tokens_that_the_record_lists_or_has_pruned(
    primary: str, known: list[Row], is_deleted: bool
) -> None:
    leader = await leader_with(WEB, revocation(WEB), *known)
    leader.config.identity.primary_datacenter = primary
    await write_unlisted(leader)
    await tokens.reconcile(leader)
    assert (stored(leader) is None) == is_deleted


async def test_the_token_of_a_machine_outlasts_a_server_of_its_datacenter() -> None:
    server = machine("s2", "dc1")
    leader = await leader_with(WEB, server, ROW, replace(revocation(server), at_s=1))
    await write_unlisted(leader)
    await tokens.reconcile(leader)
    assert stored(leader)


async def test_a_branch_lists_the_tokens_of_its_machines_and_makes_them_local_once() -> None:
    leader = await branch_with(WEB)
    leader.config.identity.primary_datacenter = "dc2"
    await write_unlisted(leader)
    await tokens.reconcile(leader)
    assert stored(leader).local
    assert leader.membership.ledger.listed(SECRET)
    before = leader.index
    await tokens.reconcile(leader)
    assert leader.index == before


async def test_the_token_of_a_revoked_machine_does_not_return_as_that_of_a_cluster() -> None:
    leader = await leader_with(WEB, ROW, revocation(WEB))
    await tokens.create_cluster_token(leader, "dc2", SECRET)
    assert not stored(leader)


async def test_a_branch_does_not_bring_back_a_token_that_is_deleted_while_it_lists_it() -> None:
    leader = await branch_with(WEB)
    await write_unlisted(leader)
    commit = leader.membership.commit

    async def commit_after_deletion(*rows: Row) -> None:
        await leader.apply(MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest([ID]))
        await commit(*rows)

    leader.membership.commit = commit_after_deletion
    await tokens.reconcile(leader)
    assert not stored(leader)
