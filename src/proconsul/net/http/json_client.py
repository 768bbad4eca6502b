"""Calls the JSON API of another program, such as an issuer of tokens. Connections are not reused."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import SplitResult, urljoin, urlsplit

import msgspec

from proconsul.net import trust
from proconsul.net.outbound import converse, tls_context
from proconsul.runtime.workers import load
from proconsul.util.errors import ConfigError, ProconsulError

if TYPE_CHECKING:
    from proconsul.net.http.client import ClientResponse

T = TypeVar("T")

TIMEOUT_S = 10.0
REDIRECTS_MAX = 5
_PORTS = {"http": 80, "https": 443}


class RemoteApiError(ProconsulError):
    """A call failed. The message quotes neither headers nor the query of the URL."""

    def __init__(self, message: str, status: int = 0, body: bytes = b"") -> None:
        super().__init__(message)
        self.status, self.body = status, body


def trusting(ca_pem: str) -> ssl.SSLContext | None:
    """Returns a context that trusts only these certificates, or None for "". Raises ValueError."""
    if not ca_pem:
        return None
    try:
        return trust.client_context([ca_pem])
    except ConfigError:
        raise ValueError("it contains no certificate in PEM format") from None


def split_url(url: str, *, referrer: str = "") -> SplitResult:
    """Parses a URL, which needs TLS if the `referrer` that led to it has TLS. Raises ValueError."""
    parts = urlsplit(url)
    if parts.scheme not in _PORTS or not parts.hostname or parts.port == 0:
        raise ValueError("a URL must begin with http:// or https:// and contain a host")
    if parts.username is not None:
        raise ValueError("a URL must not contain a user or password")
    if (urlsplit(referrer).scheme, parts.scheme) == ("https", "http"):
        raise ValueError("an https:// URL must not lead to an http:// URL")
    return parts


async def call_json(
    url: str,
    result: type[T],
    tls: ssl.SSLContext | None = None,
    headers: Mapping[str, str] | None = None,
    body: object = None,
    *,
    method: str = "",
    server_name: str = "",
) -> T:
    """Sends a GET, or a POST if there is a `body`, and decodes the response. Raises `RemoteApiError`.

    Without `tls`, the system's authorities are trusted. Headers and bodies may be secret, so only requests
    without them follow redirects.
    """
    shown = "invalid URL"
    try:
        parts = split_url(url)
        shown = f"{parts.scheme}://{parts.netloc}{parts.path}"
        async with asyncio.timeout(TIMEOUT_S):
            response = await _send(parts, tls, headers or {}, body, method, server_name)
            for _ in range(REDIRECTS_MAX):
                if response.status // 100 != 3 or headers or body is not None:
                    break
                referrer = parts.geturl()
                parts = split_url(urljoin(referrer, response.location), referrer=referrer)
                response = await _send(parts, tls, {}, None)
        if response.status // 100 == 2:
            return msgspec.json.decode(
                b"{}" if response.status == 204 else response.body, type=result
            )
        raise RemoteApiError(f"{shown}: status {response.status}", response.status, response.body)
    except TimeoutError:
        problem = f"no response within {TIMEOUT_S:g} s"
    except (OSError, ValueError, RecursionError, msgspec.DecodeError) as error:
        problem = str(error)
    raise RemoteApiError(f"{shown}: {problem}")


async def _send(
    url: SplitResult,
    tls: ssl.SSLContext | None,
    headers: Mapping[str, str],
    body: object,
    method: str = "",
    server_name: str = "",
) -> ClientResponse:
    await load("proconsul.net.http.client")
    from proconsul.net.http.client import RESPONSE_BYTES_MAX, send_request

    fields = {"Host": url.netloc, "User-Agent": "proconsul", "Accept": "*/*", **headers}
    if body is not None:
        fields["Content-Type"] = "application/json"
    exchange = partial(
        send_request,
        method=method or ("GET" if body is None else "POST"),
        target=(url.path or "/") + (f"?{url.query}" if url.query else ""),
        headers={name: [value] for name, value in fields.items()},
        body=[] if body is None else [msgspec.json.encode(body)],
        body_bytes_max=RESPONSE_BYTES_MAX,
    )
    tls = (tls or await tls_context(False)) if url.scheme == "https" else None
    return await converse(
        url.hostname or "", url.port or _PORTS[url.scheme], tls, server_name, exchange
    )
