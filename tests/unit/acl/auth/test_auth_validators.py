"""Validators against hostile tokens, and against issuers that rotate keys, fail or lie."""

import asyncio
import hmac
import json
import time
from contextlib import nullcontext
from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.utils import base64url_encode

from proconsul.acl.auth import jwt_validator, keys, kubernetes, pending_sign_in
from proconsul.acl.auth.validators import Validator, build_validator
from proconsul.domain.acl import oidc
from proconsul.domain.acl.bindings import interpolate, spelled_identity, token_name
from proconsul.domain.acl.claims import JwtConfig, MappedClaims, check_claims
from proconsul.domain.acl.types import ACLAuthMethod, ACLBindingRule, ACLTemplateVariables
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.net.http import json_client
from proconsul.runtime.clients import BusyError
from proconsul.runtime.workers import compute
from tests.support.blocking import run_blocking
from tests.support.certs import TestAuthority
from tests.support.issuer_support import DISCOVERY, Issuer, public_pem, serving_issuer

ISSUER = Issuer()
STRANGER = Issuer()
NOW = int(time.time())
CLAIMS = ISSUER.claims()


@pytest.fixture(autouse=True)
def no_pause_between_fetches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keys, "FETCH_INTERVAL_S", 0)


def validator(config: dict[str, Any], kind: str = "jwt") -> Validator:
    return build_validator(
        ACLAuthMethod("m", kind, config=config), lambda _, work: asyncio.create_task(work)
    )


def verify(token: str, **settings: Any) -> Any:
    return run_blocking(validator(ISSUER.config() | settings).verify(token, NOW)).fields


def signed(**changes: Any) -> str:
    return ISSUER.sign(**CLAIMS | changes)


def forged(header: Any, signature: bytes | None = None) -> str:
    """Without a signature, the public key serves as the secret of an HMAC."""
    message = b".".join(base64url_encode(json.dumps(part).encode()) for part in (header, CLAIMS))
    mac = hmac.digest(public_pem(ISSUER.key).encode(), message, "sha256")
    return (message + b"." + base64url_encode(mac if signature is None else signature)).decode()


HOSTILE = {
    "not a signed JWT": [
        "", "a.b", "a.b.c.d.e", "\udc80.a.b", forged([]), signed(pad="x" * 40_000),
        forged({"alg": "ES256", "kid": []}), forged({"alg": "ES256", "crit": ["x"], "x": 1}),
        base64url_encode(b"[" * 20_000).decode() + ".e30.",
    ],
    "algorithm": [
        forged({"alg": "HS256"}), forged({}),
        *(forged({"alg": name}, b"") for name in ("none", "nOnE", "es256", ["ES256"], {}, None)),
    ],
    "no known key": [
        STRANGER.sign(), forged({"alg": "ES256"}, b""), forged({"alg": "ES256"}, bytes(64)),
        forged({"alg": "RS256"}), forged({"alg": "ES384"}, bytes(96)),
        jwt.encode(CLAIMS, jwt.Key.load(STRANGER.key, "ES256"),
                   headers={"jwk": STRANGER.jwk, "jku": "http://127.0.0.1:1"}),
        signed(sub="root").rpartition(".")[0] + "." + signed().rpartition(".")[2],
    ],
    "not a JSON object": [
        signed(exp=float("nan")), signed(exp=float("inf")), signed(sub="\udc80"),
        *(jwt.api_jws.encode(text, jwt.Key.load(ISSUER.key, "ES256"))
          for text in (b"[]", b'{"a":' + b"[" * 20_000)),
    ],
    "audience": [signed(aud=aud) for aud in (None, [], "consul2", "Consul", {"consul": 1}, [["consul"]])],
    "issuer": [signed(iss=iss) for iss in (None, "https://issuer", [ISSUER.url])],
    "expired": [signed(exp=NOW - 60), signed(exp=0), signed(exp=None, iat=NOW - 210)],
    "not valid yet": [signed(nbf=NOW + 61), signed(iat=NOW + 61), signed(iat=None, exp=NOW + 211)],
    "not a time": [signed(exp="9999999999"), signed(nbf=True), signed(exp=1e300)],
    "no expiration": [signed(exp=None, iat=None)],
    "cannot be converted": [signed(sub=["a"]), signed(groups={"root": 1}), signed(groups=[None])],
}  # fmt: skip


