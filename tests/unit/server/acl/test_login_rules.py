"""Rules of logins and sign-ins that one server decides, with a provider in memory."""

import time
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from msgspec import UNSET

from proconsul.domain.acl import oidc
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.acl.branch_secrets import derive_secret
from proconsul.domain.errors import AclNotFoundError, DomainError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.net.http import json_client
from proconsul.rpc.table import Call
from proconsul.server.acl.logins import Logins
from proconsul.server.acl.sign_ins import SignIns
from proconsul.util.errors import ProconsulError
from tests.support.acl_in_memory import AclInMemory
from tests.support.issuer_support import DISCOVERY
from tests.support.oidc_support import REDIRECT, Provider

ID = "11111111-1111-1111-1111-111111111111"
HOUR_NS = 3600 * 10**9


class Centre(AclInMemory):
    """A server with the auth method `staff`, which gives everybody one policy."""

    def __init__(self, provider: Provider, datacenter: str = "dc1") -> None:
        super().__init__(datacenter)
        self.provider = provider
        self.server.unix_ns = time.time_ns
        self.sign_ins = SignIns(self.system)

    async def store_method(self, valid_in: str = "", **fields: Any) -> None:
        """Skips the endpoint's defaults, as a snapshot of another release may."""
        usual = {"token_locality": "global", "config": self.provider.config()}
        method = t.ACLAuthMethod("staff", "oidc", **usual | fields)
        policy = t.ACLPolicy(ID, "p", datacenters=[valid_in] if valid_in else None)
        rule = t.ACLBindingRule(ID, auth_method="staff", bind_type="policy", bind_name="p")
        apply = self.server.apply
        await apply(MessageType.ACL_AUTH_METHOD_SET, r.ACLAuthMethodBatchSetRequest([method]))
        await apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))
        await apply(MessageType.ACL_BINDING_RULE_SET, r.ACLBindingRuleBatchSetRequest([rule]))

    async def begin(self, branch: str = "") -> str:
        request = r.ACLOIDCAuthURLRequest(auth=r.ACLOIDCAuthURLParams("staff", REDIRECT, "mine"))
        return await self.sign_ins.auth_url(request, Call(NOBODY, None, branch))

    async def sign_in(self, branch: str = "") -> t.ACLToken:
        state, code = self.provider.authorize(await self.begin(branch))
        request = r.ACLOIDCCallbackRequest(
            auth=r.ACLOIDCCallbackParams("staff", state, code, "mine")
        )
        return await self.sign_ins.callback(request, Call(NOBODY, None, branch))

    async def log_out(self, token: t.ACLToken, branch: str) -> None:
        request = r.ACLBranchLogoutRequest(accessor_id=token.accessor_id)
        await self.sign_ins.logout_for_branch(request, Call(NOBODY, None, branch))


@pytest.fixture
def centre(monkeypatch: pytest.MonkeyPatch) -> Centre:
    provider = Provider()
    monkeypatch.setattr(json_client, "fetch", provider.fetch)
    return Centre(provider)


@pytest.mark.parametrize(("ttl_ns", "life_ns"), [(0, oidc.TOKEN_TTL_NS), (HOUR_NS, HOUR_NS)])
async def test_the_token_of_a_sign_in_expires_even_if_the_stored_method_has_no_ttl(
    centre: Centre, ttl_ns: int, life_ns: int
) -> None:
    await centre.store_method(max_token_ttl_ns=ttl_ns)
    token = await centre.sign_in()
    assert token.expires_ns == pytest.approx(token.created_ns + life_ns, abs=60 * 10**9, rel=0)
    assert token.name is UNSET


async def test_nobody_signs_in_with_a_stored_method_for_local_tokens(centre: Centre) -> None:
    await centre.store_method(token_locality="local")
    with pytest.raises(ProconsulError, match="not a global one"):
        await centre.begin()


@pytest.mark.parametrize(("locality", "works"), [("local", True), ("global", False)])
async def test_a_secondary_issues_only_local_tokens(locality: str, works: bool) -> None:
    secondary = Centre(Provider(), "dc2")
    await secondary.store_method(token_locality=locality)
    with nullcontext() if works else pytest.raises(ProconsulError, match="no longer the primary"):
        Logins(secondary.system).method("staff")


async def test_a_branch_gets_a_copy_of_the_token_and_only_it_may_log_that_out(
    centre: Centre,
) -> None:
    await centre.store_method()
    copy = await centre.sign_in("shop")
    stored = centre.system.rows.token_by_accessor(copy.accessor_id).value
    assert copy.secret_id == derive_secret(stored.secret_id, "shop", 0)
    with pytest.raises(PermissionDeniedError, match="not from a sign-in at ship"):
        await centre.log_out(copy, "ship")
    await centre.log_out(copy, "shop")
    with pytest.raises(AclNotFoundError):
        await centre.log_out(copy, "shop")


async def test_a_sign_in_at_a_branch_fails_if_it_grants_nothing_there(centre: Centre) -> None:
    await centre.store_method(valid_in="dc1")
    with pytest.raises(PermissionDeniedError, match="grant nothing in shop"):
        await centre.sign_in("shop")


async def test_a_sign_in_fetches_the_keys_of_the_provider_only_once(centre: Centre) -> None:
    await centre.store_method()
    await centre.sign_in()
    assert centre.provider.requests == len(["discovery", "keys", "token"])


async def test_the_address_of_a_sign_in_keeps_the_query_of_the_provider(centre: Centre) -> None:
    centre.provider.issuer.documents[DISCOVERY]["authorization_endpoint"] += "?tenant=a"
    await centre.store_method()
    assert "?tenant=a&" in await centre.begin()


@pytest.mark.parametrize("in_form", [False, True])
async def test_the_client_secret_is_sent_in_the_form_only_if_the_provider_supports_that(
    centre: Centre, in_form: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    supported = ["client_secret_post" if in_form else "client_secret_basic"]
    centre.provider.issuer.documents[DISCOVERY]["token_endpoint_auth_methods_supported"] = supported
    monkeypatch.setattr(json_client, "fetch", fetch := mock.AsyncMock(wraps=centre.provider.fetch))
    await centre.store_method()
    await centre.sign_in()
    assert ("client_secret=" in str(fetch.call_args)) == in_form


async def test_user_info_is_not_requested_without_an_access_token(centre: Centre) -> None:
    provider = centre.provider
    provider.issuer.documents[DISCOVERY]["userinfo_endpoint"] = f"{provider.issuer.url}/me"
    provider.issuer.documents["/me"] = {"sub": "somebody else"}
    provider.access_token = ""
    await centre.store_method()
    assert await centre.sign_in()


@pytest.mark.parametrize(
    ("status", "error"), [(400, "has refused the code"), (503, "error calling")]
)
async def test_a_failure_of_the_provider_is_not_reported_as_a_refusal(
    centre: Centre, status: int, error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await centre.store_method()
    await centre.begin()
    response = SimpleNamespace(status=status, body=b'{"error": "any_reason"}')
    monkeypatch.setattr(json_client, "fetch", mock.AsyncMock(return_value=response))
    with pytest.raises(DomainError, match=error):
        await centre.sign_in()
