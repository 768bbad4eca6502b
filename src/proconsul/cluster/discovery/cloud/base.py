"""What the cloud providers share: libraries are loaded on demand and run on threads, errors hide secrets."""

import json
import os
from collections.abc import Callable, Mapping
from http.client import responses
from importlib.util import find_spec
from typing import Any
from urllib.parse import urlsplit

from msgspec import Struct, field
lazy from libcloud import security
lazy from libcloud.common.exceptions import BaseHTTPError
lazy from libcloud.common.types import InvalidCredsError, LibcloudError, MalformedResponseError
lazy from libcloud.compute.providers import get_driver
lazy from urllib3.util import ssl_  # deptry: ignore[DEP003]

from proconsul.cluster.discovery.args import is_secret
from proconsul.cluster.discovery.provider import DiscoveryError
from proconsul.net import trust
from proconsul.runtime.clients import BusyError
from proconsul.runtime.workers import WorkerPool
from proconsul.util.address import host_port
from proconsul.util.errors import ConfigError
from proconsul.util.provider_errors import explanation_in, quoted

REQUEST_S_MAX = 10.0
"""Time limit for a cloud's API to send the next byte."""
PAGES_MAX = 100
"""The limit for one listing. More pages mean that the paging never ends."""
CALLS_MAX = 8
"""Calls of one provider at the same time. Abandoned calls count until they return."""

type Args = Mapping[str, str]
type Secrets = list[str]
"""Secrets that a lookup learns, such as tokens of roles. They are removed from its errors."""


class ApiEndpoint(Struct, frozen=True):
    """An address to use instead of the API's public one, for private clouds and tests."""

    host: str
    port: int
    is_secure: bool

    @property
    def url(self) -> str:
        """The address as a URL without a path."""
        return f"{'https' if self.is_secure else 'http'}://{host_port((self.host, self.port))}"

    @classmethod
    def of(cls, url: str) -> ApiEndpoint | None:
        """Parses a URL. Returns None for an empty one. Raises `DiscoveryError`."""
        if not url:
            return None
        try:
            parts = urlsplit(url)
            port = parts.port
        except ValueError:
            raise DiscoveryError(f"endpoint {url!r} is not an http(s) URL") from None
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise DiscoveryError(f"endpoint {url!r} is not an http(s) URL")
        is_secure = parts.scheme == "https"
        return cls(parts.hostname, port or (443 if is_secure else 80), is_secure)


type LookUp = Callable[[Args, ApiEndpoint | None, Secrets], list[str]]


class CloudProvider(Struct, frozen=True):
    """A `Provider` whose `look_up` blocks and therefore runs on a thread."""

    name: str
    look_up: LookUp
    endpoint: str = ""
    """The URL of the API and of its tokens, if not the public one."""
    environment: tuple[str, ...] = ()
    """Environment variables that may contain secrets."""
    needs_libcloud: bool = True
    threads: WorkerPool = field(
        default_factory=lambda: WorkerPool("discovery", CALLS_MAX, calls_max=CALLS_MAX)
    )

    async def addrs(self, args: Args) -> list[str]:
        """Returns the addresses that match `args`. Raises `DiscoveryError`."""
        try:
            return await self.threads.run(lambda: self._look_up(args))
        except BusyError as error:
            raise DiscoveryError(f"discover-{self.name}: {error}") from error

    def _look_up(self, args: Args) -> list[str]:
        secrets: Secrets = [value for key, value in args.items() if is_secret(key)]
        secrets += [os.environ.get(key, "") for key in self.environment]
        try:
            endpoint = ApiEndpoint.of(args.get("endpoint", "") or self.endpoint)
            if self.needs_libcloud:
                _load_libcloud(endpoint)
            return self.look_up(args, endpoint, secrets)
        except (DiscoveryError, ConfigError) as error:
            text = str(error)
        except Exception as error:  # noqa: BLE001 - libcloud raises bare `Exception`s, and others
            # for unexpected responses. The cause is not chained, since it may show secrets.
            text = _explain(error) if self.needs_libcloud else _explain_unexpected(error)
        raise DiscoveryError(f"discover-{self.name}: {quoted(text, secrets)}")


