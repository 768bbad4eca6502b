"""The settings of the auth method `oidc`, and the rules for its ID tokens (OpenID Connect Core 1.0, 3.1.3.7).

The rules that hold for every JWT are in `claims`. This module does no I/O.
"""

from collections.abc import Mapping
from copy import replace
from typing import Any, NamedTuple

from msgspec import field

from proconsul.domain.acl import people
from proconsul.domain.acl.claims import ELSEWHERE, JwtConfig, is_true, map_claims
from proconsul.domain.acl.types import REDACTED, ACLAuthMethod
from proconsul.domain.errors import DomainError, PermissionDeniedError

TYPE = "oidc"
TOKEN_TTL_NS = 12 * 3600 * 10**9
"""The life of a person's token if the auth method has no `MaxTokenTTL`."""
SIGN_IN_S = 600
"""How long a person may take at the provider."""
SECRET_CHARS_MIN = 16
"""The client secret signs the state of sign-ins, which anybody can request. So it must resist guessing."""
PERSON_KEY = "person"
"""The claim that `ClaimMappings` maps to this key names the person. Without one, `email` does."""
_VERIFIED = ("email_verified", "xms_edov")
"""The claims that vouch for `email`. The first one that is present decides. Entra ID has only the second."""


class SignInOrigin(NamedTuple):
    """What both requests of a sign-in must have in common."""

    auth_method: str
    client_nonce: str
    forwarder: str
    """The branch or the SSH entrance that has forwarded the request, or ""."""


class OidcConfig(JwtConfig, frozen=True, gc=False):
    """Says at which provider people sign in, and where it may send them afterwards."""

    oidc_client_id: str = field(default="", name="OIDCClientID")
    oidc_client_secret: str = field(default="", name="OIDCClientSecret")
    oidc_client_use_pkce: bool = field(default=True, name="OIDCClientUsePKCE")
    oidc_scopes: list[str] | None = field(default=None, name="OIDCScopes")
    oidc_acr_values: list[str] | None = field(default=None, name="OIDCACRValues")
    allowed_redirect_uris: list[str] | None = field(default=None, name="AllowedRedirectURIs")
    verbose_oidc_logging: bool = field(default=False, name="VerboseOIDCLogging")

    def validate_client(self) -> None:
        """Raises `DomainError` if a setting that the type `jwt` lacks is missing or unsafe."""
        for name, value in (
            ("OIDCDiscoveryURL", self.oidc_discovery_url),
            ("OIDCClientID", self.oidc_client_id),
            ("AllowedRedirectURIs", self.allowed_redirect_uris),
        ):
            if not value:
                raise DomainError(f"'{name}' must be set for type \"oidc\"")
        if len(self.oidc_client_secret) < SECRET_CHARS_MIN:
            raise DomainError(
                f"'OIDCClientSecret' must have at least {SECRET_CHARS_MIN} characters:"
                " let the provider generate it"
            )
        if not self.oidc_client_use_pkce:
            raise DomainError("'OIDCClientUsePKCE' cannot be turned off")

    @property
    def maps_person(self) -> bool:
        """True if `ClaimMappings` says which claim names the person."""
        return PERSON_KEY in (self.claim_mappings or {}).values()

    @property
    def maps_email(self) -> bool:
        """True if binding rules can see the claim `email`."""
        return not {"email", "/email"}.isdisjoint(self.mapped_claims)

    @property
    def scope(self) -> str:
        """The scopes to request, which include those that the person's name needs."""
        needed = ["openid"] if self.maps_person else ["openid", "email"]
        return " ".join(dict.fromkeys([*needed, *(self.oidc_scopes or ())]))


def with_defaults(method: ACLAuthMethod) -> ACLAuthMethod:
    """Returns an `oidc` method whose tokens are global and expire. Raises `DomainError` for local ones."""
    if method.token_locality == "local":
        raise DomainError(
            'Invalid Auth Method: the tokens of people are global: omit TokenLocality for type "oidc"'
        )
    return replace(
        method,
        token_locality=method.token_locality or "global",
        max_token_ttl_ns=method.max_token_ttl_ns or TOKEN_TTL_NS,
    )


def without_client_secret(method: ACLAuthMethod) -> ACLAuthMethod:
    """Hides the client secret, in every spelling of its key that the decoder accepts."""
    if method.type != TYPE:
        return method
    config = {
        key: REDACTED if "secret" in key.casefold() else value
        for key, value in (method.config or {}).items()
    }
    return replace(method, config=config)


