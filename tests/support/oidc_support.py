"""An OpenID provider in memory, which can be made to issue wrong ID tokens or to accept a code twice.

Its refusals of a client are those of ory/fosite (`client_authentication.go`), which Hydra and Authelia use.
"""

import base64
import hashlib
import json
import secrets
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.net.http.client import ClientResponse
from proconsul.rpc import methods
from tests.support.issuer_support import DISCOVERY, Issuer
from tests.support.promotion_support import Federation, federation

CLIENT_SECRET = "a-client-secret-of-the-provider"
REDIRECT = "http://localhost:8550/oidc/callback"
ADA = {"sub": "1", "email": "Ada@example.com", "email_verified": True, "groups": ["ops"]}


class Provider:
    """Its `fetch` replaces that of `json_client`."""

    def __init__(self, url: str = "") -> None:
        self.issuer = Issuer()
        url = self.issuer.url = url or self.issuer.url
        self.issuer.documents[DISCOVERY] = {
            "issuer": url,
            "jwks_uri": f"{url}/keys",
            "authorization_endpoint": f"{url}/authorize",
            "token_endpoint": f"{url}/token",
        }
        self.accepts_codes_again = False
        self.registered_method = ""
        """The only way in which the client may send its secret, if it is set."""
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
            body = self.redeem(dict(parse_qsl(chunks[0].decode())), headers)
        else:
            body = self.issuer.documents[path]
        if isinstance(body, ClientResponse):
            return body
        status = {None: 200, "invalid_client": 401}.get(body.get("error"), 400)
        return ClientResponse(status, "", "", json.dumps(body).encode())

    def redeem(self, form: dict[str, str], headers: dict[str, list[str]]) -> dict[str, str]:
        credentials = f"{form.get('client_id')}:{form.get('client_secret')}"
        if "Authorization" in headers:
            credentials = base64.b64decode(headers["Authorization"][0].split()[1]).decode()
        assert credentials == f"consul:{CLIENT_SECRET}"
        method = "client_secret_basic" if "Authorization" in headers else "client_secret_post"
        if self.registered_method not in ("", method):
            return {"error": "invalid_client", "error_description": f"'{method}' was requested"}
        query, claims = self._codes.get(form["code"], ({}, {}))
        if not self.accepts_codes_again:
            self._codes.pop(form["code"], None)
        digest = hashlib.sha256(form["code_verifier"].encode()).digest()
        if query.get("code_challenge") != base64.urlsafe_b64encode(digest).decode().rstrip("="):
            return {"error": "invalid_grant"}
        assert form["redirect_uri"] == query["redirect_uri"]
        return {"id_token": self.issuer.sign(**claims), "access_token": self.access_token}


@contextmanager
def serving_provider() -> Iterator[Provider]:
    """Yields a provider that real agents reach on loopback."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._respond(provider.issuer.documents[self.path])

        def do_POST(self) -> None:
            form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
            headers = {name: [value] for name, value in self.headers.items()}
            self._respond(provider.redeem(form, headers))

        def _respond(self, document: dict[str, Any]) -> None:
            self.send_response(400 if "error" in document else 200)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        provider = Provider(f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield provider
        finally:
            server.shutdown()


class Staff:
    """The auth method `staff`, which gives the role `ops` to the group of that name."""

    def __init__(self, world: Federation, provider: Provider) -> None:
        self.world = world
        self.provider = provider

    async def configure(self, name: str = "staff", **config: Any) -> t.ACLAuthMethod:
        method = t.ACLAuthMethod(name, "oidc", config=self.provider.config(**config))
        return await self.world.rpc("dc1", methods.ACL_AUTH_METHOD_SET, auth_method=method)

    async def begin(self, redirect: str = REDIRECT, method: str = "", **fields: Any) -> str:
        auth = r.ACLOIDCAuthURLParams(method, redirect, "mine", **fields)
        return await self.world.rpc("dc1", methods.ACL_OIDC_AUTH_URL, token="", auth=auth)

    async def finish(self, state: str, code: str, nonce: str = "mine") -> t.ACLToken:
        auth = r.ACLOIDCCallbackParams("", state, code, nonce)
        return await self.world.rpc("dc1", methods.ACL_OIDC_CALLBACK, token="", auth=auth)

    async def sign_in(self, **claims: Any) -> t.ACLToken:
        return await self.finish(*self.provider.authorize(await self.begin(), **claims))


@asynccontextmanager
async def staff_at(provider: Provider, path: Path, **settings: Any) -> AsyncIterator[Staff]:
    async with federation(path, 1, **settings) as world:
        staff = Staff(world, provider)
        await staff.configure()
        await world.rpc("dc1", methods.ACL_ROLE_SET, role=t.ACLRole(name="ops"))
        rule = t.ACLBindingRule(
            auth_method="staff", selector="ops in list.groups", bind_type="role", bind_name="ops"
        )
        await world.rpc("dc1", methods.ACL_BINDING_RULE_SET, binding_rule=rule)
        yield staff
