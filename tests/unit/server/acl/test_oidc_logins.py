"""People sign in at an OpenID provider: what is accepted, what is refused, and who sees the client secret."""

import asyncio
import time
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from proconsul.acl.auth import oidc_validator, pending_sign_in
from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.acl import oidc
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.people import person_of
from proconsul.domain.federation.promotion import HANDOVER, Handover
from proconsul.net.http import json_client
from proconsul.rpc import methods
from proconsul.settings.limits import Performance
from proconsul.util.errors import ProconsulError
from tests.support.issuer_support import DISCOVERY
from tests.support.oidc_support import ADA, CLIENT_SECRET, REDIRECT, Provider, staff_at
from tests.support.previous_build import TOO_OLD


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Provider:
    provider = Provider()
    monkeypatch.setattr(json_client, "fetch", provider.fetch)
    return provider


async def test_a_person_gets_a_global_token_for_twelve_hours(
    provider: Provider, tmp_path: Path
) -> None:
    async with staff_at(provider, tmp_path) as staff:
        token = await staff.sign_in()
        assert person_of(token) == "ada@example.com"
        assert [link.name for link in token.roles] == ["ops"]
        assert token.expires_ns - token.created_ns == 12 * 3600 * 10**9
        await staff.world.rpc("dc1", methods.ACL_LOGOUT, token=token.secret_id)

        await staff.configure(ClaimMappings={"login": "person"})
        assert person_of(await staff.sign_in(login="ada", email_verified=False)) == "ada"
        with pytest.raises(ProconsulError, match="has not verified"):
            await staff.sign_in(login="boss@example.com")
        await staff.configure(ClaimMappings={"login": "person", "email": "email"})
        with pytest.raises(ProconsulError, match="has not verified"):
            await staff.sign_in(login="ada", email_verified=False)


async def test_wrong_id_tokens_are_refused(provider: Provider, tmp_path: Path) -> None:
    async with staff_at(provider, tmp_path) as staff:
        for claims, message in (
            ({"aud": "another"}, "audience"),
            ({"aud": None}, "audience"),
            ({"aud": ["consul", "another"]}, "audience"),
            ({"aud": "another", "azp": "consul"}, "audience"),
            ({"azp": "another"}, "audience"),
            ({"iss": "https://another.example"}, "issuer"),
            ({"iss": None}, "issuer"),
            ({"nonce": "another"}, "nonce"),
            ({"nonce": None}, "nonce"),
            ({"sub": None}, "no subject"),
            ({"exp": int(time.time()) - 100}, "expired"),
            ({"email_verified": False}, "has not verified"),
            ({"email_verified": "false"}, "has not verified"),
            ({"email_verified": None}, "has not verified"),
            ({"email": "root", "email_verified": None}, "has not verified"),
            ({"email": None}, "no claim that names"),
            ({"email": "\u212aim@example.com"}, "a person's name"),
            ({"groups": ["guests"]}, "no binding rule"),
        ):
            with pytest.raises(ProconsulError, match=f"Permission denied.*{message}"):
                await staff.sign_in(**claims)
        await staff.configure(OIDCACRValues=["mfa"])
        with pytest.raises(ProconsulError, match="OIDCACRValues"):
            await staff.sign_in(acr="password")
        assert await staff.sign_in(acr="mfa", aud=["consul", "another"], azp="consul")


async def test_a_code_works_once_and_only_for_the_client_that_began(
    provider: Provider, tmp_path: Path
) -> None:
    async with staff_at(provider, tmp_path) as staff:
        for foreign in (
            "https://evil.example/",
            f"{REDIRECT}/..",
            REDIRECT.replace("8550", "1"),
            "",
        ):
            with pytest.raises(ProconsulError, match="AllowedRedirectURIs"):
                await staff.begin(foreign)
        for accepts_again, message in ((False, "invalid_grant"), (True, "finished already")):
            provider.accepts_codes_again = accepts_again
            state, code = provider.authorize(await staff.begin())
            with pytest.raises(ProconsulError, match="another client"):
                await staff.finish(state, code, nonce="thief")
            await staff.finish(state, code)
            with pytest.raises(ProconsulError, match=message):
                await staff.finish(state, code)
        own_state, _ = provider.authorize(await staff.begin())
        _, stolen = provider.authorize(await staff.begin())
        with pytest.raises(ProconsulError, match="invalid_grant"):
            await staff.finish(own_state, stolen)


def test_a_state_is_bound_to_its_origin_and_its_time() -> None:
    config = oidc.OidcConfig(
        oidc_client_secret=CLIENT_SECRET, allowed_redirect_uris=["a", REDIRECT]
    )
    origin = oidc.SignInOrigin("staff", "mine", "shop1")
    pending = pending_sign_in.begin(config, origin, REDIRECT, 1000)
    assert pending_sign_in.resume(config, origin, pending.state, 1599) == pending
    for other, state, now_s in (
        (origin, pending.state, 1600),
        (origin, pending.state.replace("1600", "9600", 1), 1000),
        (origin, "²." + "9" * 5000, 1000),
        (origin._replace(forwarder=""), pending.state, 1000),
        (origin._replace(auth_method="guests"), pending.state, 1000),
    ):
        with pytest.raises(ProconsulError, match="sign in again"):
            pending_sign_in.resume(config, other, state, now_s)


