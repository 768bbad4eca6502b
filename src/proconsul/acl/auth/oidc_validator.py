"""The client of an OpenID provider: the authorization code flow of OpenID Connect Core 1.0, with PKCE.

`JwtValidator` verifies the ID token. The provider's tokens are neither stored nor logged.
"""

from __future__ import annotations

import base64
import logging
import re
from collections import Counter
from typing import Any, NoReturn
from urllib.parse import quote, urlencode

from msgspec import Struct

from proconsul.acl.auth import pending_sign_in
from proconsul.acl.auth.jwt_validator import JwtValidator
from proconsul.acl.auth.keys import OpenIdProvider, RemoteKeys
from proconsul.acl.auth.pending_sign_in import PendingSignIn
from proconsul.domain.acl import oidc
from proconsul.domain.acl.bindings import LoginIdentity
from proconsul.domain.acl.oidc import SignInOrigin
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.net.http.json_client import RemoteApiError, call_json, split_url
from proconsul.runtime.clients import BusyError, counted
from proconsul.runtime.single_flight import Spawn

log = logging.getLogger("proconsul.acl")

EXCHANGES_MAX = 16
"""The limit on concurrent code exchanges. Each branch has its own, and all full members share one."""
_OAUTH_ERROR = re.compile(rb'"error"\s*:\s*"([a-z_]{1,40})"')


class _ProviderTokens(Struct):
    id_token: str
    access_token: str = ""


class OidcValidator:
    """Signs people in at one provider. Keep it, because it caches the provider's keys and addresses."""

    def __init__(self, config: oidc.OidcConfig, spawn: Spawn) -> None:
        """Does no I/O. Raises `DomainError` for invalid settings."""
        config.validate_client()
        self._config = config
        self._keys = RemoteKeys(config, spawn)
        self._id_tokens = JwtValidator(config, spawn, self._keys)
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
        if self._exchanges[origin.branch] >= EXCHANGES_MAX:
            raise BusyError(f"{EXCHANGES_MAX} sign-ins wait for this provider")
        with counted(self._exchanges, origin.branch):
            provider = await self._provider()
            tokens = await self._exchange(provider, pending, code)
            claims = await self._id_tokens.verified_claims(tokens.id_token, now_s)
            oidc.check_id_token(self._config, claims, pending.nonce)
            self._use_once(pending, now_s)
            if provider.userinfo_endpoint and tokens.access_token:
                claims = oidc.with_user_info(claims, await self._user_info(provider, tokens))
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

    async def _exchange(
        self, provider: OpenIdProvider, pending: PendingSignIn, code: str
    ) -> _ProviderTokens:
        """Redeems the code, and authenticates as in RFC 6749, section 2.3.1."""
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": pending.redirect_uri,
            "code_verifier": pending.verifier,
        }
        client = {
            "client_id": self._config.oidc_client_id,
            "client_secret": self._config.oidc_client_secret,
        }
        headers = {"Accept": "application/json"}
        if "client_secret_post" in provider.token_endpoint_auth_methods_supported:
            form |= client
        else:
            pair = ":".join(quote(part, safe="") for part in client.values())
            headers["Authorization"] = f"Basic {base64.b64encode(pair.encode()).decode()}"
        try:
            return await call_json(
                provider.token_endpoint,
                _ProviderTokens,
                self._keys.tls,
                headers,
                form,
                is_form=True,
            )
        except RemoteApiError as error:
            if error.status // 100 == 4 and (found := _OAUTH_ERROR.search(error.body)):
                raise PermissionDeniedError(
                    f"the provider has refused the code ({found[1].decode()}): sign in again"
                ) from None
            raise DomainError(f"error calling the provider: {error}") from None

    async def _user_info(self, provider: OpenIdProvider, tokens: _ProviderTokens) -> dict[str, Any]:
        """A failure stops the sign-in, because a missing group could evade a binding rule that denies."""
        headers = {"Authorization": f"Bearer {tokens.access_token}"}
        url = provider.userinfo_endpoint
        try:
            return await call_json(url, dict[str, Any], self._keys.tls, headers)
        except RemoteApiError as error:
            raise DomainError(f"error calling the provider: {error}") from None
