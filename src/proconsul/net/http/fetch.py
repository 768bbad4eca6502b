"""Sends one request to a URL, with what Go's transport adds: credentials, proxies and compression.

Redirects are left to the callers, because they differ in which secrets may follow one.
"""

import os
import ssl
from collections.abc import Mapping, Sequence
from functools import partial
from urllib.parse import urljoin

from proconsul.net.http.limits import RESPONSE_BYTES_MAX
from proconsul.net.outbound import converse, tls_context
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.workers import load
from proconsul.util.address import excess_in_target
from proconsul.util.gourl import Url, proxy_for
lazy from proconsul.net.http.client import ClientResponse, send_request

REDIRECTS = frozenset({301, 302, 303, 307, 308})


async def fetch(
    method: str,
    url: Url,
    headers: Mapping[str, Sequence[str]],
    body: Sequence[bytes] = (),
    *,
    tls: ssl.SSLContext | None = None,
    server_name: str = "",
    body_bytes_max: int = RESPONSE_BYTES_MAX,
    response_bytes_max: int = RESPONSE_BYTES_MAX,
) -> ClientResponse:
    """Returns the response, with the last `body_bytes_max` bytes of its body. The caller sets the timeout.

    Without `tls`, an https:// URL is verified by the system's authorities. Raises OSError and ValueError.
    """
    await load("proconsul.net.http.client")
    await checkpoint()  # thousands of checks may have waited for the import
    tls = (tls or await tls_context(False)) if url.scheme == "https" else None
    usual = {"Host": url.authority, "User-Agent": "proconsul", "Authorization": url.authorization}
    proxy = proxy_for(url, os.environ)
    peer = url
    target = url.target
    tunnel = proxy
    if proxy is not None and tls is None:
        usual["Proxy-Authorization"] = proxy.authorization
        peer = proxy
        target = url.absolute
        tunnel = None
    exchange = partial(
        send_request,
        method=method,
        target=target,
        headers=with_defaults(headers, usual),
        body=body,
        body_bytes_max=body_bytes_max,
        response_bytes_max=response_bytes_max,
    )
    try:
        return await converse(
            host=peer.host,
            port=peer.port,
            tls=tls,
            server_name=server_name,
            exchange=exchange,
            proxy=tunnel,
        )
    except OSError as error:
        if proxy is None or isinstance(error, ssl.SSLError):
            raise
        raise OSError(
            f"through the proxy {proxy.authority}, which NO_PROXY avoids: {error}"
        ) from error


def with_defaults(
    headers: Mapping[str, Sequence[str]], defaults: Mapping[str, str]
) -> dict[str, Sequence[str]]:
    """Returns `headers`, with the defaults for those that are missing or empty in any spelling."""
    given = {name.lower() for name, values in headers.items() if any(values)}
    added = {
        name: [value] for name, value in defaults.items() if value and name.lower() not in given
    }
    return {**added, **without(headers, *added)}


def without(headers: Mapping[str, Sequence[str]], *names: str) -> dict[str, Sequence[str]]:
    """Returns `headers` without `names`, in any spelling."""
    removed = {name.lower() for name in names}
    return {name: values for name, values in headers.items() if name.lower() not in removed}


def redirect_target(url: str, location: str) -> str:
    """Returns the URL that a redirect leads to. Raises ValueError, also if it is too long."""
    if problem := excess_in_target(location) or excess_in_target(url := urljoin(url, location)):
        raise ValueError(f"the redirect is too long: {problem}")
    return url