async def test_user_info_adds_claims_but_verifies_no_other_address(
    provider: Provider, tmp_path: Path
) -> None:
    documents = provider.issuer.documents
    documents[DISCOVERY]["userinfo_endpoint"] = f"{provider.issuer.url}/me"
    documents[DISCOVERY]["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
    documents["/me"] = ADA
    async with staff_at(provider, tmp_path) as staff:
        assert person_of(await staff.sign_in(groups=None, email_verified=None)) == "ada@example.com"
        with pytest.raises(ProconsulError, match="has not verified"):
            await staff.sign_in(email="boss@example.com", email_verified=None)
        with pytest.raises(ProconsulError, match="another subject"):
            await staff.sign_in(sub="2")


async def test_a_flood_writes_nothing_and_displaces_no_sign_in(
    provider: Provider, tmp_path: Path
) -> None:
    async with staff_at(provider, tmp_path) as staff:
        begun = provider.authorize(await staff.begin())
        requests = provider.requests
        flood = [provider.authorize(await staff.begin())[0] for _ in range(300)]
        assert provider.requests == requests

        released = asyncio.Event()

        async def slowly(*arguments: Any, **options: Any) -> Any:
            await released.wait()
            return await provider.fetch(*arguments, **options)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(json_client, "fetch", slowly)
            guesses = [asyncio.ensure_future(staff.finish(state, "guess")) for state in flood[:40]]
            # A guess that arrives after the release would get the place of an earlier one.
            waiting = set(guesses)
            while len(waiting) > oidc_validator.EXCHANGES_MAX:
                _, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            released.set()
            await asyncio.gather(*guesses, return_exceptions=True)
        assert provider.requests - requests == oidc_validator.EXCHANGES_MAX
        assert await staff.finish(*begun)


async def test_a_workload_cannot_become_a_person(provider: Provider, tmp_path: Path) -> None:
    async with staff_at(provider, tmp_path) as staff:
        rpc = staff.world.rpc
        jwt = t.ACLAuthMethod("ci", "jwt", token_locality="global", config=provider.issuer.config())
        await rpc("dc1", methods.ACL_AUTH_METHOD_SET, auth_method=jwt)
        rule = t.ACLBindingRule(auth_method="ci", bind_type="role", bind_name="ops")
        await rpc("dc1", methods.ACL_BINDING_RULE_SET, binding_rule=rule)
        bearer = provider.issuer.sign(**ADA)
        auth = r.ACLLoginParams("ci", bearer, {"person ada": "person ada"})
        assert not person_of(await rpc("dc1", methods.ACL_LOGIN, token="", auth=auth))
        with pytest.raises(ProconsulError, match="takes no bearer token"):
            await rpc("dc1", methods.ACL_LOGIN, token="", auth=r.ACLLoginParams("staff", bearer))
        with pytest.raises(ProconsulError, match="of the type oidc"):
            await staff.begin(method="ci")
        with pytest.raises(ProconsulError, match="Meta is not supported"):
            await staff.begin(meta={"a": "b"})


async def test_only_acl_write_reads_the_client_secret(provider: Provider, tmp_path: Path) -> None:
    async with staff_at(provider, tmp_path) as staff:
        rpc = staff.world.rpc
        policy = t.ACLPolicy(name="reader", rules='acl = "read"')
        links = [t.ACLLink((await rpc("dc1", methods.ACL_POLICY_SET, policy=policy)).id)]
        reader = await rpc("dc1", methods.ACL_TOKEN_SET, acl_token=t.ACLToken(policies=links))
        read = methods.ACL_AUTH_METHOD_READ
        assert CLIENT_SECRET in str(await rpc("dc1", read, auth_method_name="staff"))
        shown = await rpc("dc1", read, auth_method_name="staff", token=reader.secret_id)
        assert shown.auth_method.config == provider.config(OIDCClientSecret="<hidden>")


async def test_unsafe_methods_are_refused(provider: Provider, tmp_path: Path) -> None:
    async with staff_at(provider, tmp_path) as staff:
        for config, message in (
            ({"OIDCClientSecret": "<hidden>"}, "at least 16"),
            ({"AllowedRedirectURIs": []}, "must be set"),
            ({"OIDCClientUsePKCE": False}, "cannot be turned off"),
            ({"JWKSURL": "https://another.example"}, "exactly one"),
        ):
            with pytest.raises(ProconsulError, match=message):
                await staff.configure(**config)
        local = t.ACLAuthMethod("staff", token_locality="local", config=provider.config())
        with pytest.raises(ProconsulError, match="tokens of people are global"):
            await staff.world.rpc("dc1", methods.ACL_AUTH_METHOD_SET, auth_method=local)
        await staff.configure("guests")
        with pytest.raises(ProconsulError, match="name one of these auth methods: guests, staff"):
            await staff.begin()
        provider.issuer.documents[DISCOVERY]["token_endpoint"] = "http://issuer.example/token"
        with pytest.raises(ProconsulError, match="must not lead to an http"):
            await staff.configure()


async def test_no_method_is_written_beside_an_older_server(
    provider: Provider, tmp_path: Path
) -> None:
    async with staff_at(provider, tmp_path) as staff:
        consul = ServerMeta("s2", "s2", "dc1", ("127.0.0.1", 1), build="1.16.4")
        for server in (consul, replace(consul, is_proconsul=True, announced=TOO_OLD.capabilities)):
            staff.world.servers["dc1"].context.replicas.joining = server
            with pytest.raises(ProconsulError, match="cannot sign people in"):
                await staff.configure()


async def test_no_token_is_issued_during_a_handover(provider: Provider, tmp_path: Path) -> None:
    async with staff_at(
        provider, tmp_path, performance=Performance(rpc_hold_timeout_s=0.2)
    ) as staff:
        context = staff.world.servers["dc1"].context
        await context.update_record(
            HANDOVER, lambda _: Handover("dc2", 1, context.unix_ns() + 30 * 10**9)
        )
        with pytest.raises(ProconsulError, match="dc2 is being promoted"):
            await staff.sign_in()
