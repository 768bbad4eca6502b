"""An issuer of JWTs on loopback, whose keys and manners a test can change."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

DISCOVERY = "/.well-known/openid-configuration"


def public_pem(key: Any) -> str:
    return key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


class Issuer:
    def __init__(self) -> None:
        self.url = "https://issuer.example"
        self.key_id = ""
        self.documents: dict[str, Any] = {}
        """JSON by path. Bytes are sent as the whole response."""
        self.requests: list[bytes] = []
        self.responsive = asyncio.Event()
        self.responsive.set()
        self.rotate()

    def rotate(self) -> None:
        """Publishes a new key, and withdraws the old one."""
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.key_id += "k"
        self.jwk = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
        self.documents["/keys"] = {"keys": [self.jwk | {"kid": self.key_id}]}

    def claims(self, **changes: Any) -> dict[str, Any]:
        """Returns valid claims. A change to None removes one."""
        now = int(time.time())
        usual = {"iss": self.url, "aud": "consul", "sub": "web", "iat": now, "exp": now + 600}
        return {name: value for name, value in (usual | changes).items() if value is not None}

    def sign(self, **changes: Any) -> str:
        payload = json.dumps(self.claims(**changes)).encode()
        return jwt.api_jws.encode(
            payload, jwt.Key.load(self.key, "ES256"), headers={"kid": self.key_id}
        )

    def config(self, **source: Any) -> dict[str, Any]:
        """Returns the configuration of an auth method, by default with a static key."""
        return {
            "BoundAudiences": ["consul"],
            "ClaimMappings": {"sub": "name", "team": "team"},
            "ListClaimMappings": {"groups": "groups"},
            **(source or {"JWTValidationPubKeys": [public_pem(self.key)]}),
        }

    async def respond(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            self.requests.append(head := await reader.readuntil(b"\r\n\r\n"))
            await reader.readexactly(
                int(head.partition(b"Content-Length:")[2].partition(b"\r")[0] or 0)
            )
            response = self.documents.get(head.split()[1].decode(), b"HTTP/1.1 404 No\r\n\r\n")
            await self.responsive.wait()
            if not isinstance(response, bytes):
                response = b"HTTP/1.1 200 OK\r\n\r\n" + json.dumps(response).encode()
            writer.write(response)


@asynccontextmanager
async def serving_issuer() -> AsyncIterator[Issuer]:
    issuer = Issuer()
    async with await asyncio.start_server(issuer.respond, "127.0.0.1", 0) as server:
        issuer.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        issuer.documents[DISCOVERY] = {"issuer": issuer.url, "jwks_uri": f"{issuer.url}/keys"}
        try:
            yield issuer
        finally:
            issuer.responsive.set()
            await asyncio.sleep(0)
