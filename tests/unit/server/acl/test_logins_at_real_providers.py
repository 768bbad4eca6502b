"""Sign-ins at providers that behave as their documentation says.

Entra ID: `id-token-claims-reference.md` and `optional-claims-reference.md` of MicrosoftDocs/entra-docs.
Okta: "Okta Groups or Attribute Missing from Id Token" of its help centre.
"""

import json
from collections.abc import AsyncIterator
from copy import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from proconsul.acl.auth.jwt_validator import JwtValidator
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.acl import oidc
from proconsul.domain.acl import types as t
from proconsul.domain.acl.claims import JwtConfig, map_claims
from proconsul.domain.acl.people import person_of
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.removed_people import PersonRemoval, removed_name
from proconsul.net.http import json_client
from proconsul.net.http.client import ClientResponse
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.issuer_support import DISCOVERY, Issuer
from tests.support.oidc_support import ADA, CLIENT_SECRET, Provider, Staff, staff_at

OVERAGE = {"groups": None, "_claim_names": {"groups": "src1"}}
BOTH_METHODS = ["client_secret_post", "client_secret_basic"]


@pytest.fixture
async def staff(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Staff]:
    provider = Provider()
    provider.issuer.documents[DISCOVERY] |= {
        "token_endpoint_auth_methods_supported": BOTH_METHODS,
        "userinfo_endpoint": f"{provider.issuer.url}/me",
    }
    provider.issuer.documents["/me"] = {"sub": ADA["sub"]}
    monkeypatch.setattr(json_client, "fetch", provider.fetch)
    async with staff_at(provider, tmp_path) as staff:
        yield staff


def response(status: int, body: str) -> ClientResponse:
    return ClientResponse(status, "", "", body.encode())


async def test_a_contractor_in_over_200_groups_evades_no_rule(staff: Staff) -> None:
    rule = t.ACLBindingRule(
        auth_method="staff",
        selector="contractors not in list.groups",
        bind_type="role",
        bind_name="ops",
    )
    await staff.world.rpc("dc1", methods.ACL_BINDING_RULE_SET, binding_rule=rule)
    assert await staff.sign_in(groups=None)
    with pytest.raises(ProconsulError, match=r'Permission denied.*left out the claim "groups"'):
        await staff.sign_in(**OVERAGE)
    staff.provider.issuer.documents["/me"] |= OVERAGE
    with pytest.raises(ProconsulError, match="left out"):
        await staff.sign_in(groups=None, _claim_names={"address": "src2"})


@pytest.mark.parametrize("mapped", ["groups", "/groups", "/groups/0"])
@pytest.mark.parametrize("claims", [OVERAGE, {"hasgroups": True}])
def test_an_incomplete_claim_refuses_any_login_that_maps_it(
    mapped: str, claims: dict[str, Any]
) -> None:
    with pytest.raises(PermissionDeniedError, match="left out"):
        map_claims(JwtConfig(list_claim_mappings={mapped: "groups"}), claims)
    roles = JwtConfig(list_claim_mappings={"roles": "roles"})
    assert map_claims(roles, claims | {"roles": ["ops"]}).list == {"roles": ["ops"]}


@pytest.mark.parametrize(
    ("claims", "name"),
    [
        ({"email": "AKing@example.com", "xms_edov": True}, "aking@example.com"),
        ({"email": "o'neill@example.com", "email_verified": True}, "o'neill@example.com"),
        ({"login": "AKing"}, "aking"),
        ({"login": "AKing@a.example", "email": "aking@a.example", "xms_edov": True}, "aking@a.example"),
        ({"email": "a@example.com"}, ""),
        ({"email": "a@example.com", "xms_edov": False}, ""),
        ({"email": "a@example.com", "xms_edov": True, "email_verified": False}, ""),
        ({"login": "boss@example.com", "email": "a@example.com", "xms_edov": True}, ""),
        ({"login": "Root", "email": "root"}, ""),
        ({"login": "\u212aim"}, ""),
    ],
)  # fmt: skip
def test_the_name_of_a_person(claims: dict[str, Any], name: str) -> None:
    config = oidc.OidcConfig(claim_mappings={"login": "person"} if "login" in claims else None)
    if name:
        assert oidc.person_named_by(config, claims) == name
    else:
        with pytest.raises(PermissionDeniedError):
            oidc.person_named_by(config, claims)


def test_entra_id_vouches_for_no_address_from_user_info() -> None:
    merged = oidc.with_user_info({"sub": "1", "xms_edov": True}, {"sub": "1", "email": "a@b.c"})
    with pytest.raises(PermissionDeniedError, match="xms_edov"):
        oidc.person_named_by(oidc.OidcConfig(), merged)


