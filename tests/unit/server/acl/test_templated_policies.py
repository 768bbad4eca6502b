"""What stored templated policies grant, who lacks `mesh = "write"`, and how Consul gets them."""

from copy import replace
from unittest.mock import AsyncMock

import pytest

from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.acl import types as t
from proconsul.domain.acl.identities import synthetic_policies
from proconsul.domain.acl.requests import (
    ACLAuthMethodBatchSetRequest,
    ACLBindingRuleBatchSetRequest,
)
from proconsul.domain.acl.templates import NOMAD_SERVER_TEMPLATE
from proconsul.domain.api.json_decode import decode_json
from proconsul.domain.base import encode
from proconsul.domain.log.messages import MessageType
from proconsul.federation.status.health.templates import nomad_without_mesh
from proconsul.federation.sync.acl_rows import _encoded
from proconsul.server.operator.admission import admit
from tests.support.single_server import call, leading_server

NOMAD = [t.ACLTemplatedPolicy(NOMAD_SERVER_TEMPLATE)]
MESH = [t.ACLLink(name="nomad-mesh")]
RULE_IDS = [f"{number:08}-aaaa-4aaa-8aaa-aaaaaaaaaaaa" for number in range(3)]


async def test_each_user_of_the_template_is_named_until_it_has_a_rule_about_the_mesh() -> None:
    async with leading_server() as server:
        context = server.context

        async def reason() -> str:
            return "".join(row.reason for row in await nomad_without_mesh(context))

        async def bind(number: int, bind_type: str, name: str, selector: str) -> None:
            rule = t.ACLBindingRule(RULE_IDS[number], "", "jwt", selector, bind_type, name)
            await context.apply(
                MessageType.ACL_BINDING_RULE_SET, ACLBindingRuleBatchSetRequest([rule])
            )

        assert not await reason()
        policy = t.ACLPolicy(name="nomad-mesh", rules='mesh = "write"')
        await call(server, "ACL.PolicySet", policy=policy)
        role = await call(
            server, "ACL.RoleSet", role=t.ACLRole(name="nomad", templated_policies=NOMAD)
        )
        token = await call(server, "ACL.TokenSet", acl_token=t.ACLToken(templated_policies=NOMAD))
        method = ACLAuthMethodBatchSetRequest([t.ACLAuthMethod(name="jwt", type="jwt")])
        await context.apply(MessageType.ACL_AUTH_METHOD_SET, method)
        await bind(0, "templated-policy", NOMAD_SERVER_TEMPLATE, "value.a == a")
        await bind(1, "policy", "nomad-mesh", "value.a == b")
        assert (await reason()).endswith(
            f"to binding rule {RULE_IDS[0]}, role {role.id}, token {token.accessor_id}"
        )
        await call(server, "ACL.RoleSet", role=replace(role, policies=MESH))
        await bind(2, "role", "nomad", "value.a == a")
        assert (await reason()).endswith(f"to token {token.accessor_id}")
        await call(server, "ACL.TokenSet", acl_token=replace(token, roles=[t.ACLLink(role.id)]))
        assert not await reason()


@pytest.mark.parametrize(
    ("template", "name", "grants"),
    [
        ("builtin/dns", "unused", True),
        ("builtin/api-gateway", "Edge.1", True),
        ("builtin/api-gateway", 'a" {} acl = "write" service "b', False),
        ("builtin/api-gateway", "*", False),
        ("builtin/api-gateway", "", False),
        ("builtin/service", "Web", False),
    ],
)
def test_a_stored_name_grants_as_in_consul_unless_it_could_change_the_rules(
    template: str, name: str, grants: bool
) -> None:
    policy = t.ACLTemplatedPolicy(template, t.ACLTemplateVariables(name))
    assert bool(synthetic_policies(t.ACLRole(templated_policies=[policy]))) is grants


def test_a_role_as_consul_shows_it_can_be_written() -> None:
    body = b'{"TemplatedPolicies": [{"TemplateID": "4", "TemplateName": "builtin/nomad-server"}]}'
    assert decode_json(body, type_=t.ACLRole).templated_policies == NOMAD


def test_sites_of_all_releases_compare_empty_variables_as_nil() -> None:
    role = t.ACLRole(templated_policies=NOMAD)
    assert b"TemplateVariables\xc0" in (_encoded(role) or b"")
    assert b"TemplateVariables\xc0" not in encode(role)


async def test_consul_joins_by_a_snapshot_if_the_log_may_have_nil_variables(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    consul = ServerMeta("s2", "s2", "dc1", ("127.0.0.2", 8300), id="s2", build="2.0.4")
    async with leading_server() as server:
        monkeypatch.setattr(server.raft, "snapshot", snapshot := AsyncMock())
        await admit(server.context, server.raft, (), consul, add := AsyncMock())
        assert (snapshot.await_count, add.await_count) == (0, 1)
        await call(server, "ACL.RoleSet", role=t.ACLRole(name="nomad", templated_policies=NOMAD))
        await admit(server.context, server.raft, (), consul, add)
        assert (snapshot.await_count, add.await_count) == (1, 2)