def check_id_token(config: OidcConfig, claims: Mapping[str, Any], nonce: str) -> None:
    """Raises `PermissionDeniedError` unless the ID token was made for this client and this sign-in."""
    audience = claims.get("aud")
    audiences = audience if isinstance(audience, list) else [audience]
    party = claims.get("azp", audiences[0] if len(audiences) == 1 else None)
    if config.oidc_client_id not in audiences or party != config.oidc_client_id:
        raise PermissionDeniedError(
            "the audience of the ID token (aud, azp) is not the OIDCClientID"
        )
    if claims.get("nonce") != nonce:
        raise PermissionDeniedError("the nonce of the ID token is not that of this sign-in")
    if not claims.get("sub"):
        raise PermissionDeniedError("the ID token has no subject (sub)")
    if config.oidc_acr_values and claims.get("acr") not in config.oidc_acr_values:
        raise PermissionDeniedError("the claim acr of the ID token is not among the OIDCACRValues")


def with_user_info(claims: Mapping[str, Any], info: Mapping[str, Any]) -> dict[str, Any]:
    """Adds the claims that only the UserInfo endpoint has. Raises `PermissionDeniedError`."""
    if info.get("sub") != claims["sub"]:
        raise PermissionDeniedError("the provider's UserInfo is about another subject (sub)")
    merged = {**info, **claims}
    # A claim vouches only for the address beside which the provider has sent it.
    for name in _VERIFIED:
        source = claims if name in claims else info
        if source.get("email") != merged.get("email"):
            merged.pop(name, None)
    if isinstance(info.get(ELSEWHERE), dict) and isinstance(claims.get(ELSEWHERE), dict):
        merged[ELSEWHERE] = info[ELSEWHERE] | claims[ELSEWHERE]
    return merged


def missing_for_name(config: OidcConfig, claims: Mapping[str, Any]) -> list[str]:
    """Returns the claims about the address that `person_named_by` needs, and that `claims` lacks."""
    name = map_claims(config, claims).value.get(PERSON_KEY, "")
    if config.maps_person and not config.maps_email and "@" not in name:
        return []
    if "email" not in claims:
        return ["email"]
    return [] if any(key in claims for key in _VERIFIED) else ["email_verified"]


def person_named_by(config: OidcConfig, claims: Mapping[str, Any]) -> str:
    """Returns the person's name. Raises `PermissionDeniedError` if the claims prove none.

    At many providers, users can type any address into their profile. So a name that looks like an address
    must equal the claim `email`, and the provider must have verified that. If binding rules can see `email`,
    it must be verified whichever claim names the person.

    | Claim that names the person  | `email_verified` | Name              |
    |------------------------------|------------------|-------------------|
    | `email`: `Ada@example.com`   | true             | `ada@example.com` |
    | `email`: `ada@example.com`   | false or missing | refused           |
    | `login`: `Ada`               | anything         | `ada`             |
    | `login`: `boss@example.com`  | true, for `ada@` | refused           |
    """
    email = claims.get("email")
    name = map_claims(config, claims).value.get(PERSON_KEY) if config.maps_person else email
    if not isinstance(name, str):
        raise PermissionDeniedError(
            "the provider has sent no claim that names the person: add the scope that has it to"
            f" OIDCScopes, or map another claim to {PERSON_KEY!r} in ClaimMappings"
        )
    name = people.folded(name)
    is_email = isinstance(email, str) and name == people.folded(email)
    if "@" in name and not is_email:
        raise PermissionDeniedError(
            "the provider has not verified the address that names the person, because it differs from"
            f" the claim email: map a claim without @ to {PERSON_KEY!r} in ClaimMappings, or none"
        )
    is_verified = is_true(next((claims[key] for key in _VERIFIED if key in claims), None))
    if (is_email or (email is not None and config.maps_email)) and not is_verified:
        raise PermissionDeniedError(
            "the provider has not verified the email address (email_verified). In Entra ID, add the"
            " optional claims email and xms_edov to the ID token"
        )
    if not people.NAME.fullmatch(name):
        raise PermissionDeniedError(
            f"a person's name has {people.NAME_RULE}: map another claim to {PERSON_KEY!r} in"
            " ClaimMappings"
        )
    return name
