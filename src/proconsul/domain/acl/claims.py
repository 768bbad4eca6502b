"""The settings of the auth method `jwt`, and the rules for the claims of a JWT (RFC 7519, section 4.1).

Signatures are not checked here, but in `acl.auth`.
"""

import builtins
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec import Struct, field

from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.golang.weak_decode import WeakDecodeError, weak_decode
from proconsul.util.goquote import go_quote
lazy from proconsul.domain.acl.types import ACLAuthMethod

ALGORITHMS = (
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA",
)  # fmt: skip
"""Only asymmetric ones. With HMAC, everybody who knows the public key could sign (RFC 8725, section 2.1)."""
ASSUMED_LIFE_S = 150.0
CLOCK_SKEW_S = 60.0
ELSEWHERE = "_claim_names"
"""The claim that lists those which must be fetched from another source."""
_TIME_S_MAX = 1 << 53


class JwtConfig(GoStruct, frozen=True, gc=False):
    """Says which JWTs are accepted. A leeway of 0 means the default, and a negative one means none."""

    jwt_validation_pub_keys: list[str] | None = field(default=None, name="JWTValidationPubKeys")
    jwks_url: str = field(default="", name="JWKSURL")
    jwks_ca_cert: str = field(default="", name="JWKSCACert")
    oidc_discovery_url: str = field(default="", name="OIDCDiscoveryURL")
    oidc_discovery_ca_cert: str = field(default="", name="OIDCDiscoveryCACert")
    jwt_supported_algs: list[str] | None = field(default=None, name="JWTSupportedAlgs")
    bound_issuer: str = ""
    bound_audiences: list[str] | None = None
    claim_mappings: dict[str, str] | None = None
    list_claim_mappings: dict[str, str] | None = None
    expiration_leeway_ns: Int64 = 0
    """How long a JWT without `exp` is valid."""
    not_before_leeway_ns: Int64 = 0
    """How long before its `exp` a JWT without `nbf` and `iat` becomes valid."""
    clock_skew_leeway_ns: Int64 = 0

    @property
    def mapped_claims(self) -> list[str]:
        """The names or JSON pointers of the claims that binding rules see."""
        return [*(self.claim_mappings or ()), *(self.list_claim_mappings or ())]

    @property
    def accepts_any_audience(self) -> bool:
        """True if a JWT that the issuer has made for any other program passes, as it does in Consul."""
        return bool(self.oidc_discovery_url) and not self.bound_audiences

    def validate(self) -> None:
        """Raises `DomainError` if settings contradict each other."""
        sources = (self.jwt_validation_pub_keys, self.jwks_url, self.oidc_discovery_url)
        if sum(map(bool, sources)) != 1:
            raise DomainError(
                "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set"
                ' for type "jwt"'
            )
        for name, url, ca_pem in (
            ("JWKS", self.jwks_url, self.jwks_ca_cert),
            ("OIDCDiscovery", self.oidc_discovery_url, self.oidc_discovery_ca_cert),
        ):
            if ca_pem and not url:
                raise DomainError(f"'{name}CACert' should not be set unless '{name}URL' is set")
        if unknown := set(self.jwt_supported_algs or ()).difference(ALGORITHMS):
            raise DomainError(
                f"Invalid supported algorithm: {min(unknown)}. Use {', '.join(ALGORITHMS)}"
            )
        for name, mappings in (("", self.claim_mappings), ("List", self.list_claim_mappings)):
            claim_of: dict[str, str] = {}
            for claim, key in (mappings or {}).items():
                if claim_of.setdefault(key, claim) != claim:
                    raise DomainError(
                        f"{name}ClaimMappings contains multiple mappings for key {go_quote(key)}"
                    )


class MappedClaims(Struct, frozen=True):
    """The claims that selectors see. Those that a JWT lacks have no key."""

    STRICT_MATCHES = True
    """A missing claim matches no pattern. Otherwise a JWT without it would satisfy `matches "^admin-"`."""

    value: dict[str, str]
    list: dict[str, builtins.list[str]]


def lacks_audiences(method: ACLAuthMethod) -> bool:
    """Returns True for a `jwt` method that accepts any audience. `oidc` checks its client's ID."""
    with suppress(WeakDecodeError, ValueError, OverflowError):  # Such a method accepts nothing.
        if method.type == "jwt":
            return weak_decode(method.config or {}, JwtConfig)[0].accepts_any_audience
    return False


