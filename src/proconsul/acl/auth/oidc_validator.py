"""The client of an OpenID provider: the authorization code flow of OpenID Connect Core 1.0, with PKCE.

`JwtValidator` verifies the ID token. The provider's tokens are neither stored nor logged.

The flow adds only two requests to the method `jwt`. Authlib would bring a second HTTP client and JOSE stack
to every server.
"""

import logging
from collections import Counter
from typing import Any, NoReturn
from urllib.parse import quote, urlencode

from proconsul.acl.auth import pending_sign_in
from proconsul.acl.auth.code_exchange import CodeExchange
from proconsul.acl.auth.jwt_validator import JwtValidator, decode_claims
from proconsul.acl.auth.keys import OpenIdProvider, RemoteKeys
from proconsul.acl.auth.pending_sign_in import PendingSignIn
from proconsul.domain.acl import oidc
from proconsul.domain.acl.bindings import LoginIdentity
from proconsul.domain.acl.claims import missing_claims
from proconsul.domain.acl.oidc import SignInOrigin
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.net.http.json_client import RemoteApiError, call_json, split_url
from proconsul.net.http.retry import TRANSIENT
from proconsul.runtime.clients import BusyError, counted
from proconsul.runtime.single_flight import Spawn

log = logging.getLogger("proconsul.acl")

EXCHANGES_MAX = 16
"""The limit on concurrent code exchanges. Each branch and entrance has its own, and all others share one."""


class OidcValidator:
    """Signs people in at one provider. Keep it, because it caches the provider's keys and addresses."""

    def __init__(self, config: oidc.OidcConfig, spawn: Spawn) -> None:
        """Does no I/O. Raises `DomainError` for invalid settings."""
        config.validate_client()
        self._config = config
        self._keys = RemoteKeys(config, spawn)
        self._id_tokens = JwtValidator(config, spawn, self._keys)
        self._codes = CodeExchange(config, self._keys.tls)
        self._exchanges = Counter[str]()
        self._finished: dict[str, int] = {}
        """The expiry of each state that has led to a valid ID token. Strangers cannot add one."""
        self.blank = self._id_tokens.blank

    async def probe(self) -> None:
        """Raises `DomainError` if the provider does not respond, or offers no sign-in."""
        await self._provider()

    async def verify(self, _token: str, _now_s: float) -> NoReturn:
        """Refuses every bearer token, because an ID token alone does not prove who has signed in."""
        raise PermissionDeniedError(
            "an auth method of the type oidc takes no bearer token: run `proconsul login -type=oidc`"
        )

    async def auth_url(self, origin: SignInOrigin, redirect_uri: str, now_s: float) -> str:
        """Returns the address at which the person signs in. Raises `DomainError`, `BusyError`."""
        pending = pending_sign_in.begin(self._config, origin, redirect_uri, now_s)
        query = {
            "response_type": "code",
            "client_id": self._config.oidc_client_id,
            "redirect_uri": redirect_uri,
            "scope": self._config.scope,
            "state": pending.state,
            "nonce": pending.nonce,
            "code_challenge": pending.challenge,
            "code_challenge_method": "S256",
        }
        if self._config.oidc_acr_values:
            query["acr_values"] = " ".join(self._config.oidc_acr_values)
        endpoint = (await self._provider()).authorization_endpoint
        separator = "&" if "?" in endpoint else "?"
        return endpoint + separator + urlencode(query, quote_via=quote)

    async def finish(
        self, origin: SignInOrigin, state: str, code: str, now_s: float
    ) -> tuple[str, LoginIdentity]:
        """Returns the name and the identity of the person. Raises `DomainError`, `BusyError`."""
        pending = pending_sign_in.resume(self._config, origin, state, now_s)
        if self._exchanges[origin.forwarder] >= EXCHANGES_MAX:
            raise BusyError(f"{EXCHANGES_MAX} sign-ins wait for this provider")
        with counted(self._exchanges, origin.forwarder):
            provider = await self._provider()
            tokens = await self._codes.redeem(provider, pending, code)
            claims = await self._id_tokens.verified_claims(tokens.id_token, now_s)
            oidc.check_id_token(self._config, claims, pending.nonce)
            self._use_once(pending, now_s)
            if provider.userinfo_endpoint and tokens.access_token:
                claims = await self._completed(claims, provider, tokens.access_token)
        if self._config.verbose_oidc_logging:
            log.debug("A person has signed in: method=%s claims=%r", origin.auth_method, claims)
        return oidc.person_named_by(self._config, claims), self._id_tokens.identity(claims)

    def _use_once(self, pending: PendingSignIn, now_s: float) -> None:
        """Refuses a replayed state, in case the provider accepts a code more than once."""
        self._finished = {state: end_s for state, end_s in self._finished.items() if now_s < end_s}
        if pending.state in self._finished:
            raise PermissionDeniedError("this sign-in was finished already: sign in again")
        self._finished[pending.state] = pending.expires_s

    async def _provider(self) -> OpenIdProvider:
        if not self._keys.cached():
            await self._keys.fetch()
        provider = self._keys.provider
        urls = [provider.authorization_endpoint, provider.token_endpoint]
        if not all(urls):
            raise DomainError("the OIDCDiscoveryURL names no endpoints at which people can sign in")
        try:
            for url in filter(None, [*urls, provider.userinfo_endpoint]):
                split_url(url, referrer=self._config.oidc_discovery_url)
        except ValueError as error:
            raise DomainError(f"error checking OIDCDiscoveryURL: {error}") from None
        return provider

    async def _completed(
        self, claims: dict[str, Any], provider: OpenIdProvider, access_token: str
    ) -> dict[str, Any]:
        """Adds the claims of UserInfo. If that fails, the ID token must have all claims that count.

        A missing group could evade a binding rule that denies. Raises `PermissionDeniedError`.
        """
        try:
            info = await self._user_info(provider.userinfo_endpoint, access_token)
        except (RemoteApiError, DomainError, BusyError) as error:
            problem = error.detail if isinstance(error, PermissionDeniedError) else str(error)
        else:
            return oidc.with_user_info(claims, info)
        log.warning("Cannot read the UserInfo of a provider: error=%s", problem)
        missing = missing_claims(self._config, claims) + oidc.missing_for_name(self._config, claims)
        if missing:
            raise PermissionDeniedError(
                f"the ID token lacks the claims {', '.join(dict.fromkeys(missing))}, and the provider's"
                f" UserInfo has failed: {problem}"
            )
        return claims

    async def _user_info(self, url: str, access_token: str) -> dict[str, Any]:
        """Reads plain or signed claims (section 5.3.2). Raises `RemoteApiError`, `DomainError`."""
        body = await call_json(
            url=url,
            result=bytes,
            tls=self._keys.tls,
            headers={"Authorization": f"Bearer {access_token}"},
            secrets=[access_token],
            retried=TRANSIENT,
        )
        if body.lstrip().startswith(b"{"):
            return decode_claims(body)
        info = await self._id_tokens.signed_claims(body.decode(errors="replace"))
        client = self._config.oidc_client_id
        audience = info.get("aud", client)
        if client not in (audience if isinstance(audience, list) else [audience]):
            raise PermissionDeniedError("its audience (aud) is not the OIDCClientID")
        if "iss" in info and not self._id_tokens.is_issuer(info["iss"]):
            raise PermissionDeniedError("its issuer (iss) is not the OIDCDiscoveryURL")
        return info
