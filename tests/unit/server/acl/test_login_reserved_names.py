"""No claim chooses a policy or a role that gives access to everything."""

from uuid import uuid4

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.bindings import LoginIdentity
from proconsul.domain.base import GoStruct
from proconsul.domain.enrolment.machines import POLICY_RULES, REPLICATION
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.server.acl.logins import Logins
from proconsul.server.acl.read_only import READ_ONLY
from tests.support.acl_in_memory import AclInMemory

METHOD = t.ACLAuthMethod("ci", "jwt")
CLAIM = "${value.project}"
SHOP = t.ACLPolicy(str(uuid4()), "shop")
REPLICATING = t.ACLPolicy(
    str(uuid4()), "proconsul-replication", rules=POLICY_RULES[REPLICATION], datacenters=["dc2"]
)
ROLES = {
    "replicators": REPLICATING.id,
    "people-admin": SHOP.id,  # It was edited.
    "ops": t.POLICY_MANAGEMENT_ID,
    "auditors": t.POLICY_READ_ONLY_ID,
    "shop": SHOP.id,
}


async def log_in(
    project: str, *rules: tuple[str, str], management: str = "global-management"
) -> t.ACLToken:
    """`rules` has bind types and names. They skip the endpoint, like those in a snapshot."""
    acls = AclInMemory()
    policies = [
        t.ACLPolicy(t.POLICY_MANAGEMENT_ID, management, rules=t.MANAGEMENT_RULES),
        READ_ONLY,
        SHOP,
        REPLICATING,
    ]
    roles = [
        t.ACLRole(str(uuid4()), name, policies=[t.ACLLink(row)]) for name, row in ROLES.items()
    ]
    nomad = t.ACLTemplatedPolicy(template_name="builtin/nomad-server")
    roles.append(t.ACLRole(str(uuid4()), "nomad", templated_policies=[nomad]))
    stored = [
        t.ACLBindingRule(str(uuid4()), auth_method="ci", bind_type=kind, bind_name=name)
        for kind, name in rules
    ]
    apply = acls.server.apply
    await apply(MessageType.ACL_AUTH_METHOD_SET, r.ACLAuthMethodBatchSetRequest([METHOD]))
    await apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest(policies))
    await apply(MessageType.ACL_ROLE_SET, r.ACLRoleBatchSetRequest(roles))
    await apply(MessageType.ACL_BINDING_RULE_SET, r.ACLBindingRuleBatchSetRequest(stored))
    identity = LoginIdentity(GoStruct(), {"value.project": project})
    return await Logins(acls.system).granted(METHOD, identity)


@pytest.mark.parametrize(
    ("kind", "name", "project"),
    [
        ("policy", CLAIM, "global-management"),
        ("policy", CLAIM, "Global-MANAGEMENT"),
        ("policy", "GLOBAL-${ value.project }", "management"),
        ("policy", CLAIM, "builtin/global-read-only"),
        ("role", CLAIM, "people-admin"),
        ("role", f"People-{CLAIM}", "Admin"),
        ("role", CLAIM, "ops"),
        ("role", CLAIM, "auditors"),
        ("policy", CLAIM, "proconsul-replication"),
        ("role", CLAIM, "replicators"),
        ("role", CLAIM, "nomad"),
        ("templated-policy", f"builtin/{CLAIM}", "nomad-server"),
    ],
)
async def test_a_login_is_refused_if_a_claim_chooses_a_reserved_name(
    kind: str, name: str, project: str
) -> None:
    with pytest.raises(PermissionDeniedError, match=f"a claim cannot choose the {kind}"):
        await log_in(project, (kind, name), ("policy", "shop"))


async def test_the_management_policy_is_reserved_under_another_name_too() -> None:
    with pytest.raises(PermissionDeniedError, match="cannot choose the policy root"):
        await log_in("root", ("policy", CLAIM), management="root")


async def test_the_id_of_the_management_policy_binds_nothing() -> None:
    token = await log_in(t.POLICY_MANAGEMENT_ID, ("policy", CLAIM), ("policy", "shop"))
    assert token.policies == [t.ACLLink(SHOP.id)]


async def test_a_claim_chooses_ordinary_policies_and_roles() -> None:
    token = await log_in("shop", ("policy", CLAIM), ("role", CLAIM))
    assert token.policies == [t.ACLLink(SHOP.id)]
    assert token.roles


async def test_a_rule_with_a_fixed_name_grants_a_reserved_one_beside_a_rule_with_a_claim() -> None:
    token = await log_in("global-management", ("policy", CLAIM), ("policy", "Global-Management"))
    assert {link.id for link in token.policies or ()} == {t.POLICY_MANAGEMENT_ID}
