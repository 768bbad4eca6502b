"""The log line of a failed request, in the form of Consul's `wrap` (`agent/http.go`) and hclog.

It hides tokens wherever they occur, even if they are escaped.

People send secrets in the wrong place, so it also hides the ID after `/v1/acl/token/`, all other UUIDs, and a
long `dc`.
"""

from __future__ import annotations

import re
from collections.abc import Set
from urllib.parse import unquote_plus

from typing_extensions import override

from proconsul.net.http.message import Request
from proconsul.util.address import host_port
from proconsul.util.redact import HIDDEN, SECRET_CHARS_MIN, redact_uuids

_SECRET_IN_PATH = re.compile(
    r"(/v1/acl/+(?:create|update|destroy|info|clone|list|token(?!/self$))/"
    r"|(?:token|secret(?:id)?|password)=).+",
    re.IGNORECASE,
)
"""Legacy tokens are identified by their secrets, which are therefore part of the path.

Clients also send a secret in place of an accessor, and escape or forget the `?` before `token=`.
"""
_SECRET_NAME = re.compile(r"token|secret|password", re.IGNORECASE)
"""Parameters that Consul does not know count, too: `?Token=` is a common mistake."""
_LONG_DATACENTER = re.compile(rf"(?<=[?&;]dc=)[^&;]{{{SECRET_CHARS_MIN},}}", re.IGNORECASE)
_USERINFO = re.compile(r"^([^/?]*://)[^/?]*@")
"""The user and password of a target in absolute form."""
_SPACE = re.compile(r"[ \t\n\r]")
SECRETS_MAX = 8
"""Each secret is searched for in the whole line. A URL with more of them is not shown at all."""
URL_BYTES_MAX = 4096
"""A longer URL is not shown. Searching it for secrets would take milliseconds, and a cut could split one."""
REASON_CHARS_MAX = 4096
"""A longer error is cut before it is searched for secrets, since it may quote a megabyte of the request."""


class FailedRequest:
    """The log line of a failed request. It is built only if it is written, since most are dropped."""

    __slots__ = ("_reason", "_request")

    def __init__(self, request: Request, reason: str) -> None:
        self._request = request
        self._reason = reason

    @override
    def __str__(self) -> str:
        return failed_request(self._request, self._reason)


def failed_request(request: Request, reason: str) -> str:
    """Returns the line about a request that failed for `reason`."""
    secrets = _header_tokens(request)
    return (
        f"Request error: method={request.method} url={shown_url(request.target, secrets)}"
        f" from={_shown(_peer(request))} error={_shown(_shown_reason(secrets, reason))}"
    )


def _shown_reason(secrets: Set[str], reason: str) -> str:
    """Returns the beginning of an error without secrets. It is hidden if the cut would split a secret."""
    cut = REASON_CHARS_MAX
    if len(reason) <= cut:
        return _without(secrets, reason)
    is_split = any(
        secret in reason[max(cut - len(secret) + 1, 0) : cut + len(secret) - 1]
        for secret in secrets - {""}
    )
    beginning = HIDDEN if is_split else _without(secrets, reason[:cut])
    return f"{beginning}... ({len(reason)} characters)"


def shown_url(target: bytes, secrets: Set[str] = frozenset()) -> str:
    """Returns a request's target without its own secrets and without those in `secrets`."""
    if len(target) > URL_BYTES_MAX:
        return HIDDEN
    url, _, _ = target.partition(b"#")[0].decode("latin-1").partition(" ")
    url = _USERINFO.sub(rf"\1{HIDDEN}@", url)
    path, mark, query = _LONG_DATACENTER.sub(HIDDEN, url).partition("?")
    found = set(secrets)
    path = _shown_path(path)
    if _SECRET_NAME.search(unquote_plus(query)) is None:
        return _without(found, path + mark + query)
    parts = re.split(r"([&;])", query)
    for index, part in enumerate(parts):
        key, equals, value = part.partition("=")
        # A wrong separator or an escaped `=` puts a secret into the value or the name of another parameter.
        if _SECRET_NAME.search(unquote_plus(part).rpartition("=")[0] or unquote_plus(key)):
            found |= {value, unquote_plus(value)}
            is_plain_name = equals and "=" not in unquote_plus(key)
            parts[index] = f"{key}={HIDDEN}" if is_plain_name else HIDDEN
            if len(found) > SECRETS_MAX:
                return HIDDEN
    return _without(found, path + mark + "".join(parts))


def _shown_path(path: str) -> str:
    shown, count = _SECRET_IN_PATH.subn(rf"\1{HIDDEN}", path)
    is_disguised = not count and "%" in path and _SECRET_IN_PATH.search(unquote_plus(path))
    return HIDDEN if is_disguised else shown


def _without(secrets: Set[str], text: str) -> str:
    for secret in sorted(secrets - {""}, key=len, reverse=True):
        text = HIDDEN.join(item.replace(secret, HIDDEN) for item in text.split(HIDDEN))
    return redact_uuids(text)


def _header_tokens(request: Request) -> set[str]:
    """Returns the tokens in headers, since some clients repeat them in the URL."""
    words = request.header(b"authorization").split(maxsplit=2)
    return {request.header(b"x-consul-token"), *words[1:2]}


def _peer(request: Request) -> str:
    """Returns the client's address, or `@` for a Unix socket, as Go does."""
    return host_port(request.peer) if request.peer[0] else "@"


def _shown(value: str) -> str:
    """Returns a value as hclog prints it: in quotes if it contains space, but not escaped."""
    return f'"{value}"' if _SPACE.search(value) else value
