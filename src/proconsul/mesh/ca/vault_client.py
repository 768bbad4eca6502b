"""Calls Vault's HTTP API with a token that stays valid. It knows nothing about certificates."""

import asyncio
import re
import ssl
from collections.abc import Collection
from pathlib import Path
from urllib.parse import quote

from msgspec import Struct

from proconsul.domain.mesh.ca.vault_config import FILE_PARAMS, Mount, VaultAccess
from proconsul.mesh.ca.provider import CaError
from proconsul.net import trust
from proconsul.net.http.json_client import RemoteApiError, call_json
from proconsul.net.http.retry import THROTTLED, TRANSIENT
from proconsul.runtime import text_file
from proconsul.util.errors import ConfigError

SECRET_FOLDERS = ("/run/secrets/vault", "/var/run/secrets/vault")
_CREDENTIAL_BYTES_MAX = 16 * 1024
_SECRET_FIELDS = ("secret_id", "jwt", "password", "token")
_NOT_PROCESSED = THROTTLED | {412}
"""With 412, a node says that its copy of the data is not yet current enough for the request."""
_UNREPEATABLE = re.compile(r"auth/.+/login(/.+)?|.+/generate/internal|sys/mounts/.+(?<!/tune)")
"""A second login may need another secret ID, a second key would stay unused, and a second mount fails."""


class VaultError(CaError):
    """A call failed. `status` is 0 if Vault did not respond."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(f"Vault: {message}")
        self.status = status


class VaultData(Struct, frozen=True):
    """The fields that we use, of all responses."""

    certificate: str = ""
    csr: str = ""
    key_id: str = ""
    keys: list[str] | None = None
    mapping: dict[str, str] | None = None
    renewable: bool = False
    ttl: int = 0


class _Auth(Struct, frozen=True):
    client_token: str = ""
    lease_duration: int = 0


class _Response(Struct, frozen=True):
    data: VaultData | None = None
    auth: _Auth | None = None


class VaultClient:
    """All methods raise `VaultError`. `own_files` are those that the server's configuration names."""

    def __init__(self, access: VaultAccess, own_files: Collection[str]) -> None:
        self._access = access
        self._own_files = own_files
        self._token = access.token
        self._logging_in = asyncio.Lock()
        self._tls: ssl.SSLContext | None = None

    async def call(
        self, mount: Mount, path: str, body: object = None, method: str = ""
    ) -> VaultData:
        """Calls a path below `mount`. Logs in again if the token has expired."""
        request = (mount.namespace, f"{mount.path}/{path}", body, method)
        token = self._token or await self._replace_token("")
        try:
            return (await self._send(token, *request)).data or VaultData()
        except VaultError as error:
            if error.status != 403 or not self._access.auth_path:
                raise
        return (await self._send(await self._replace_token(token), *request)).data or VaultData()

    async def probe(self) -> None:
        """Tries the connection and the token. It does not log in, which could use up a secret ID."""
        if self._token:
            await self._send(self._token, self._access.namespace, "auth/token/lookup-self")
        else:
            await asyncio.to_thread(self._credentials)
            await self._send("", "", "sys/seal-status")

    async def renew_token(self) -> int:
        """Extends the token's life if possible. Returns the seconds left, or 0 if it never expires."""
        namespace = self._access.namespace
        found = await self.call(Mount(path="auth/token", namespace=namespace), "lookup-self")
        if not found.renewable:
            return found.ttl
        renewed = await self._send(self._token, namespace, "auth/token/renew-self", {})
        return max(1, renewed.auth.lease_duration if renewed.auth else found.ttl)

    async def _replace_token(self, refused: str) -> str:
        async with self._logging_in:
            # A valid token lacks a permission. A login would only use up the secret ID.
            if self._token == refused and not (refused and await self._is_valid(refused)):
                path = f"auth/{self._access.auth_path}/login"
                credentials = await asyncio.to_thread(self._credentials)
                if user := credentials.pop("username", ""):
                    path += f"/{quote(user, safe='@')}"
                response = await self._send("", self._access.namespace, path, credentials)
                self._token = (response.auth or _Auth()).client_token
            return self._token

    async def _is_valid(self, token: str) -> bool:
        try:
            await self._send(token, self._access.namespace, "auth/token/lookup-self")
        except VaultError as error:
            if error.status != 403:
                raise
            return False
        return True

    def _credentials(self) -> dict[str, str]:
        return {
            FILE_PARAMS.get(name, name): self._read(value) if name in FILE_PARAMS else value
            for name, value in self._access.auth_params
        }

    def _read(self, name: str) -> str:
        """Without the restriction, `operator:write` could send any file to any address."""
        path = Path(name)
        in_folder = ".." not in path.parts and any(map(path.is_relative_to, SECRET_FOLDERS))
        if not in_folder and name not in self._own_files:
            raise VaultError(
                f"{name} may not be read: move it to {SECRET_FOLDERS[0]}, "
                "or name it in connect.ca_config of every server"
            )
        try:
            return text_file.read(path, _CREDENTIAL_BYTES_MAX).strip()
        except (OSError, ValueError) as error:
            raise VaultError(f"cannot read the credentials of the auth method: {error}") from None

    async def _send(
        self, token: str, namespace: str, path: str, body: object = None, method: str = ""
    ) -> _Response:
        access = self._access
        headers = {"X-Vault-Request": "1", "X-Vault-Token": token, "X-Vault-Namespace": namespace}
        self._tls = self._tls or await asyncio.to_thread(_tls_context, access)
        sent = map(body.get, _SECRET_FIELDS) if isinstance(body, dict) else ()
        try:
            return await call_json(
                url=f"{access.address}/v1/{path}",
                result=_Response,
                tls=self._tls,
                headers={name: value for name, value in headers.items() if value},
                body=body,
                method=method,
                server_name=access.server_name,
                trusts_redirects=True,  # a standby sends its clients to the active node
                secrets=list(filter(None, (token, *sent))),
                retried=_NOT_PROCESSED | (set() if _UNREPEATABLE.fullmatch(path) else TRANSIENT),
            )
        except RemoteApiError as error:
            if not error.status:
                self._tls = None  # the files may have been replaced
            raise VaultError(str(error), error.status) from None


def _tls_context(access: VaultAccess) -> ssl.SSLContext:
    try:
        authorities = trust.read_authorities(access.ca_file, access.ca_path, ("CAFile", "CAPath"))
        context = trust.client_context(authorities or None, verify=not access.skip_verify)
        if access.cert_file:
            pair = trust.read_pair(access.cert_file, access.key_file, ("CertFile", "KeyFile"))
            trust.load_pair(context, *pair)
    except ConfigError as error:
        raise VaultError(f"cannot load CAFile, CAPath, CertFile or KeyFile: {error}") from None
    return context