@pytest.mark.parametrize("reason", HOSTILE)
def test_hostile_tokens_are_refused(reason: str) -> None:
    for token in HOSTILE[reason]:
        with pytest.raises(PermissionDeniedError, match=reason):
            verify(token, BoundIssuer=ISSUER.url)


def test_leeways_and_audiences_are_settings() -> None:
    verify(signed(exp=NOW - 59, aud=["other", "consul"]) + "\n")
    verify(signed(exp=None, iat=NOW - 3000), ExpirationLeeway="1h")
    verify(signed(iat=None), NotBeforeLeeway=3600e9)
    with pytest.raises(PermissionDeniedError, match="expired"):
        verify(signed(exp=NOW - 1), ClockSkewLeeway=-1)
    with pytest.raises(PermissionDeniedError, match="set BoundAudiences"):
        verify(signed(), BoundAudiences=None)


def test_all_kinds_of_keys_work_but_only_with_the_supported_algorithms() -> None:
    private: dict[str, Any] = dict.fromkeys(
        ("RS256", "PS512"), rsa.generate_private_key(65537, 2048)
    )
    private["ES384"] = ec.generate_private_key(ec.SECP384R1())
    private["EdDSA"] = ed25519.Ed25519PrivateKey.generate()
    public = [public_pem(key) for key in private.values()]
    for name, key in private.items():
        verify(token := jwt.encode(CLAIMS, jwt.Key.load(key, name)), JWTValidationPubKeys=public)
        with pytest.raises(PermissionDeniedError, match="must be one of RS512"):
            verify(token, JWTValidationPubKeys=public, JWTSupportedAlgs=["RS512"])


def test_claims_are_found_by_name_or_pointer() -> None:
    mappings = {"/a/b~1c/1": "deep", "flag": "flag", "/a/x/y": "missing"}
    token = signed(a={"b/c": [0, 7]}, flag=False, groups=["x", "", 2])
    assert verify(token, ClaimMappings=mappings) == MappedClaims(
        {"deep": "7", "flag": "false"}, {"groups": ["x", "2"]}
    )


def test_invalid_settings_are_named() -> None:
    weak = public_pem(rsa.generate_private_key(65537, 1024))
    for message, settings in {
        "exactly one of": {"JWKSURL": "https://a"},
        "invalid keys: BoundAudience": {"BoundAudience": "a"},
        "algorithm: HS256": {"JWTSupportedAlgs": ["HS256"]},
        "2048 bits": {"JWTValidationPubKeys": [weak]},
        "multiple mappings": {"ClaimMappings": {"a": "x", "b": "x"}},
        "JWKSCACert": {"JWTValidationPubKeys": None, "JWKSURL": "https://a", "JWKSCACert": "x"},
    }.items():
        with pytest.raises(DomainError, match=message):
            validator(ISSUER.config() | settings)


async def test_new_keys_work_immediately_and_withdrawn_ones_expire(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with serving_issuer() as issuer:
        issuer.documents["/keys"]["keys"] += [
            {"kty": "oct", "k": "YQ"},
            {"kty": "RSA"},
            {"alg": []},
        ]
        issuer.documents["/old"] = b"HTTP/1.1 302 Found\r\nLocation: /keys\r\n\r\n"
        remote = validator(issuer.config(JWKSURL=f"{issuer.url}/old"))
        for _ in range(3):
            await remote.verify(issuer.sign(), time.time())
        assert len(issuer.requests) == 2
        monkeypatch.setattr(keys, "KEYS_TTL_S", 0)
        issuer.rotate()
        await remote.verify(token := issuer.sign(), time.time())
        issuer.rotate()
        with pytest.raises(PermissionDeniedError, match="no known key"):
            await remote.verify(token, time.time())


async def test_forged_tokens_neither_flood_the_issuer_nor_delay_valid_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keys, "FETCH_INTERVAL_S", 600)
    monkeypatch.setattr(keys, "WAITING_MAX", 4)
    async with serving_issuer() as issuer:
        remote = validator(issuer.config(JWKSURL=f"{issuer.url}/keys"))
        await remote.probe()
        with pytest.raises(BusyError):
            await asyncio.gather(*(remote.verify(STRANGER.sign(), NOW) for _ in range(5)))
        await remote.verify(issuer.sign(), time.time())
        assert len(issuer.requests) == 1


