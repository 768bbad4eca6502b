"""Logins on real servers: what rules grant, where tokens are valid, and how they end."""

import asyncio
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.enforce import ACLAuthorizationRequest
from proconsul.net.http import json_client
from proconsul.rpc import methods
from proconsul.util.clock import rfc3339
from proconsul.util.errors import ProconsulError
from tests.support.http_requests import make, put
from tests.support.issuer_support import Issuer, serving_issuer
from tests.support.promotion_support import Federation, federation
from tests.support.waiting import until

ISSUER = Issuer()
HOUR_NS = 3600 * 10**9

CONSUL = ServerMeta("s2", "s2", "dc1", ("127.0.0.1", 1), build="1.8.7")


async def set_method(world: Federation, dc: str, name: str = "m", **fields: Any) -> None:
    method = t.ACLAuthMethod(name, **{"type": "jwt", "config": ISSUER.config(), **fields})
    await world.rpc(dc, methods.ACL_AUTH_METHOD_SET, auth_method=method)


async def bind(
    world: Federation, dc: str, kind: str = "service", name: str = "${value.name}", **fields: Any
) -> None:
    rule = t.ACLBindingRule(bind_type=kind, bind_name=name, **{"auth_method": "m", **fields})
    await world.rpc(dc, methods.ACL_BINDING_RULE_SET, binding_rule=rule)


async def login(
    world: Federation, dc: str, method: str = "m", issuer: Issuer = ISSUER, **claims: Any
) -> t.ACLToken:
    auth = r.ACLLoginParams(method, issuer.sign(**claims), {"pod": "a"})
    return await world.rpc(dc, methods.ACL_LOGIN, token="", auth=auth)


async def allows(world: Federation, dc: str, token: t.ACLToken, *access: str) -> bool:
    requests = [ACLAuthorizationRequest(*access)]
    return (await world.rpc(dc, methods.ACL_AUTHORIZE, token=token.secret_id, requests=requests))[
        0
    ].allow


def holders(world: Federation, token: t.ACLToken) -> set[str]:
    servers = world.servers.items()
    return {dc for dc, server in servers if server.store.acl.token_by_secret(token.secret_id).value}