async def test_a_name_with_an_apostrophe_needs_servers_that_can_remove_her(staff: Staff) -> None:
    name = "o'neill@example.com"
    replicas = staff.world.servers["dc1"].context.replicas
    older = ServerMeta("s2", "s2", "dc1", ("127.0.0.1", 1), build="1.16.4")
    announced = THIS_BUILD.capabilities & ~Capability.PERSON_NAMES
    replicas.joining = replace(older, is_proconsul=True, announced=announced)
    assert await staff.sign_in()
    with pytest.raises(ProconsulError, match=f"would ignore a removal of {name}: upgrade"):
        await staff.sign_in(email=name)
    replicas.joining = None
    added = t.ACLToken(description=f"person {name}")
    with (
        mock.patch.object(replicas, "datacenters_without", return_value=("dc2",)),
        pytest.raises(ProconsulError, match="dc2 would ignore a removal"),
    ):
        await staff.world.rpc("dc1", methods.ACL_TOKEN_SET, acl_token=added)
    assert person_of(await staff.sign_in(email=name)) == name
    assert removed_name(PersonRemoval(name, 1).row()) == name


@pytest.mark.parametrize("method", BOTH_METHODS)
async def test_the_client_finds_the_method_that_it_is_registered_for(
    staff: Staff, method: str
) -> None:
    staff.provider.registered_method = method
    await staff.sign_in()
    before = staff.provider.requests
    await staff.sign_in()
    assert staff.provider.requests - before == len(["token", "UserInfo"])


async def test_a_failed_exchange_is_explained_and_never_repeated(staff: Staff) -> None:
    await staff.begin()
    description = f"AADSTS7000222: The provided client secret keys are expired: {CLIENT_SECRET}"
    expired = json.dumps({"error": "invalid_client", "error_description": description})
    with (
        mock.patch.object(json_client, "fetch", return_value=response(401, expired)),
        pytest.raises(ProconsulError, match=r"AADSTS7000222.*<hidden>.*OIDCClientSecret") as raised,
    ):
        await staff.sign_in()
    assert "sign in again" not in str(raised.value)
    with (
        mock.patch.object(json_client, "fetch", return_value=response(504, "late")) as fetch,
        pytest.raises(ProconsulError, match="status 504: late"),
    ):
        await staff.sign_in()
    assert fetch.call_count == 1


@pytest.mark.parametrize(
    "outcome",
    [
        ConnectionResetError("reset"),
        TimeoutError(),
        response(200, "{"),
        response(302, ""),
        response(500, '{"error": "invalid_client"}'),
        response(401, '{"error": "invalid_grant"}'),
    ],
)
async def test_a_code_that_may_be_used_is_not_sent_again(staff: Staff, outcome: object) -> None:
    await staff.begin()
    with (
        mock.patch.object(json_client, "fetch", side_effect=[outcome] * 2) as fetch,
        pytest.raises(ProconsulError, match=r"error calling the provider|sign in again"),
    ):
        await staff.sign_in()
    assert fetch.call_count == 1


async def test_signed_user_info_counts_only_if_it_verifies(staff: Staff) -> None:
    issuer = staff.provider.issuer
    issuer.documents["/me"] = response(200, issuer.sign(**ADA, exp=None, iat=None))
    assert await staff.sign_in(groups=None, email_verified=None)  # the thin ID token of Okta
    for signed, problem in (
        (issuer.sign(**ADA, aud="another"), "its audience"),
        (issuer.sign(**ADA, iss="https://another.example"), "its issuer"),
        (Issuer().sign(**ADA), "no known key"),
    ):
        issuer.documents["/me"] = response(200, signed)
        with pytest.raises(ProconsulError, match=f"lacks the claims groups.*{problem}"):
            await staff.sign_in(groups=None)


async def test_failing_user_info_refuses_only_if_a_claim_is_therefore_missing(staff: Staff) -> None:
    staff.provider.issuer.documents["/me"] = response(
        401, '{"error": {"message": "Invalid audience"}}'
    )
    assert await staff.sign_in()
    for claim in ("groups", "email", "email_verified"):
        with pytest.raises(ProconsulError, match=f"Permission denied.* {claim},.*Invalid audience"):
            await staff.sign_in(**{claim: None})
    await staff.configure(ClaimMappings={"sub": "person"})
    assert await staff.sign_in(email=None, email_verified=None)


def test_only_google_may_omit_the_scheme_of_its_issuer() -> None:
    for host, is_accepted in (("accounts.google.com", True), ("issuer.example", False)):
        keys = mock.Mock(**{"provider.issuer": f"https://{host}"})
        validator = JwtValidator(JwtConfig(oidc_discovery_url=f"https://{host}"), mock.Mock(), keys)
        assert validator.is_issuer(host) == is_accepted
