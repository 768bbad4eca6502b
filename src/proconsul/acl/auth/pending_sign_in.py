"""A sign-in between its two requests. Servers store nothing for it, because it travels in OAuth's `state`.

So a flood of requests takes no memory, and a new leader can finish what the old one began. The state has the
form `EXPIRY.SALT.SIGNATURE`. The signature, the ID token's nonce and the PKCE verifier (RFC 7636) are three
HMACs under the client secret. Each covers the expiry, the salt, the redirect address and the `SignInOrigin`.
The origin includes the client's own nonce, which is in no URL, so a stolen state and code are useless.

This module does no I/O.
"""

import base64
import hashlib
import hmac
import secrets
from typing import NamedTuple

import msgspec

from proconsul.domain.acl.oidc import SIGN_IN_S, OidcConfig, SignInOrigin
from proconsul.domain.errors import PermissionDeniedError


class PendingSignIn(NamedTuple):
    """The parameters of one authorization request."""

    state: str
    redirect_uri: str
    expires_s: int
    nonce: str
    verifier: str

    @property
    def challenge(self) -> str:
        """The verifier's digest by the method S256."""
        return _base64(hashlib.sha256(self.verifier.encode()).digest())


def begin(
    config: OidcConfig, origin: SignInOrigin, redirect_uri: str, now_s: float
) -> PendingSignIn:
    """Returns a new sign-in. Raises `PermissionDeniedError` unless exactly this address is allowed."""
    if redirect_uri not in (config.allowed_redirect_uris or ()):
        raise PermissionDeniedError(
            f"the redirect address is not among the AllowedRedirectURIs of {origin.auth_method}"
        )
    return _derive(config, origin, redirect_uri, int(now_s) + SIGN_IN_S, secrets.token_hex(16))


def resume(config: OidcConfig, origin: SignInOrigin, state: str, now_s: float) -> PendingSignIn:
    """Rebuilds a sign-in from its state.

    Raises `PermissionDeniedError` if the state has expired, is forged, or was made for another origin.
    """
    expiry, _, rest = state.partition(".")
    salt = rest.partition(".")[0]
    if state.isascii() and len(state) < 128 and expiry.isdecimal() and now_s < int(expiry):
        for redirect_uri in config.allowed_redirect_uris or ():
            pending = _derive(config, origin, redirect_uri, int(expiry), salt)
            if hmac.compare_digest(pending.state, state):
                return pending
    raise PermissionDeniedError(
        f"this sign-in is older than {SIGN_IN_S // 60} minutes, or another client began it: sign in again"
    )


def _derive(
    config: OidcConfig, origin: SignInOrigin, redirect_uri: str, expires_s: int, salt: str
) -> PendingSignIn:
    def digest(purpose: str) -> str:
        message = msgspec.json.encode([purpose, *origin, redirect_uri, expires_s, salt])
        return _base64(hmac.digest(config.oidc_client_secret.encode(), message, "sha256"))

    state = f"{expires_s}.{salt}.{digest('state')}"
    return PendingSignIn(state, redirect_uri, expires_s, digest("nonce"), digest("verifier"))


def _base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
