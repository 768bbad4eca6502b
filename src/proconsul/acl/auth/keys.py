"""The public keys of an issuer: from PEM, from a JWKS (RFC 7517), or by OpenID Connect Discovery 1.0.

Fetched keys are used for five minutes. A JWT with an unknown key causes a new fetch, at most once a second,
so a rotation needs no action. To drop the keys immediately, write the auth method again.
"""

import asyncio
import logging
import math
from contextlib import suppress
from typing import Any, NamedTuple

import jwt
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from msgspec import Struct

from proconsul.domain.acl.claims import ALGORITHMS, JwtConfig
from proconsul.domain.errors import DomainError
from proconsul.net.http.json_client import RemoteApiError, call_json, split_url, trusting
from proconsul.net.http.retry import TRANSIENT
from proconsul.runtime.clients import BusyError
from proconsul.runtime.single_flight import SingleFlight, Spawn
from proconsul.runtime.workers import compute
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.acl")

KEYS_TTL_S = 300.0
"""How long keys are used without asking again, and so how long a withdrawn key may still be accepted."""
FETCH_INTERVAL_S = 1.0
"""The least time between two fetches. Anybody can cause one, with a JWT whose key is unknown."""
WAITING_MAX = 512
"""How many logins may wait for one issuer."""
KEYS_MAX = 256
RSA_BITS_MIN = 2048
_QUICK_RSA_BITS_MAX = 4096
_QUICK_EXPONENT_MAX = 65537
_CURVES = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}
_USABLE = f"RSA key of {RSA_BITS_MIN} bits or more, ECDSA key or Ed25519 key"


class PublicKey(NamedTuple):
    """A key, and the only algorithms that it may be used with (RFC 8725, section 3.1)."""

    key: Any
    algorithms: list[str]
    key_id: str | None = None

    @property
    def is_quick(self) -> bool:
        """True if verifying a signature takes less time than handing it to a thread would."""
        if isinstance(self.key, rsa.RSAPublicKey):
            is_small = self.key.key_size <= _QUICK_RSA_BITS_MAX
            return is_small and self.key.public_numbers().e <= _QUICK_EXPONENT_MAX
        return self.algorithms in (["ES256"], ["EdDSA"])


def _algorithms(key: object) -> list[str]:
    match key:
        case rsa.RSAPublicKey() if key.key_size >= RSA_BITS_MIN:
            return [name for name in ALGORITHMS if name.startswith(("RS", "PS"))]
        case ec.EllipticCurvePublicKey() if key.curve.name in _CURVES:
            return [_CURVES[key.curve.name]]
        case ed25519.Ed25519PublicKey():
            return ["EdDSA"]
        case _:
            return []


def parse_pem(pem: str, setting: str) -> PublicKey:
    """Reads a public key or a certificate. Raises `DomainError`, which names the `setting`."""
    with suppress(ValueError, UnsupportedAlgorithm, x509.InvalidVersion):
        key = (
            x509.load_pem_x509_certificate(pem.encode()).public_key()
            if "BEGIN CERTIFICATE" in pem
            else load_pem_public_key(pem.encode())
        )
        if algorithms := _algorithms(key):
            return PublicKey(key, algorithms)
    raise DomainError(f"error parsing public key {setting}: give a public {_USABLE} as PEM")


class _KeySet(Struct):
    keys: list[dict[str, Any]]


class OpenIdProvider(Struct):
    """An issuer's discovery document. The endpoints are empty if the issuer offers no sign-in."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    userinfo_endpoint: str = ""
    token_endpoint_auth_methods_supported: list[str] = []


def _signing_keys(key_set: _KeySet) -> list[PublicKey]:
    """Skips keys that are of no use here (RFC 7517, section 5), and those whose private part is public."""
    found = []
    for jwk in key_set.keys:
        if jwk.get("use", "sig") != "sig" or "d" in jwk:
            continue
        with suppress(jwt.PyJWTError, ValueError, TypeError, KeyError, NotImplementedError):
            key = jwt.PyJWK(jwk).key
            if algorithms := [name for name in _algorithms(key) if jwk.get("alg") in (None, name)]:
                found.append(PublicKey(key, algorithms, jwk.get("kid")))
    return found


class RemoteKeys:
    """Caches the keys that an issuer publishes. At most one request to it is in flight."""

    def __init__(self, config: JwtConfig, spawn: Spawn) -> None:
        """Raises `DomainError` if the CA certificate is invalid."""
        self._config = config
        self._setting = "JWKS" if config.jwks_url else "OIDCDiscovery"
        try:
            self.tls = trusting(config.jwks_ca_cert or config.oidc_discovery_ca_cert)
        except ValueError as error:
            raise DomainError(f"error checking {self._setting}CACert: {error}") from None
        self._flight = SingleFlight.of_task("jwks", self._refresh, spawn, 0.0)
        self._keys: list[PublicKey] = []
        self._attempts = self._keys_attempt = self._waiting = 0
        """`_keys_attempt <= _attempts` is the number of the fetch that brought `_keys`."""
        self._expires_at = self._next_attempt_at = -math.inf
        self.provider = OpenIdProvider("", "")
        """The result of the last discovery. It stays empty for a plain JWKS."""

    def cached(self) -> list[PublicKey]:
        """Returns the last keys, unless they are too old."""
        return self._keys if asyncio.get_running_loop().time() < self._expires_at else []

    async def fetch(self) -> list[PublicKey]:
        """Returns keys that were requested after this call began. Raises `DomainError`, `BusyError`."""
        if self._waiting >= WAITING_MAX:
            raise BusyError(f"{WAITING_MAX} logins wait for the keys of this issuer")
        earlier = self._attempts
        self._waiting += 1
        try:
            while self._keys_attempt <= earlier:
                await asyncio.sleep(0)  # lets a fetch that has just finished leave the flight
                if problem := await self._flight:
                    raise DomainError(f"error checking {self._setting}URL: {problem}")
        finally:
            self._waiting -= 1
        return self._keys

    async def _refresh(self) -> Refusal | None:
        """Replaces the keys. A failure is returned, because the task may have no waiter left."""
        clock = asyncio.get_running_loop().time
        await asyncio.sleep(max(0.0, self._next_attempt_at - clock()))
        self._attempts += 1
        self._next_attempt_at = clock() + FETCH_INTERVAL_S
        try:
            url = self._config.jwks_url or await self._discover()
            key_set = await call_json(url, _KeySet, self.tls, retried=TRANSIENT)
        except (RemoteApiError, ValueError) as error:
            log.warning("Cannot fetch the keys of an issuer of JWTs: error=%s", error)
            return Refusal(str(error))
        if len(key_set.keys) > KEYS_MAX:
            return Refusal(f"the issuer publishes more than {KEYS_MAX} keys")
        self._keys = await compute(_signing_keys, key_set)
        self._keys_attempt = self._attempts
        self._expires_at = clock() + KEYS_TTL_S
        return (
            Refusal(f"the issuer publishes no {_USABLE}")
            if key_set.keys and not self._keys
            else None
        )

    async def _discover(self) -> str:
        """Returns the URL of the keys. Raises `RemoteApiError`, ValueError."""
        base = self._config.oidc_discovery_url.removesuffix("/")
        url = f"{base}/.well-known/openid-configuration"
        provider = await call_json(url, OpenIdProvider, self.tls, retried=TRANSIENT)
        if provider.issuer.removesuffix("/") != base:
            raise ValueError(f"the issuer calls itself {provider.issuer[:200]!r}: use that URL")
        split_url(provider.jwks_uri, referrer=base)
        self.provider = provider
        return provider.jwks_uri