def _load_libcloud(endpoint: ApiEndpoint | None) -> None:
    if find_spec("libcloud") is None:
        raise DiscoveryError(
            "apache-libcloud is not installed: install the extra `cloud` (pip install apache-libcloud)"
        )
    _verify_certificates_like_go()
    if (endpoint is None or endpoint.is_secure) and (system := trust.system_authorities()):
        security.CA_CERTS_PATH = trust.authorities_file(system)


def _verify_certificates_like_go() -> None:
    """Keeps urllib3 from demanding the strict profile of RFC 5280.

    That profile refuses private CAs that Consul and our other clients accept. Chains, dates and names are
    still verified. libcloud takes no `SSLContext`, so this replaces the flag that urllib3 would add.
    """
    vars(ssl_)["VERIFY_X509_STRICT"] = 0


def _explain(error: Exception) -> str:
    """Describes a failed request in one line, always the same for the same failure, so that it is
    logged only when it changes."""
    if isinstance(error, BaseHTTPError):
        return f"HTTP status {error.code}: {_line(error.message) or 'no explanation'}"
    if isinstance(error, InvalidCredsError):
        return f"the credentials were refused: {_line(error.value)}"
    if isinstance(error, MalformedResponseError):
        return f"the API sent an unexpected response: {_line(error.value)}: {_line(error.body)}"
    if isinstance(error, LibcloudError):
        status = getattr(error, "http_code", None)
        text = _line(getattr(error, "value", "")) or _line(error.args)
        return f"HTTP status {status}: {text}" if status else text
    return _explain_unexpected(error)


def _explain_unexpected(error: Exception) -> str:
    if type(error) is Exception or isinstance(error, OSError):
        return f"{type(error).__name__}: {_line(str(error))}"
    return f"unexpected response or argument ({type(error).__name__}: {_line(str(error))})"


def _line(value: object) -> str:
    if isinstance(value, str):
        return value.strip()
    return explanation_in(json.dumps(value, default=lambda item: type(item).__name__))


def check_status(status: int, headers: Mapping[str, str], body: str) -> None:
    """Raises `DiscoveryError` for an HTTP error, with the API's explanation."""
    if status >= 400:
        explanation = explanation_in(body).strip() or "no explanation"
        after = headers.get("Retry-After", "")
        raise DiscoveryError(
            f"HTTP status {status} ({responses.get(status, 'unknown')}): {explanation}"
            + (f"; retry after {after}" if after else "")
        )


def refuse_errors(connection: Any) -> None:
    """Makes a libcloud connection raise `DiscoveryError` for every HTTP error, with the API's text.

    libcloud itself loses the status of unexpected responses.
    """

    def check(response: Any, **_: Any) -> None:
        if not response.ok:
            check_status(response.status_code, response.headers, response.text)

    connection.session.hooks["response"].append(check)


def driver(kind: str, endpoint: ApiEndpoint | None, *args: Any, **options: Any) -> Any:
    """Creates libcloud's driver `kind`, which uses `endpoint` if it is given.

    Works only for drivers that send nothing when they are created.
    """
    made: Any = get_driver(kind)(*args, **options)
    connection: Any = made.connection
    connection.timeout = REQUEST_S_MAX
    if endpoint is not None:
        connection.host = endpoint.host
        connection.port = endpoint.port
        connection.secure = endpoint.is_secure
    connection.connect()  # sends nothing yet, but applies the settings above
    refuse_errors(connection.connection)
    return made


def reach(endpoint: ApiEndpoint | None) -> dict[str, Any]:
    """Returns the arguments that make a libcloud connection use `endpoint`, with a time limit."""
    if endpoint is None:
        return {"secure": True, "timeout": REQUEST_S_MAX}
    return {
        "secure": endpoint.is_secure,
        "host": endpoint.host,
        "port": endpoint.port,
        "timeout": REQUEST_S_MAX,
    }


def arg_or_env(args: Args, key: str, *variables: str) -> str:
    """Returns the argument, or else the first of the environment variables that is set, or ""."""
    return args.get(key, "") or next(filter(None, map(os.environ.get, variables)), "")
