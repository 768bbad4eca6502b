"""Verifies JWTs by the practices of RFC 8725. It knows nothing of auth methods or ACL tokens.

Keys come only from the settings. The headers `jwk`, `jku`, `x5c` and `x5u` are never used. Errors quote
nothing from a JWT that is not verified.
"""

from contextlib import suppress
from typing import Any

import jwt
import msgspec

from proconsul.acl.auth.keys import PublicKey, RemoteKeys, parse_pem
from proconsul.domain.acl.bindings import LoginIdentity
from proconsul.domain.acl.claims import ALGORITHMS, JwtConfig, check_claims, map_claims
from proconsul.domain.errors import PermissionDeniedError
from proconsul.runtime.single_flight import Spawn
from proconsul.runtime.workers import compute

JWT_CHARS_MAX = 32 * 1024
NOT_A_JWT = f"the bearer token is not a signed JWT of at most {JWT_CHARS_MAX} characters"
_GOOGLE = ("https://accounts.google.com", "accounts.google.com")
"""Google's issuer, and the other spelling that its tokens may have."""


def read_header(token: str) -> dict[str, Any] | None:
    """Returns the unverified header, or None if this is not a JWT."""
    if len(token) <= JWT_CHARS_MAX and token.isascii():
        with suppress(jwt.PyJWTError):
            return jwt.get_unverified_header(token)
    return None


def decode_claims(payload: bytes) -> dict[str, Any]:
    """Raises `PermissionDeniedError` unless the payload is a JSON object."""
    try:
        return msgspec.json.decode(payload, type=dict[str, Any])
    except msgspec.DecodeError, ValueError, RecursionError:
        raise PermissionDeniedError("the claims of the JWT are not a JSON object") from None


class JwtValidator:
    """Verifies the JWTs of one issuer. Keep it, because it caches the keys."""

    def __init__(self, config: JwtConfig, spawn: Spawn, keys: RemoteKeys | None = None) -> None:
        """Does no I/O. Raises `DomainError` for invalid settings.

        A caller that also needs the issuer's keys passes its own `keys`, so that they are fetched only once.
        """
        config.validate()
        self._config = config
        self._static = [
            parse_pem(pem, f"JWTValidationPubKeys[{at}]")
            for at, pem in enumerate(config.jwt_validation_pub_keys or ())
        ]
        self._remote = None if self._static else keys or RemoteKeys(config, spawn)
        self.blank = self.identity({})
        """An identity without values, by which selectors and variables can be checked."""

    async def probe(self) -> None:
        """Raises `DomainError` if the issuer's keys cannot be fetched."""
        if self._remote:
            await self._remote.fetch()

    async def verify(self, token: str, now_s: float) -> LoginIdentity:
        """Returns the identity in a JWT that is valid at the Unix time `now_s`.

        Raises `PermissionDeniedError` if it is not, and `DomainError` or `BusyError` if the issuer fails.
        """
        return self.identity(await self.verified_claims(token, now_s))

    async def verified_claims(self, token: str, now_s: float) -> dict[str, Any]:
        """Returns all claims of a JWT that is valid at `now_s`. Raises the same errors as `verify`."""
        claims = await self.signed_claims(token)
        if not self.is_issuer(claims.get("iss")):
            raise PermissionDeniedError("the issuer of the JWT (iss) is not the OIDCDiscoveryURL")
        check_claims(self._config, claims, now_s)
        return claims

    async def signed_claims(self, token: str) -> dict[str, Any]:
        """Returns the claims of a JWT, and verifies only its signature. Raises the errors of `verify`."""
        return decode_claims(await self._signed_payload(token.strip()))

    def is_issuer(self, claimed: object) -> bool:
        """Returns False if discovery has named another issuer."""
        issuer = self._remote.provider.issuer if self._remote else ""
        return issuer in ("", claimed) or (issuer, claimed) == _GOOGLE

    async def _signed_payload(self, token: str) -> bytes:
        if (header := read_header(token)) is None:
            raise PermissionDeniedError(NOT_A_JWT)
        allowed = self._config.jwt_supported_algs or ALGORITHMS
        if header.get("alg") not in allowed:
            raise PermissionDeniedError(
                f"the algorithm of the JWT (alg) must be one of {', '.join(allowed)}"
            )
        keys = self._remote.cached() if self._remote else self._static
        payload = await _verify(token, header, keys)
        if payload is None and self._remote:  # the issuer may have rotated its keys
            payload = await _verify(token, header, await self._remote.fetch())
        if payload is None:
            raise PermissionDeniedError("no known key successfully validated the token signature")
        return payload

    def identity(self, claims: dict[str, Any]) -> LoginIdentity:
        """Maps verified claims to the identity that binding rules are matched against."""
        mapped = map_claims(self._config, claims)
        keys = (self._config.claim_mappings or {}).values()
        return LoginIdentity(mapped, {f"value.{key}": mapped.value.get(key, "") for key in keys})


async def _verify(token: str, header: dict[str, Any], keys: list[PublicKey]) -> bytes | None:
    """Returns the payload if one of the keys has signed it.

    Anybody can send a JWT, so the event loop does at most one quick verification. A thread does all else.
    """
    algorithm = header["alg"]
    wanted = header.get("kid")
    candidates = [
        key
        for key in keys
        if algorithm in key.algorithms and (not wanted or not key.key_id or wanted == key.key_id)
    ]
    if len(candidates) <= 1 and all(key.is_quick for key in candidates):
        return _try_keys(token, algorithm, candidates)
    return await compute(_try_keys, token, algorithm, candidates)


def _try_keys(token: str, algorithm: str, candidates: list[PublicKey]) -> bytes | None:
    for candidate in candidates:
        with suppress(jwt.PyJWTError):
            return bytes(jwt.api_jws.decode(token, jwt.Key.load(candidate.key, algorithm)))
    return None
