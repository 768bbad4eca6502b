"""Which tokens a branch gets, and with which secrets."""

from copy import replace
from typing import Any

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.branch_secrets import derive_secret
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.server.acl.branch_view import BranchAcls
from proconsul.state.fsm import Fsm

SECRET = "5c0f6a0e-93b1-4c55-8d27-0e6f3a7b91d4"
ACCESSOR = "aaaaaaaa-0000-0000-0000-000000000000"
# Each is the ID of a policy, and of a role with that policy.
EVERYWHERE = t.ACLLink("11111111-0000-0000-0000-000000000000")
CENTRE = t.ACLLink("22222222-0000-0000-0000-000000000000")


def _stored(record: Membership | None = None, **fields: Any) -> tuple[BranchAcls, t.ACLToken]:
    token = t.ACLToken(**{"accessor_id": ACCESSOR, "secret_id": SECRET, **fields})
    policies = [t.ACLPolicy(EVERYWHERE.id, "a"), t.ACLPolicy(CENTRE.id, "b", datacenters=["dc1"])]
    roles = [t.ACLRole(link.id, link.id, policies=[link]) for link in (EVERYWHERE, CENTRE)]
    fsm = Fsm()
    fsm.apply(1, encode_command(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest(policies)))
    fsm.apply(2, encode_command(MessageType.ACL_ROLE_SET, r.ACLRoleBatchSetRequest(roles)))
    fsm.apply(3, encode_command(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token])))
    return BranchAcls(fsm.store.acl, TokenLedger(record or Membership()), "shop"), token


def test_the_derivation_is_fixed_and_differs_by_branch_and_incarnation() -> None:
    assert derive_secret(SECRET, "shop", 0) == "9511c7c5-14e9-4d0d-a771-fd4509692c09"
    places = [("shop", 0), ("shop", 10), ("shop1", 0)]
    assert len({derive_secret(SECRET, *place) for place in places}) == len(places)


def test_a_branch_that_is_invited_again_gets_none_of_its_old_secrets() -> None:
    roles = Roles()
    secrets = set()
    for _ in range(3):
        roles = roles.with_branch("shop")
        view, token = _stored(Membership(roles=roles), policies=[EVERYWHERE])
        assert view.token(token).secret_id == view.secret(SECRET)
        secrets.add(view.secret(SECRET))
        roles = roles.with_removal("shop", removed=True).with_removal("shop", removed=False)
    assert len(secrets) == 3


@pytest.mark.parametrize(
    "fields",
    [
        {"policies": [EVERYWHERE, CENTRE]},
        {"roles": [EVERYWHERE, CENTRE]},
        {"service_identities": [t.ACLServiceIdentity("web")]},
        {"node_identities": [t.ACLNodeIdentity("n", "shop")]},
        {"type": t.TYPE_MANAGEMENT},
    ],
)
def test_a_token_that_grants_something_there_is_derived(fields: dict[str, Any]) -> None:
    view, token = _stored(**fields)
    assert view.token(token).secret_id == view.secret(SECRET) == derive_secret(SECRET, "shop", 0)
    assert CENTRE.id not in repr(view.token(token))


@pytest.mark.parametrize(
    "fields",
    [
        {"policies": [EVERYWHERE], "local": True},
        {"policies": [CENTRE], "type": t.TYPE_MANAGEMENT},
        {"roles": [CENTRE]},
        {"service_identities": [t.ACLServiceIdentity("web", ["dc1"])]},
        {"node_identities": [t.ACLNodeIdentity("n", "dc1")]},
    ],
)
def test_any_other_token_is_anonymous_there(fields: dict[str, Any]) -> None:
    view, token = _stored(**fields)
    assert view.token(token) is None
    assert not view.secret(SECRET)


@pytest.mark.parametrize(
    "fields", [{"secret_id": "root"}, {"secret_id": ACCESSOR}, {"description": f"is {SECRET}"}]
)
def test_a_secret_that_the_branch_could_recover_is_never_sent(fields: dict[str, Any]) -> None:
    view, token = _stored(policies=[EVERYWHERE], **fields)
    assert view.token(token) is None
    with pytest.raises(PermissionDeniedError, match="could guess"):
        view.secret(token.secret_id)


def test_a_branch_gets_no_token_whose_name_reveals_its_secret() -> None:
    view, token = _stored(policies=[EVERYWHERE], name="ci")
    assert view.token(token).name == "ci"
    view, token = _stored(policies=[EVERYWHERE], name=f"ci {SECRET.upper()}")
    assert view.token(token) is None


@pytest.mark.parametrize(
    "fields",
    [
        {"service_identities": [t.ACLServiceIdentity("web")]},
        {"node_identities": [t.ACLNodeIdentity("n", "shop")]},
    ],
)
def test_a_role_with_only_an_identity_is_copied(fields: dict[str, Any]) -> None:
    acls, _ = _stored()
    assert acls.role(t.ACLRole("id", "name", **fields))


def test_only_the_secrets_of_our_tokens_are_recognised() -> None:
    assert [_stored()[0].is_secret(text) for text in (SECRET, ACCESSOR)] == [True, False]
    assert not _stored(secret_id="anonymous")[0].is_secret("anonymous")


def test_a_guessable_secret_is_not_sent_even_if_its_token_is_unknown_here() -> None:
    with pytest.raises(PermissionDeniedError, match="could guess"):
        _stored()[0].secret("letmein")


@pytest.mark.parametrize("datacenters", [None, ["shop"], ["dc1"]])
def test_a_templated_policy_is_copied_if_it_is_valid_in_the_branch(
    datacenters: list[str] | None,
) -> None:
    role = t.ACLRole(
        "id", "name", templated_policies=[t.ACLTemplatedPolicy("builtin/dns", None, datacenters)]
    )
    assert _stored()[0].role(role) == (None if datacenters == ["dc1"] else role.hashed())


def test_a_copy_differs_from_its_token_only_in_the_secret() -> None:
    acls, token = _stored(policies=[EVERYWHERE])
    assert acls.token(token) == replace(token, secret_id=acls.derive(SECRET)).hashed()
    assert acls.policy(None) is None


def test_a_revoked_token_is_not_copied() -> None:
    machine = ListedMachine("dc1", "web", "key", "enrolment", ("client",))
    row = token_row(machine, "dns", SECRET, ACCESSOR)
    acls, token = _stored(
        Membership.of(machine, row, Revocation(Revoked.TOKEN, row.id)), policies=[EVERYWHERE]
    )
    assert acls.token(token) is None


def test_a_legacy_token_gets_no_copy_until_it_has_an_accessor() -> None:
    view, token = _stored(policies=[EVERYWHERE])
    assert view.token(replace(token, accessor_id="")) is None