async def test_rules_of_all_types_grant_what_their_selectors_match(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as world:
        await set_method(world, "dc1", max_token_ttl_ns=HOUR_NS)
        await bind(world, "dc1", "role", "team-${ value.team }")
        with pytest.raises(ProconsulError, match="Permission denied: no binding rule"):
            await login(world, "dc1", team="a")
        await world.rpc("dc1", methods.ACL_ROLE_SET, role=t.ACLRole(name="team-a"))
        await bind(world, "dc1", selector='"team" not in value', auth_method="M")
        await bind(world, "dc1", "node", selector="value.team == a")
        await bind(world, "dc1", "policy", "global-management", selector="root in list.groups")
        variables = t.ACLTemplateVariables("${value.name}-db")
        await bind(world, "dc1", "templated-policy", "builtin/service", bind_vars=variables)

        plain = await login(world, "dc1", sub="Web", groups="rooted")
        assert [row.service_name for row in plain.service_identities] == ["Web", "Web-db", "web"]
        assert (plain.policies, plain.roles, plain.node_identities) == (None, None, None)
        assert (plain.local, plain.expires_ns) == (True, plain.created_ns + HOUR_NS)
        assert plain.description == 'token created via login: {"pod":"a"}'
        assert await allows(world, "dc1", plain, "service", "web-db", "write")
        assert not await allows(world, "dc1", plain, "service", "db", "write")
        root = await login(world, "dc1", team="a", groups=["root"])
        assert [link.name for link in root.policies + root.roles] == ["global-management", "team-a"]
        assert root.node_identities == [t.ACLNodeIdentity("web", "dc1")]
        for name in ('a" {} acl = "write', "web\n", "*", "${value.team}", "\u212aafka", None):
            with pytest.raises(ProconsulError, match="Permission denied: binding rule"):
                await login(world, "dc1", sub=name)

        await world.rpc("dc1", methods.ACL_LOGOUT, token=plain.secret_id)
        assert not holders(world, plain)
        with pytest.raises(ProconsulError, match="wasn't created via login"):
            await world.rpc("dc1", methods.ACL_LOGOUT)
        await set_method(world, "dc1", "M", token_locality="global")
        later = await login(world, "dc1")
        await world.rpc("dc1", methods.ACL_AUTH_METHOD_DELETE, auth_method_name="M")
        assert not holders(world, root) | holders(world, later)


async def test_no_login_outlives_the_deadline_of_its_method(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as world:
        end_s = world.servers["dc1"].context.unix_ns() // 10**9 + 7200
        await set_method(world, "dc1", max_expiration_time=rfc3339(end_s))
        await bind(world, "dc1")
        for ttl_ns in 0, 3 * HOUR_NS:  # These updates omit the deadline, as Consul's clients do.
            await set_method(world, "dc1", max_token_ttl_ns=ttl_ns)
            assert (await login(world, "dc1")).expires_ns == end_s * 10**9
        await set_method(world, "dc1", max_token_ttl_ns=HOUR_NS)
        short = await login(world, "dc1")
        assert short.expires_ns == short.created_ns + HOUR_NS

        await set_method(world, "dc1", max_expiration_time="2020-01-01T01:00:00+01:00")
        with pytest.raises(ProconsulError, match="auth method m end at 2020-01-01T00:00:00Z"):
            await login(world, "dc1")
        for invalid in "2040-01-01", "soon", "0001-01-01T00:00:00+01:00":
            with pytest.raises(ProconsulError, match="must be a time with its zone"):
                await set_method(world, "dc1", max_expiration_time=invalid)
        await set_method(world, "dc1", max_expiration_time="9999-12-31T23:59:59Z")
        assert (await login(world, "dc1")).expires_ns
        await set_method(world, "dc1", max_expiration_time="never")
        assert (await login(world, "dc1")).expires_ns is None

        world.servers["dc1"].context.replicas.joining = CONSUL
        with pytest.raises(ProconsulError, match="MaxExpirationTime"):
            await set_method(world, "dc1", max_expiration_time=rfc3339(end_s))


def test_a_write_fails_if_an_older_server_has_dropped_its_deadline() -> None:
    api, agent = make(acl_enabled=True)
    agent.responses[methods.ACL_AUTH_METHOD_SET] = t.ACLAuthMethod("m", "jwt")
    response = put(api, "/v1/acl/auth-method/m", {"MaxExpirationTime": "2040-01-01T00:00:00Z"})
    assert response.status == 500
    assert b"m was written without its MaxExpirationTime" in response.body
    assert put(api, "/v1/acl/auth-method/m", {"MaxExpirationTime": "never"}).status == 200


async def test_mistakes_in_methods_and_rules_are_refused_by_name(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as world:
        await set_method(world, "dc1")
        for write, fields, message in (
            (set_method, {"name": "a b"}, "invalid Name"),
            (set_method, {"type": "kubernetes"}, "immutable"),
            (set_method, {"name": "n", "type": "aws-iam"}, '"aws-iam" is not supported'),
            (set_method, {"max_token_ttl_ns": 1}, "cannot be less than 1m0s"),
            (set_method, {"token_locality": "near"}, "TokenLocality"),
            (set_method, {"config": {"JWKSURL": "http://127.0.0.1:1"}}, "error checking JWKSURL"),
            (bind, {"auth_method": "n"}, "cannot find auth method"),
            (bind, {"selector": "serviceaccount.name == a"}, "Selector is invalid"),
            (bind, {"kind": "user"}, "unknown BindType"),
            (bind, {"name": "${value.other}"}, "variables are: value.name, value.team"),
            (bind, {"name": "${value.name"}, "invalid BindName"),
            (bind, {"bind_vars": t.ACLTemplateVariables("a")}, "BindVars can only"),
            (bind, {"kind": "templated-policy", "name": "builtin/node"}, "name is required"),
        ):
            with pytest.raises(ProconsulError, match=message):
                await write(world, "dc1", **fields)
        for method in (
            methods.ACL_AUTH_METHOD_SET,
            methods.ACL_AUTH_METHOD_DELETE,
            methods.ACL_BINDING_RULE_SET,
            methods.ACL_BINDING_RULE_DELETE,
        ):
            with pytest.raises(ProconsulError, match="Permission denied"):
                await world.rpc("dc1", method, token="")

        world.servers["dc1"].context.replicas.joining = CONSUL
        dns = [t.ACLTemplatedPolicy("builtin/dns")]
        for refused in (
            bind(world, "dc1", "policy"),
            world.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=t.ACLToken(templated_policies=dns)),
            world.rpc(
                "dc1", methods.ACL_ROLE_SET, role=t.ACLRole(name="r", templated_policies=dns)
            ),
        ):
            with pytest.raises(ProconsulError, match="server of Consul"):
                await refused


async def test_the_locality_of_tokens_follows_the_primary(tmp_path: Path) -> None:
    async with federation(tmp_path) as world:
        with pytest.raises(ProconsulError, match="only be used in the primary"):
            await set_method(world, "dc2", token_locality="global")
        for dc, locality in (("dc1", "global"), ("dc2", "local")):
            await set_method(world, dc, token_locality=locality)
            await bind(world, dc, "templated-policy", "builtin/dns")
        local, brief, old = [await login(world, dc) for dc in ("dc2", "dc1", "dc1")]
        await world.rpc("dc2", methods.ACL_LOGOUT, token=brief.secret_id)
        await until(lambda: "dc2" in holders(world, old) and not holders(world, brief))
        assert holders(world, local) == {"dc2"}
        assert await allows(world, "dc2", old, "query", "any", "read")

        await world.promote("dc2")
        await world.agree_on("dc2")
        with pytest.raises(
            ProconsulError, match="no longer the primary datacenter: create it in dc2"
        ):
            await login(world, "dc1")
        await set_method(world, "dc2", token_locality="global")
        world.servers["dc1"].context.replicas.joining = CONSUL  # replication must go on
        new = await login(world, "dc2")
        await until(lambda: "dc1" in holders(world, new))
        await world.rpc("dc1", methods.ACL_AUTH_METHOD_DELETE, auth_method_name="m")
        assert holders(world, new) == {"dc1", "dc2"}
        await until(lambda: not holders(world, old))


@pytest.mark.ci
async def test_an_issuer_that_hangs_delays_only_its_own_logins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(json_client, "TIMEOUT_S", 600)
    async with federation(tmp_path) as world, serving_issuer() as slow, serving_issuer() as quick:
        for name, issuer in (("slow", slow), ("quick", quick)):
            await set_method(world, "dc1", name, config=issuer.config(JWKSURL=f"{issuer.url}/keys"))
            await bind(world, "dc1", auth_method=name)
        slow.responsive.clear()
        waiting = [asyncio.create_task(login(world, "dc1", "slow", slow)) for _ in range(80)]
        await until(lambda: len(slow.requests) > 1)
        await login(world, "dc1", "quick", quick)
        await world.promote("dc2")
        await world.agree_on("dc2")
        await set_method(world, "dc1", "slow")
        assert not any(task.done() for task in waiting)
        assert len(slow.requests) == 2
        slow.responsive.set()
        for outcome in await asyncio.gather(*waiting, return_exceptions=True):
            assert "was changed during the login" in str(outcome)


async def test_the_read_only_policy_is_stored_on_first_use_even_in_a_secondary(
    tmp_path: Path,
) -> None:
    name = "builtin/global-read-only"
    async with federation(tmp_path) as world:
        policy = (await world.rpc("dc2", methods.ACL_POLICY_READ, policy_name=name)).policy
        assert len((await world.rpc("dc1", methods.ACL_POLICY_LIST)).policies) == 1
        shown = await world.rpc("dc1", methods.ACL_POLICY_LIST, include_unstored=True)
        assert [row.name for row in shown.policies] == ["global-management", name]
        token = t.ACLToken(local=True, policies=[t.ACLLink(name=name)])
        token = await world.rpc("dc2", methods.ACL_TOKEN_SET, acl_token=token)
        assert len((await world.rpc("dc1", methods.ACL_POLICY_LIST)).policies) == 2
        for resource in ("acl", "key", "intention", "mesh", "peering", "operator"):
            assert await allows(world, "dc2", token, resource, "a", "read")
            assert not await allows(world, "dc2", token, resource, "a", "write")
        listed = await world.rpc("dc2", methods.ACL_TOKEN_LIST, token=token.secret_id)
        assert {row.secret_id for row in listed.tokens} == {t.REDACTED}
        listed = await world.rpc("dc2", methods.ACL_TOKEN_LIST, policy=policy.id)
        assert [row.secret_id for row in listed.tokens] == [token.secret_id]
        for method, fields in (
            (methods.ACL_POLICY_DELETE, {"policy_id": policy.id}),
            (
                methods.ACL_POLICY_SET,
                {"policy": t.ACLPolicy(policy.id, name, rules='acl = "write"')},
            ),
            (methods.ACL_POLICY_SET, {"policy": t.ACLPolicy(name="Builtin/mine")}),
        ):
            with pytest.raises(ProconsulError, match=r"not permitted|cannot be prefixed"):
                await world.rpc("dc1", method, **fields)


async def test_a_login_may_register_its_name_with_capitals_unless_a_policy_denies_that_name(
    tmp_path: Path,
) -> None:
    async with federation(tmp_path, 1) as world:
        denial = 'service "bank" { policy = "deny" } node "bank" { policy = "deny" }'
        await world.rpc("dc1", methods.ACL_POLICY_SET, policy=t.ACLPolicy(name="p", rules=denial))
        await world.rpc(
            "dc1", methods.ACL_ROLE_SET, role=t.ACLRole(name="r", policies=[t.ACLLink(name="p")])
        )
        variables = t.ACLTemplateVariables("${value.name}")
        for kind, is_template in product(("service", "node"), (False, True)):
            method = f"{kind}-{is_template}"
            await set_method(world, "dc1", method)
            await bind(world, "dc1", "role", "r", auth_method=method)
            if is_template:
                await bind(
                    world,
                    "dc1",
                    "templated-policy",
                    f"builtin/{kind}",
                    auth_method=method,
                    bind_vars=variables,
                )
            else:
                await bind(world, "dc1", kind, auth_method=method)
            token = await login(world, "dc1", method, sub="Shop-Api")
            assert await allows(world, "dc1", token, kind, "Shop-Api", "write")
            assert await allows(world, "dc1", token, kind, "shop-api", "write")
            assert not await allows(world, "dc1", token, kind, "SHOP-API", "write")
            await world.rpc(
                "dc1", methods.ACL_TOKEN_SET, acl_token=token
            )  # it can still be updated
            denied = await login(world, "dc1", method, sub="Bank")
            assert not await allows(world, "dc1", denied, kind, "Bank", "write")


async def test_a_missing_claim_does_not_shorten_a_bound_name(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as world:
        await world.rpc("dc1", methods.ACL_ROLE_SET, role=t.ACLRole(name="admin"))
        for kind, name, variables in (
            ("role", "admin${value.team}", None),
            ("service", "admin${ value.team }", None),
            ("policy", "global-management${value.team}", None),
            ("templated-policy", "builtin/node", t.ACLTemplateVariables("a${value.team}")),
        ):
            await set_method(world, "dc1", kind)
            await bind(world, "dc1", kind, name, auth_method=kind, bind_vars=variables)
            with pytest.raises(ProconsulError, match="team is missing or empty"):
                await login(world, "dc1", kind)


async def test_a_login_cannot_be_cloned_and_its_rule_cannot_be_moved(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as world:
        await set_method(world, "dc1")
        await bind(world, "dc1")
        token = await login(world, "dc1")
        with pytest.raises(ProconsulError, match="Cannot clone a token created from"):
            await world.rpc("dc1", methods.ACL_TOKEN_CLONE, acl_token=token)
        (rule,) = (await world.rpc("dc1", methods.ACL_BINDING_RULE_LIST)).binding_rules
        for fields, message in (
            ({"id": rule.id, "auth_method": "n"}, "immutable"),
            ({"id": token.accessor_id}, "cannot find"),
            ({"id": "a"}, "invalid UUID"),
            ({"auth_method": ""}, "no AuthMethod"),
        ):
            with pytest.raises(ProconsulError, match=message):
                await bind(world, "dc1", **fields)


async def test_a_login_needs_a_known_method_and_no_token(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as world:
        await set_method(world, "dc1")
        for fields, message in (
            ({"token": ""}, "Missing auth parameters"),
            ({"token": "", "auth": r.ACLLoginParams("n", ISSUER.sign())}, "not found in dc1"),
            ({"auth": r.ACLLoginParams("m", ISSUER.sign())}, "do not provide a token"),
        ):
            with pytest.raises(ProconsulError, match=message):
                await world.rpc("dc1", methods.ACL_LOGIN, **fields)


async def test_a_missing_claim_satisfies_no_comparison_but_only_its_negation(
    tmp_path: Path,
) -> None:
    comparisons = {
        'value.team matches "^admin-"': 'value.team not matches "^admin-"',
        'value.team matches ".*"': 'not value.team matches ".*"',
        'value.team == "admin-a"': 'value.team != "admin-a"',
        "value.team contains admin": "value.team not contains admin",
        "root in list.groups": "root not in list.groups",
        "list.groups is not empty": "list.groups is empty",
    }
    async with federation(tmp_path, 1) as world:
        await set_method(world, "dc1")
        for number, (comparison, negation) in enumerate(comparisons.items()):
            await bind(world, "dc1", name=f"yes-{number}", selector=comparison)
            await bind(world, "dc1", name=f"no-{number}", selector=negation)
        for claims, prefix in (({}, "no"), ({"team": "admin-a", "groups": ["root"]}, "yes")):
            token = await login(world, "dc1", **claims)
            names = {identity.service_name for identity in token.service_identities}
            assert names == {f"{prefix}-{number}" for number in range(len(comparisons))}


async def test_a_login_names_its_token_unless_a_server_cannot_store_that(tmp_path: Path) -> None:
    async with federation(tmp_path, 1) as world:
        for invalid in ("${value.unknown}", "${value.team"):
            with pytest.raises(ProconsulError, match="invalid TokenNameFormat"):
                await set_method(world, "dc1", token_name_format=invalid)
        name_format = "${auth_method_type}-${auth_method_name}-${value.team}"
        await set_method(world, "dc1", token_name_format=name_format)
        await bind(world, "dc1")
        assert (await login(world, "dc1", team="${A}")).name == "jwt-m-${A}"

        world.servers["dc1"].context.replicas.joining = CONSUL
        assert not (await login(world, "dc1")).name
        with pytest.raises(ProconsulError, match="cannot store the names of tokens"):
            await set_method(world, "dc1", token_name_format=name_format)
        with pytest.raises(ProconsulError, match=r"cannot store Tokens\.Name"):
            await world.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=t.ACLToken(name="ci"))
