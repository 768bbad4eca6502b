"""An OpenID provider in memory, which can be made to issue wrong ID tokens or to accept a code twice."""

from __future__ import annotations

import base64
import hashlib
import json
import secrets
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from tests.support.issuer_support import DISCOVERY, Issuer

CLIENT_SECRET = "a-client-secret-of-the-provider"
REDIRECT = "http://localhost:8550/oidc/callback"
ADA = {"sub": "1", "email": "Ada@example.com", "email_verified": True, "groups": ["ops"]}


class Provider:
    """Its `fetch` replaces that of `json_client`."""

    def __init__(self) -> None:
        self.issuer = Issuer()
        url = self.issuer.url
        self.issuer.documents[DISCOVERY] = {
            "issuer": url,
            "jwks_uri": f"{url}/keys",
            "authorization_endpoint": f"{url}/authorize",
            "token_endpoint": f"{url}/token",
        }
        self.accepts_codes_again = False
        self.access_token = "access"
        self.is_down = False
        self.requests = 0
        self._codes: dict[str, tuple[dict[str, str], dict[str, Any]]] = {}

    def config(self, **changes: Any) -> dict[str, Any]:
        return {
            "OIDCDiscoveryURL": self.issuer.url,
            "OIDCClientID": "consul",
            "OIDCClientSecret": CLIENT_SECRET,
            "AllowedRedirectURIs": [REDIRECT],
            "ListClaimMappings": {"groups": "groups"},
            **changes,
        }

    def authorize(self, auth_url: str, **claims: Any) -> tuple[str, str]:
        """Signs Ada in with these changes to her claims. Returns the state and the code."""
        query = dict(parse_qsl(urlsplit(auth_url).query))
        code = secrets.token_hex()
        self._codes[code] = query, {"nonce": query["nonce"], **ADA, **claims}
        return query["state"], code

    async def fetch(self, _method: str, url: Any, headers: Any, chunks: Any, **_: Any) -> Any:
        self.requests += 1
        if self.is_down:
            raise ConnectionRefusedError("the provider is down")
        path = urlsplit(url.absolute).path
        if path == "/token":
            body = self._redeem(dict(parse_qsl(chunks[0].decode())), headers)
        else:
            body = self.issuer.documents[path]
        status = 400 if "error" in body else 200
        return SimpleNamespace(status=status, body=json.dumps(body).encode())

    def _redeem(self, form: dict[str, str], headers: dict[str, list[str]]) -> dict[str, str]:
        credentials = f"{form.get('client_id')}:{form.get('client_secret')}"
        if "Authorization" in headers:
            credentials = base64.b64decode(headers["Authorization"][0].split()[1]).decode()
        assert credentials == f"consul:{CLIENT_SECRET}"
        query, claims = self._codes.get(form["code"], ({}, {}))
        if not self.accepts_codes_again:
            self._codes.pop(form["code"], None)
        digest = hashlib.sha256(form["code_verifier"].encode()).digest()
        if query.get("code_challenge") != base64.urlsafe_b64encode(digest).decode().rstrip("="):
            return {"error": "invalid_grant"}
        assert form["redirect_uri"] == query["redirect_uri"]
        return {"id_token": self.issuer.sign(**claims), "access_token": self.access_token}