def check_claims(config: JwtConfig, claims: Mapping[str, Any], now_s: float) -> None:
    """Raises `PermissionDeniedError` unless issuer, audience and times are right. `now_s` is Unix time."""
    if config.bound_issuer and claims.get("iss") != config.bound_issuer:
        raise PermissionDeniedError("the issuer of the JWT (iss) is not the BoundIssuer")
    audiences = _as_list(claims.get("aud"))
    if config.bound_audiences:
        if not any(bound in audiences for bound in config.bound_audiences):
            raise PermissionDeniedError("aud claim does not match any bound audience")
    elif audiences and not config.accepts_any_audience:
        raise PermissionDeniedError(
            "audience claim found in JWT but no audiences are bound: set BoundAudiences"
        )
    start_s, end_s = _validity(config, claims)
    skew_s = _leeway_s(config.clock_skew_leeway_ns, CLOCK_SKEW_S)
    if now_s - skew_s >= end_s:
        raise PermissionDeniedError("the JWT is expired (exp): get a new one, or check the clocks")
    if now_s + skew_s < start_s:
        raise PermissionDeniedError("the JWT is not valid yet (nbf, iat): check the clocks")


def _validity(config: JwtConfig, claims: Mapping[str, Any]) -> tuple[float, float]:
    """Returns when a JWT becomes valid, and when it expires. One follows from the other if it is missing."""
    times = {name: claims[name] for name in ("iat", "nbf", "exp") if claims.get(name) is not None}
    for name, value in times.items():
        if type(value) not in (int, float) or not abs(value) < _TIME_S_MAX:
            raise PermissionDeniedError(f"the claim {name} of the JWT is not a time in seconds")
    if "exp" not in times and (config.oidc_discovery_url or not times):
        raise PermissionDeniedError("the JWT has no expiration time (exp)")
    end_s = times.pop("exp", None)
    if end_s is None:
        end_s = max(times.values()) + _leeway_s(config.expiration_leeway_ns, ASSUMED_LIFE_S)
    assumed_start_s = end_s - _leeway_s(config.not_before_leeway_ns, ASSUMED_LIFE_S)
    return max(times.values(), default=assumed_start_s), end_s


def _leeway_s(setting_ns: int, default_s: float) -> float:
    return max(setting_ns, 0) / 1e9 if setting_ns else default_s


def map_claims(config: JwtConfig, claims: Mapping[str, Any]) -> MappedClaims:
    """Applies the mappings. Raises `PermissionDeniedError` if a claim has the wrong type, or is incomplete.

    A rule such as `contractors not in list.groups` would match everybody whose groups were left out.
    """
    if name := next((name for name in config.mapped_claims if _is_left_out(claims, name)), None):
        raise PermissionDeniedError(
            f"the provider has left out the claim {go_quote(name)}, as Entra ID does beyond 200 groups:"
            " let it send only the groups that are assigned to the application, or map its roles instead"
        )
    mapped = MappedClaims({}, {})
    for name, key in (config.claim_mappings or {}).items():
        if (claim := _find(claims, name)) is not None:
            mapped.value[key] = _as_string(name, claim)
    for name, key in (config.list_claim_mappings or {}).items():
        if (claim := _find(claims, name)) is not None:
            mapped.list[key] = [_as_string(name, item) for item in _as_list(claim) if item != ""]
    return mapped


def missing_claims(config: JwtConfig, claims: Mapping[str, Any]) -> list[str]:
    """Returns the mapped claims that `claims` lacks."""
    return [name for name in config.mapped_claims if _find(claims, name) is None]


def _is_left_out(claims: Mapping[str, Any], name: str) -> bool:
    """Returns True if the provider refers to another source for a claim, which we do not ask.

    It does so by `_claim_names` (OpenID Connect Core 1.0, section 5.6.2), or by Entra ID's `hasgroups`.
    """
    outermost = _steps(name)[0]
    elsewhere = claims.get(ELSEWHERE)
    if isinstance(elsewhere, dict) and outermost in elsewhere:
        return True
    return outermost == "groups" and not claims.get("groups") and is_true(claims.get("hasgroups"))


def is_true(claim: object) -> bool:
    """Returns True for a true Boolean claim, which some providers send as a string."""
    return claim in (True, "true")


def _steps(name: str) -> list[str]:
    """Returns the keys that lead to a claim, from its name or from a JSON pointer (RFC 6901)."""
    if not name.startswith("/"):
        return [name]
    return [step.replace("~1", "/").replace("~0", "~") for step in name.split("/")[1:]]


def _find(claims: Mapping[str, Any], name: str) -> Any:
    """Returns a claim by its name or by a JSON pointer; None if it is missing."""
    found: Any = claims
    for step in _steps(name):
        if isinstance(found, list):
            found = {str(at): item for at, item in enumerate(found)}
        if not isinstance(found, dict):
            return None
        found = found.get(step)
    return found


def _as_list(claim: Any) -> list[Any]:
    if isinstance(claim, list):
        return claim
    return [] if claim is None else [claim]


def _as_string(name: str, claim: Any) -> str:
    match claim:
        case str():
            return claim
        case bool():
            return str(claim).lower()
        case int() | float():
            return str(int(claim))
        case _:
            raise PermissionDeniedError(
                f"the claim {go_quote(name)} cannot be converted to a string: map a list with"
                " ListClaimMappings, and a part of an object with a JSON pointer"
            )