async def test_discovery_binds_the_issuer_and_reports_its_faults(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with serving_issuer() as issuer:
        remote = validator(issuer.config(OIDCDiscoveryURL=issuer.url))
        await remote.verify(issuer.sign(), time.time())
        for changes in ({"iss": "other"}, {"iss": ""}, {"iss": None}, {"exp": None}):
            with pytest.raises(PermissionDeniedError):
                await remote.verify(issuer.sign(**changes), time.time())
        for path, document, message in (
            ("/keys", {"keys": [issuer.jwk | {"use": "enc"}]}, "publishes no"),
            ("/keys", {"keys": [issuer.jwk] * 257}, "more than 256"),
            ("/keys", b"HTTP/1.1 200 OK\r\n\r\n<html>", "malformed"),
            ("/keys", b"HTTP/1.1 302 Found\r\nLocation: /keys\r\n\r\n", "10 redirects"),
            (
                DISCOVERY,
                {"issuer": issuer.url, "jwks_uri": "file:///etc/passwd"},
                "must begin with",
            ),
            (DISCOVERY, {"issuer": "https://other", "jwks_uri": ""}, "calls itself"),
        ):
            issuer.documents[path] = document
            with pytest.raises(DomainError, match=message):
                await remote.probe()
        monkeypatch.setattr(json_client, "TIMEOUT_S", 0.1)
        issuer.responsive.clear()
        with pytest.raises(DomainError, match="no response within"):
            await remote.probe()


def test_tls_is_never_downgraded() -> None:
    with pytest.raises(ValueError, match="must not lead"):
        json_client.split_url("http://a/keys", referrer="https://a")


async def test_kubernetes_must_confirm_a_service_account(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubernetes, "trusting", lambda _: None)
    reviews = "/apis/authentication.k8s.io/v1/tokenreviews"
    user = "system:serviceaccount:shop:web"
    async with serving_issuer() as api:
        remote = validator(
            {"Host": api.url, "CACert": "x", "ServiceAccountJWT": signed()}, "kubernetes"
        )
        api.documents["/api/v1/namespaces/shop/serviceaccounts/web"] = {"metadata": {}}
        api.documents[reviews] = {"status": {"authenticated": True, "user": {"username": user}}}
        assert (await remote.verify(signed(), NOW)).variables["serviceaccount.name"] == "web"
        for is_valid, name in ((False, user), (True, "admin"), (True, f"{user}/../web")):
            api.documents[reviews] = {
                "status": {"authenticated": is_valid, "user": {"username": name}}
            }
            with pytest.raises(PermissionDeniedError):
                await remote.verify(signed(), NOW)
        api.documents[reviews] = b"HTTP/1.1 307 Moved\r\nLocation: /elsewhere\r\n\r\n"
        with pytest.raises(DomainError, match="status 307"):
            await remote.verify(signed(), NOW)


async def test_mistakes_in_the_settings_for_kubernetes_are_named(tmp_path: Path) -> None:
    ca = Path(TestAuthority(tmp_path).client("dc1").ca).read_text()
    valid = {"Host": "https://127.0.0.1:6443", "CACert": ca, "ServiceAccountJWT": signed()}
    for change, message in (
        ({"CACert": ""}, "CACert is required"),
        ({"CACert": "damaged"}, "error parsing kubernetes ca"),
        ({"Host": "https://["}, "Host is invalid"),
        ({"ServiceAccountJWT": "a"}, "not a valid JWT"),
    ):
        with pytest.raises(DomainError, match=message):
            validator(valid | change, "kubernetes")
    with pytest.raises(PermissionDeniedError, match="JWT"):
        await validator(valid, "kubernetes").verify("a", NOW)


SIGN_IN = oidc.OidcConfig(oidc_client_secret="s" * 32, allowed_redirect_uris=["https://a.test/"])
ORIGIN = oidc.SignInOrigin("m", "nonce", "")


@pytest.mark.parametrize(
    "state", ["soon.salt.mac", "9" * 5000 + ".salt.mac"], ids=["no number", "huge number"]
)
def test_a_malformed_state_of_a_sign_in_is_refused(state: str) -> None:
    with pytest.raises(PermissionDeniedError, match="sign in again"):
        pending_sign_in.resume(SIGN_IN, ORIGIN, state, NOW)


def test_a_sign_in_requests_the_configured_scopes_too() -> None:
    assert oidc.OidcConfig(oidc_scopes=["groups"]).scope == "openid email groups"


def test_a_person_without_an_address_needs_no_verified_one() -> None:
    config = oidc.OidcConfig(claim_mappings={"login": oidc.PERSON_KEY, "email": "email"})
    assert oidc.person_named_by(config, {"login": "ada"}) == "ada"


def test_a_token_is_valid_from_the_first_second_that_the_leeway_allows() -> None:
    assert verify(signed(nbf=NOW + 60))


async def test_the_errors_and_annotations_of_kubernetes_count(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(kubernetes, "trusting", lambda _: None)
    reviews = "/apis/authentication.k8s.io/v1/tokenreviews"
    status = {"authenticated": True, "user": {"username": "system:serviceaccount:shop:web"}}
    async with serving_issuer() as api:
        remote = validator(
            {"Host": api.url, "CACert": "x", "ServiceAccountJWT": signed()}, "kubernetes"
        )
        metadata = {"annotations": {kubernetes.NAME_ANNOTATION: "till"}}
        api.documents["/api/v1/namespaces/shop/serviceaccounts/web"] = {"metadata": metadata}
        api.documents[reviews] = {"status": status}
        assert (await remote.verify(signed(), NOW)).variables["serviceaccount.name"] == "till"
        api.documents[reviews] = {"status": status | {"error": "it was revoked"}}
        with pytest.raises(PermissionDeniedError, match="it was revoked"):
            await remote.verify(signed(), NOW)


def test_the_state_of_a_sign_in_may_not_have_other_characters() -> None:
    with pytest.raises(PermissionDeniedError, match="sign in again"):
        pending_sign_in.resume(SIGN_IN, ORIGIN, f"{NOW + 60}.salt.\u00e9", NOW)


@pytest.mark.parametrize(
    ("length", "is_valid"), [(oidc.SECRET_CHARS_MIN, True), (oidc.SECRET_CHARS_MIN - 1, False)]
)
def test_a_client_secret_has_a_least_length(length: int, is_valid: bool) -> None:
    config = replace(
        SIGN_IN,
        oidc_discovery_url="https://a.test",
        oidc_client_id="id",
        oidc_client_secret="s" * length,
    )
    with nullcontext() if is_valid else pytest.raises(DomainError, match="at least"):
        config.validate_client()


def test_a_ca_certificate_may_accompany_its_url() -> None:
    JwtConfig(jwks_url="https://a.test", jwks_ca_cert="pem").validate()


async def test_a_token_that_names_a_key_is_verified_only_with_that_one() -> None:
    async with serving_issuer() as issuer:
        remote = validator(issuer.config(JWKSURL=f"{issuer.url}/keys"))
        assert await remote.verify(issuer.sign(), time.time())
        issuer.key_id = "another"
        with pytest.raises(PermissionDeniedError, match="no known key"):
            await remote.verify(issuer.sign(), time.time())


@pytest.mark.parametrize(
    ("kind", "name", "identity"),
    [("service", "Web", ("service", "Web")), ("service", "web", None), ("role", "Web", None)],
)
def test_only_a_service_or_a_node_with_capitals_gets_a_second_identity(
    kind: str, name: str, identity: tuple[str, str] | None
) -> None:
    assert (
        spelled_identity(ACLBindingRule(bind_type=kind, bind_name="${name}"), {"name": name})
        == identity
    )


def test_a_token_without_an_audience_is_valid_if_none_is_bound() -> None:
    check_claims(JwtConfig(), {"iat": NOW, "exp": NOW + 60}, NOW)


async def test_mapped_claims_become_variables() -> None:
    identity = await validator(ISSUER.config()).verify(signed(), NOW)
    assert identity.variables == {"value.name": "web", "value.team": ""}


def test_a_token_may_have_exactly_the_greatest_length(monkeypatch: pytest.MonkeyPatch) -> None:
    token = signed()
    monkeypatch.setattr(jwt_validator, "JWT_CHARS_MAX", len(token))
    assert verify(token)


async def test_a_token_that_names_no_key_is_verified_with_any() -> None:
    async with serving_issuer() as issuer:
        remote = validator(issuer.config(JWKSURL=f"{issuer.url}/keys"))
        assert await remote.verify(
            jwt.encode(issuer.claims(), jwt.Key.load(issuer.key, "ES256")), time.time()
        )


def test_no_sign_in_is_possible_without_allowed_addresses() -> None:
    config = replace(SIGN_IN, allowed_redirect_uris=None)
    state = pending_sign_in.begin(SIGN_IN, ORIGIN, "https://a.test/", NOW).state
    with pytest.raises(PermissionDeniedError, match="AllowedRedirectURIs"):
        pending_sign_in.begin(config, ORIGIN, "https://a.test/", NOW)
    with pytest.raises(PermissionDeniedError, match="sign in again"):
        pending_sign_in.resume(config, ORIGIN, state, NOW)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Validator:
    """A validator for Kubernetes whose host has no scheme."""
    monkeypatch.setattr(kubernetes, "trusting", lambda _: None)
    return validator(
        {"Host": "k8s.test", "CACert": "x", "ServiceAccountJWT": signed()}, "kubernetes"
    )


@pytest.mark.virtual_time
async def test_logins_wait_for_kubernetes_only_in_a_limited_number_and_for_a_limited_time(
    cluster: Validator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kubernetes, "WAITING_MAX", 2)
    monkeypatch.setattr(kubernetes, "call_json", lambda *_, **__: asyncio.Event().wait())
    logins = (cluster.verify(signed(), NOW) for _ in range(3))
    *waited, refused = await asyncio.gather(*logins, return_exceptions=True)
    assert all("https://k8s.test: no response within" in str(error) for error in waited)
    assert isinstance(refused, BusyError)


async def test_a_refusal_by_kubernetes_always_has_a_reason(
    cluster: Validator, monkeypatch: pytest.MonkeyPatch
) -> None:
    response = SimpleNamespace(status=200, body=b'{"status": {"authenticated": false}}')
    monkeypatch.setattr(json_client, "fetch", mock.AsyncMock(return_value=response))
    with pytest.raises(PermissionDeniedError, match="service account jwt not valid"):
        await cluster.verify(signed(), NOW)


def test_the_error_for_an_unknown_variable_says_if_there_are_none() -> None:
    with pytest.raises(DomainError, match="the variables are: none"):
        interpolate("${value.name}", {})


def test_a_method_without_a_format_gives_its_tokens_no_name() -> None:
    assert token_name(ACLAuthMethod("m", "jwt"), {}) == ""


def test_only_a_templated_policy_takes_its_name_from_the_variables_of_a_rule() -> None:
    rule = ACLBindingRule(
        bind_type="service", bind_name="Web", bind_vars=ACLTemplateVariables("Db")
    )
    assert spelled_identity(rule, {}) == ("service", "Web")


@pytest.mark.parametrize(("given", "kept"), [("", "global"), ("near", "near")])
def test_the_default_locality_for_people_does_not_hide_an_invalid_one(
    given: str, kept: str
) -> None:
    assert (
        oidc.with_defaults(ACLAuthMethod("m", "oidc", token_locality=given)).token_locality == kept
    )


def test_a_method_without_settings_has_no_client_secret_to_hide() -> None:
    assert not oidc.without_client_secret(ACLAuthMethod("m", "oidc")).config


def _rsa_key(bits: int, exponent: int) -> SimpleNamespace:
    """Returns a public key for which no private one is needed."""
    public = rsa.RSAPublicNumbers(exponent, 2**bits - 1).public_key()
    return SimpleNamespace(public_key=lambda: public)


@pytest.mark.parametrize(
    ("algorithm", "private_keys", "uses_thread"),
    [
        ("ES256", [ISSUER.key], False),
        ("ES256", [ISSUER.key, _rsa_key(2048, 65537)], False),
        ("ES256", [ISSUER.key, STRANGER.key], True),
        ("ES384", [ec.generate_private_key(ec.SECP384R1())], True),
        ("EdDSA", [ed25519.Ed25519PrivateKey.generate()], False),
        ("RS256", [_rsa_key(4096, 65537)], False),
        ("RS256", [_rsa_key(8192, 65537)], True),
        ("RS256", [_rsa_key(2048, 2**61 - 1)], True),
    ],
)
def test_the_event_loop_tries_at_most_one_small_key(
    algorithm: str, private_keys: list[Any], uses_thread: bool
) -> None:
    pems = [public_pem(key) for key in private_keys]
    with (
        mock.patch.object(jwt_validator, "compute", wraps=compute) as computed,
        pytest.raises(PermissionDeniedError, match="no known key"),
    ):
        verify(forged({"alg": algorithm}), JWTValidationPubKeys=pems)
    assert computed.called == uses_thread
