"""Verifies the tokens of service accounts with the TokenReview API of Kubernetes.

The annotation `consul.hashicorp.com/service-name` of an account replaces its name for binding rules.
"""

import asyncio
import logging
import math
import re

from msgspec import Struct, field

from proconsul.acl.auth.jwt_validator import NOT_A_JWT, read_header
from proconsul.acl.auth.keys import WAITING_MAX
from proconsul.domain.acl.bindings import LoginIdentity
from proconsul.domain.base import GoStruct
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.net.http.json_client import TIMEOUT_S, RemoteApiError, call_json, split_url, trusting
from proconsul.net.http.retry import THROTTLED, TRANSIENT
from proconsul.runtime.clients import BusyError
from proconsul.util.provider_errors import quoted

log = logging.getLogger("proconsul.acl")


CONNECTIONS_MAX = 8
NAME_ANNOTATION = "consul.hashicorp.com/service-name"
"""Replaces the name of the service account that has it."""
_USER = re.compile(r"system:serviceaccount:([a-z0-9][a-z0-9-]*):([a-z0-9][a-z0-9.-]*)")
_API = "authentication.k8s.io/v1"


class KubernetesConfig(GoStruct, frozen=True, gc=False):
    """The API server, and the token with which we ask it."""

    host: str = ""
    ca_cert: str = ""
    service_account_jwt: str = field(default="", name="ServiceAccountJWT")


class _Account(Struct, frozen=True):
    namespace: str = ""
    name: str = ""
    uid: str = ""


class _Fields(Struct, frozen=True):
    serviceaccount: _Account


class _User(Struct, frozen=True):
    username: str = ""
    uid: str = ""


class _Status(Struct, frozen=True):
    authenticated: bool = False
    user: _User = _User()
    error: str = ""


class _Review(Struct, frozen=True):
    status: _Status


class _Metadata(Struct, frozen=True):
    annotations: dict[str, str] | None = None


class _Resource(Struct, frozen=True):
    metadata: _Metadata


def _identity(account: _Account) -> LoginIdentity:
    names = account.__struct_fields__
    variables = {f"serviceaccount.{name}": getattr(account, name) for name in names}
    return LoginIdentity(_Fields(account), variables)


class KubernetesValidator:
    """Asks one API server about every token. Nothing is cached."""

    def __init__(self, config: KubernetesConfig) -> None:
        """Does no I/O. Raises `DomainError` for invalid settings."""
        host = config.host
        reviewer = config.service_account_jwt.strip()
        required = {"Host": host, "CACert": config.ca_cert, "ServiceAccountJWT": reviewer}
        for name, value in required.items():
            if not value:
                raise DomainError(f"Config.{name} is required")
        self._url = (host if "://" in host else f"https://{host}").removesuffix("/")
        try:
            split_url(self._url)
        except ValueError as error:
            raise DomainError(f"Config.Host is invalid: {error}") from None
        try:
            self._tls = trusting(config.ca_cert)
        except ValueError as error:
            raise DomainError(f"error parsing kubernetes ca cert: {error}") from None
        if read_header(reviewer) is None:
            raise DomainError("Config.ServiceAccountJWT is not a valid JWT")
        self._reviewer = reviewer
        self._headers = {"Authorization": f"Bearer {reviewer}", "Accept": "application/json"}
        self._connections = asyncio.Semaphore(CONNECTIONS_MAX)
        self._waiting = 0
        self.blank = _identity(_Account())

    async def probe(self) -> None:
        """Does nothing, because installers create the auth method before its API server is reachable."""

    async def review_own_token(self) -> None:
        """Raises `RemoteApiError` unless the API server is trusted and takes reviews. It stores nothing."""
        await self._status_of(self._reviewer, math.inf)

    async def verify(self, token: str, _now_s: float) -> LoginIdentity:
        """Returns the service account of a token.

        Raises `PermissionDeniedError`, and `DomainError` or `BusyError` if the API server fails.
        """
        if read_header(token := token.strip()) is None:
            raise PermissionDeniedError(NOT_A_JWT)
        if self._waiting >= WAITING_MAX:
            raise BusyError(f"{WAITING_MAX} logins wait for Kubernetes")
        self._waiting += 1
        deadline = asyncio.get_running_loop().time() + TIMEOUT_S
        try:
            async with asyncio.timeout_at(deadline), self._connections:
                return _identity(await self._review(token, deadline))
        except (RemoteApiError, TimeoutError) as error:
            problem = str(error) or f"{self._url}: no response within {TIMEOUT_S:g} s"
            log.warning("Cannot ask Kubernetes about a login: error=%s", problem)
            if isinstance(error, RemoteApiError) and error.status in THROTTLED:
                raise BusyError(f"Kubernetes throttles logins: {problem}") from None
            raise DomainError(
                f"cannot ask Kubernetes: {problem}. Check Host and CACert, and that ServiceAccountJWT"
                " may create tokenreviews and get serviceaccounts"
            ) from None
        finally:
            self._waiting -= 1

    async def _status_of(self, token: str, deadline: float) -> _Status:
        request = {"apiVersion": _API, "kind": "TokenReview", "spec": {"token": token}}
        path = f"/apis/{_API}/tokenreviews"
        return (await self._call(path, _Review, token, deadline, request)).status

    async def _review(self, token: str, deadline: float) -> _Account:
        status = await self._status_of(token, deadline)
        if status.error or not status.authenticated:
            reason = quoted(status.error, [token]) or "service account jwt not valid"
            raise PermissionDeniedError(f"Kubernetes refuses the token: {reason}")
        if not (user := _USER.fullmatch(status.user.username)):
            raise PermissionDeniedError("the token is not that of a service account")
        namespace, name = user.groups()
        account = await self._call(
            f"/api/v1/namespaces/{namespace}/serviceaccounts/{name}", _Resource, token, deadline
        )
        name = (account.metadata.annotations or {}).get(NAME_ANNOTATION, name)
        return _Account(namespace, name, status.user.uid)

    async def _call[T](
        self, path: str, result: type[T], token: str, deadline: float, body: object = None
    ) -> T:
        """Any request may be repeated, because a review stores nothing."""
        return await call_json(
            url=self._url + path,
            result=result,
            tls=self._tls,
            headers=self._headers,
            body=body,
            secrets=[self._reviewer, token],
            retried=TRANSIENT,
            deadline=deadline,
        )
