"""Redeems an authorization code at a provider's token endpoint (RFC 6749, sections 2.3.1 and 4.1.3).

A client sends its secret in the form or by HTTP Basic. Discovery lists the methods of the provider, but some
providers accept only the one for which the client was registered. So a refusal of the client, which leaves
the code unused, leads to the other method. No other request is repeated, unless it was throttled.
"""

import base64
import logging
import re
import ssl
from urllib.parse import quote

from msgspec import Struct

from proconsul.acl.auth.keys import OpenIdProvider
from proconsul.acl.auth.pending_sign_in import PendingSignIn
from proconsul.domain.acl.oidc import OidcConfig
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.net.http.json_client import RemoteApiError, call_json
from proconsul.net.http.retry import THROTTLED
from proconsul.runtime.clients import BusyError

log = logging.getLogger("proconsul.acl")

_IN_FORM = "client_secret_post"
_BASIC = "client_secret_basic"
_OAUTH_ERROR = re.compile(rb'"error"\s*:\s*"([a-z_]{1,40})"')
_CLIENT_ERRORS = ("invalid_client", "unauthorized_client")


class ProviderTokens(Struct):
    """The response of the token endpoint."""

    id_token: str
    access_token: str = ""


class CodeExchange:
    """Keep it, because it remembers which method the provider has accepted."""

    def __init__(self, config: OidcConfig, tls: ssl.SSLContext | None) -> None:
        self._config = config
        self._tls = tls
        self._accepted = ""

    async def redeem(
        self, provider: OpenIdProvider, pending: PendingSignIn, code: str
    ) -> ProviderTokens:
        """Raises `PermissionDeniedError` for a refusal, and `DomainError` or `BusyError` for a failure."""
        offered = provider.token_endpoint_auth_methods_supported
        methods = [method for method in (_IN_FORM, _BASIC) if method in offered] or [_BASIC]
        refusals = []
        for method in sorted(methods, key=lambda method: method != self._accepted):
            try:
                tokens = await self._post(provider.token_endpoint, method, pending, code)
            except RemoteApiError as error:
                refusals.append(_refusal_of_client(error))
            else:
                self._accepted = method
                return tokens
        reasons = "; ".join(dict.fromkeys(refusals))
        log.warning("A provider refuses the client of an auth method: error=%s", reasons)
        raise PermissionDeniedError(
            f"the provider has refused the client ({reasons}): an administrator must check OIDCClientID"
            " and OIDCClientSecret, which may have expired"
        )

    async def _post(
        self, url: str, method: str, pending: PendingSignIn, code: str
    ) -> ProviderTokens:
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": pending.redirect_uri,
            "code_verifier": pending.verifier,
        }
        secret = self._config.oidc_client_secret
        client = {"client_id": self._config.oidc_client_id, "client_secret": secret}
        pair = ":".join(quote(part, safe="") for part in client.values())
        basic = base64.b64encode(pair.encode()).decode()
        headers = {"Accept": "application/json"}
        if method == _IN_FORM:
            form |= client
        else:
            headers["Authorization"] = f"Basic {basic}"
        return await call_json(
            url=url,
            result=ProviderTokens,
            tls=self._tls,
            headers=headers,
            body=form,
            is_form=True,
            secrets=[secret, basic, pending.verifier],
            retried=THROTTLED,
        )


def _refusal_of_client(error: RemoteApiError) -> str:
    """Returns why the provider has refused the client. Raises the error for any other failure."""
    if error.status in THROTTLED:
        raise BusyError(f"the provider throttles sign-ins: {error}") from None
    found = _OAUTH_ERROR.search(error.body) if error.status // 100 == 4 else None
    code = found[1].decode() if found else ""
    reason = ": ".join(dict.fromkeys(filter(None, (code, error.explanation))))
    if code in _CLIENT_ERRORS or (error.status == 401 and code != "invalid_grant"):
        return reason or "status 401"
    if code:
        raise PermissionDeniedError(
            f"the provider has refused the code ({reason}): sign in again"
        ) from None
    raise DomainError(f"error calling the provider: {error}") from None
