"""Calls the JSON API of another program, such as an issuer of tokens. Connections are not reused."""

import asyncio
import math
import ssl
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import Any, cast
from urllib.parse import urlencode

import msgspec

from proconsul.net import trust
from proconsul.net.http.fetch import REDIRECTS, fetch, redirect_target
from proconsul.net.http.retry import with_retries
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.util.gourl import Url, is_downgrade, parse_url
from proconsul.util.provider_errors import explanation_in, quoted

TIMEOUT_S = 10.0
REDIRECTS_MAX = 10
_FORM = "application/x-www-form-urlencoded"


class RemoteApiError(ProconsulError):
    """A call failed. The message ends with the service's `explanation`, and omits the query of the URL."""

    def __init__(
        self, message: str, status: int = 0, body: bytes = b"", secrets: Iterable[str] = ()
    ) -> None:
        self.explanation = quoted(explanation_in(body.decode(errors="replace")), secrets)
        super().__init__(f"{message}: {self.explanation}" if self.explanation else message)
        self.status = status
        self.body = body


def trusting(ca_pem: str) -> ssl.SSLContext | None:
    """Returns a context that trusts only these certificates, or None for "". Raises ValueError."""
    if not ca_pem:
        return None
    try:
        return trust.client_context([ca_pem])
    except ConfigError:
        raise ValueError("it contains no certificate in PEM format") from None


def split_url(url: str, *, referrer: str = "") -> Url:
    """Parses a URL, which needs TLS if the `referrer` that led to it has TLS. Raises ValueError."""
    parts = parse_url(url)
    if referrer and is_downgrade(parse_url(referrer), parts):
        raise ValueError("an https:// URL must not lead to an http:// URL")
    return parts


async def call_json[T](
    url: str,
    result: type[T],
    tls: ssl.SSLContext | None = None,
    headers: Mapping[str, str] | None = None,
    body: Any = None,
    *,
    method: str = "",
    server_name: str = "",
    trusts_redirects: bool = False,
    is_form: bool = False,
    secrets: Collection[str] = (),
    retried: Collection[int] = (),
    deadline: float = math.inf,
) -> T:
    """Sends a GET, or a POST if there is a `body`, and decodes the response. Raises `RemoteApiError`.

    Without `tls`, the system's authorities are trusted. Headers and bodies may be secret, so requests with
    them are repeated at another URL only if the caller `trusts_redirects`. The body is JSON, or with
    `is_form` a mapping that is sent as an HTML form. The `result` type `bytes` gets the body as it is.

    Errors hide the `secrets`. The statuses in `retried` are retried within `TIMEOUT_S`, and before the
    caller's own `deadline` on the event loop's clock.
    """
    shown = "invalid URL"
    follows = trusts_redirects or (not headers and body is None)
    method = method or ("GET" if body is None else "POST")
    fields = {name: [value] for name, value in {"Accept": "*/*", **(headers or {})}.items()}
    chunks = []
    if body is not None:
        chunks = [urlencode(body).encode() if is_form else msgspec.json.encode(body)]
        fields["Content-Type"] = [_FORM if is_form else "application/json"]
    deadline = min(deadline, asyncio.get_running_loop().time() + TIMEOUT_S)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            referrer = ""
            for _ in range(REDIRECTS_MAX):
                target = split_url(url, referrer=referrer)
                shown = target.absolute.partition("?")[0]
                send = partial(
                    fetch, method, target, fields, chunks, tls=tls, server_name=server_name
                )
                response = await with_retries(send, retried, deadline)
                status = response.status
                if status // 100 == 2:
                    return _decode(b"{}" if status == 204 else response.body, result)
                if not (follows and status in REDIRECTS and response.location):
                    raise RemoteApiError(
                        f"{shown}: status {status}", status, response.body, secrets
                    )
                referrer, url = url, redirect_target(url, response.location)
        problem = f"stopped after {REDIRECTS_MAX} redirects"
    except TimeoutError:
        problem = f"no response within {TIMEOUT_S:g} s"
    except (OSError, ValueError, RecursionError, msgspec.DecodeError) as error:
        problem = str(error)
    raise RemoteApiError(f"{shown}: {problem}")


def _decode[T](body: bytes, result: type[T]) -> T:
    return cast("T", body) if result is bytes else msgspec.json.decode(body, type=result)
