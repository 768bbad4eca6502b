"""The log line of a failed request, in the form of Consul's `wrap` (`agent/http.go`) and hclog.

It hides tokens wherever they occur, even if they are escaped.

People send secrets in place of names, and a configured secret may be any text. So it also hides the ID of an
ACL object, a long `dc`, each part of the URL that the agent knows as a token, and all words that look
generated. A secret of the URL is hidden in the error too.
"""

import re
from collections.abc import Callable, Iterator, Set
from itertools import islice
from typing import override
from urllib.parse import unquote, unquote_plus

from proconsul.net.http.message import Request
from proconsul.util.address import host_port
from proconsul.util.redact import HIDDEN, SECRET_CHARS_MIN, redact_keys

_SECRET_IN_PATH = re.compile(
    r"(/v1/acl/+(?:create|update|destroy|info|clone|list|token(?!/self$)"
    r"|(?:policy|role)(?!/name/)|binding-rule)/"
    r"|(?:token|secret(?:id)?|password)=)(.+)",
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
_WORDS_MAX = 256
"""Each is looked up. A URL with more of them is not shown."""
SECRETS_MAX = 8
"""Each secret is searched for in the whole line. A URL with more of them is not shown at all."""
URL_BYTES_MAX = 4096
"""A longer URL is not shown. Searching it for secrets would take milliseconds, and a cut could split one."""
REASON_CHARS_MAX = 4096
"""A longer error is cut before it is searched for secrets, since it may quote a megabyte of the request."""


def _is_never_token(_word: str) -> bool:
    return False


class FailedRequest:
    """The log line of a failed request. It is built only if it is written, since most are dropped."""

    __slots__ = ("_is_token", "_reason", "_request")

    def __init__(self, request: Request, reason: str, is_token: Callable[[str], bool]) -> None:
        self._request = request
        self._reason = reason
        self._is_token = is_token

    @override
    def __str__(self) -> str:
        return failed_request(self._request, self._reason, self._is_token)


def failed_request(
    request: Request, reason: str, is_token: Callable[[str], bool] = _is_never_token
) -> str:
    """Returns the line about a request that failed for `reason`. `is_token` recognises known secrets."""
    secrets = _header_tokens(request)
    words = list(islice(_words(request.target[:URL_BYTES_MAX]), _WORDS_MAX + 1))
    secrets |= {word for word in words if is_token(word) or is_token(unquote(word))}
    url, secrets = _without_secrets(request.target, secrets)
    if len(words) > _WORDS_MAX:
        url = HIDDEN
    secrets |= set(map(unquote, secrets))
    return (
        f"Request error: method={request.method} url={url}"
        f" from={_shown(_peer(request))} error={_shown(_shown_reason(secrets, reason))}"
    )


def _words(target: bytes) -> Iterator[str]:
    """Yields the parts of a target that may be a name. Those may contain `/` and `=`, as base64 does."""
    path, _, query = target.decode("latin-1").partition("?")
    for slash in re.finditer("/", path):
        rest = path[slash.end() :]
        yield from filter(None, (rest.partition("/")[0], rest))
    for part in re.split("[&;]", query):
        yield from filter(None, (part, part.partition("=")[2]))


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


def shown_url(target: bytes) -> str:
    """Returns a request's target without its own secrets."""
    return _without_secrets(target, set())[0]


def _without_secrets(target: bytes, secrets: Set[str]) -> tuple[str, set[str]]:
    """Returns a target without `secrets` and those that their places give away, and all of these secrets."""
    found = set(secrets)
    if len(target) > URL_BYTES_MAX:
        return HIDDEN, found
    url, _, _ = target.partition(b"#")[0].decode("latin-1").partition(" ")
    url = _USERINFO.sub(rf"\1{HIDDEN}@", url)
    found.update(_LONG_DATACENTER.findall(url)[:1])
    path, mark, query = _LONG_DATACENTER.sub(HIDDEN, url).partition("?")
    if in_path := _SECRET_IN_PATH.search(path):
        found.add(in_path[2].partition("/")[0])
        path = path[: in_path.start(2)] + HIDDEN
    elif in_path := _SECRET_IN_PATH.search(unquote_plus(path)):
        found.add(in_path[2])
        path = HIDDEN
    if _SECRET_NAME.search(unquote_plus(query)) is None:
        return _without(found, path + mark + query), found
    parts = re.split(r"([&;])", query)
    for index, part in enumerate(parts):
        key, equals, value = part.partition("=")
        # A wrong separator or an escaped `=` puts a secret into the value or the name of another parameter.
        if _SECRET_NAME.search(unquote_plus(part).rpartition("=")[0] or unquote_plus(key)):
            found |= {value, unquote_plus(value)}
            is_plain_name = equals and "=" not in unquote_plus(key)
            parts[index] = f"{key}={HIDDEN}" if is_plain_name else HIDDEN
            if len(found) > SECRETS_MAX:
                return HIDDEN, found
    return _without(found, path + mark + "".join(parts)), found


def _without(secrets: Set[str], text: str) -> str:
    for secret in sorted(secrets - {""}, key=len, reverse=True):
        text = HIDDEN.join(item.replace(secret, HIDDEN) for item in text.split(HIDDEN))
    return redact_keys(text)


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
