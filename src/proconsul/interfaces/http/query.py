"""Reads path, query parameters and token from a request, with the rules of Go's `net/url`."""

import ipaddress
import posixpath
import re
from contextlib import suppress

from msgspec import UNSET, UnsetType

from proconsul.interfaces.http.errors import HttpError
from proconsul.net.http import Request
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.goquote import go_quote

PARAMETERS_MAX = 10_000
"""The most parameters of one request, as in Go since 2025."""
LIST_CHARS_MAX = 1024
"""How much is read of a header that is a list, such as Accept. Real clients send far shorter ones."""
_BAD_ESCAPE = re.compile(rb"%(?![0-9a-fA-F]{2})")
_ORIGIN = re.compile(rb"[a-z][a-z0-9+.-]*://[^/?]*", re.IGNORECASE)
_NO_PARAMS: dict[str, list[str]] = {}
_UINT64_MAX = (1 << 64) - 1


class ApiRequest:
    """A request in the form that handlers use. `rest` is the path after the route's prefix."""

    __slots__ = ("_token", "params", "path", "request", "rest")

    def __init__(
        self, request: Request, path: str, rest: str, params: dict[str, list[str]]
    ) -> None:
        self.request = request
        self.path = path
        self.rest = rest
        self.params = params
        self._token: str | None = None

    def first(self, name: str) -> str:
        """Returns the first value of a parameter, or "" if it is missing."""
        values = self.params.get(name)
        return values[0] if values else ""

    def required_rest(self, complaint: str) -> str:
        """Returns `rest`. Raises `HttpError` 400 with the text `complaint` if it is empty."""
        if not self.rest:
            raise HttpError(400, complaint)
        return self.rest

    def has(self, name: str) -> bool:
        """Returns True if the parameter is present, with or without a value."""
        return name in self.params

    def token(self) -> str:
        """Returns `?token=`, `X-Consul-Token` or `Authorization: Bearer`, in this order."""
        if self._token is None:
            self._token = self._given_token()
        return self._token

    def _given_token(self) -> str:
        if self.params and (token := self.first("token")):
            return token
        if token := self.request.header(b"x-consul-token"):
            return token
        scheme, _, value = self.request.header(b"authorization").partition(" ")
        if scheme.lower() == "bearer" and value.strip():
            return value.split()[0]
        return ""

    def source_ip(self) -> str:
        """Returns the client's address, which is the first one of X-Forwarded-For if that is valid."""
        if forwarded := self.request.header(b"x-forwarded-for"):
            with suppress(ValueError):
                return str(ipaddress.ip_address(forwarded.partition(",")[0].strip()))
        return self.request.peer[0]  # It is canonical already, and empty for a Unix socket.

    def uint64(self, name: str) -> int:
        """Returns a parameter as an unsigned number. Raises `HttpError` 500 with Go's text."""
        raw = self.first(name)
        value = parse_uint64(raw)
        if value is None:
            quoted = go_quote(raw)
            problem = "value out of range" if raw.isdecimal() else "invalid syntax"
            raise HttpError(500, f"strconv.ParseUint: parsing {quoted}: {problem}")
        return value

    def cas(self) -> int | UnsetType:
        """Returns the parameter `cas`, or `UNSET` without it. Raises `HttpError` as `uint64` does."""
        return self.uint64("cas") if self.has("cas") else UNSET

    def duration_ns(self, name: str, complaint: str) -> int:
        """Returns a Go duration in nanoseconds, 0 without the parameter.

        Raises `HttpError` 400 with the text `complaint` if it is invalid.
        """
        raw = self.first(name)
        if not raw:
            return 0
        try:
            return parse_duration_ns(raw)
        except ValueError:
            raise HttpError(400, complaint) from None


def parse_uint64(text: str) -> int | None:
    """Returns the result of Go's ParseUint(text, 10, 64), or None for its errors."""
    if not text or not text.isascii() or not text.isdigit():
        return None
    value = int(text) if len(text) <= 20 else _UINT64_MAX + 1
    return value if value <= _UINT64_MAX else None


def split_target(target: bytes) -> tuple[bytes, bytes]:
    """Returns the path and the raw query of a request target, which may be in absolute form."""
    if target[:1] != b"/":
        if origin := _ORIGIN.match(target):
            target = target[origin.end() :]
        elif target != b"*":
            raise HttpError(400, "400 Bad Request")
    path, _, query = target.partition(b"?")
    return path or b"/", query


def decode_path(raw: bytes) -> str:
    """Returns the unescaped path. Raises `HttpError` 400 for bad escapes, like Go's server."""
    if b"%" not in raw:
        return raw.decode("utf-8", "surrogateescape")
    return unescape(raw)


def unescape(raw: bytes) -> str:
    """Decodes percent escapes. Raises `HttpError` 400 for malformed ones."""
    if _BAD_ESCAPE.search(raw) is not None:
        raise HttpError(400, "400 Bad Request")
    return _unquoted(raw).decode("utf-8", "surrogateescape")


def _unquoted(raw: bytes) -> bytes:
    """Decodes valid percent escapes. `urllib` would take milliseconds for the thousands in a long URL."""
    escaped = raw.replace(b"\\", b"\\\\").replace(b"%", b"\\x")
    return escaped.decode("unicode_escape").encode("latin-1")


def parse_params(query: bytes) -> dict[str, list[str]]:
    """Returns the query parameters in their order.

    Raises `HttpError`: 500 for bad escapes and semicolons, like Consul, and 400 for too many.
    """
    if not query:
        return _NO_PARAMS
    params: dict[str, list[str]] = {}
    if b";" in query:
        raise HttpError(500, "invalid semicolon in the query: separate by &, or escape it as %3B")
    parts = query.split(b"&")
    if len(parts) > PARAMETERS_MAX:
        raise HttpError(400, f"more than {PARAMETERS_MAX} query parameters")
    if b"%" in query and _BAD_ESCAPE.search(query) is not None:
        raise HttpError(500)
    for part in parts:
        if not part:
            continue
        if b"+" in part:
            part = part.replace(b"+", b" ")  # noqa: PLW2901 - the same part, decoded one step
        key, _, value = part.partition(b"=")
        if b"%" in part:
            key = _unquoted(key)
            value = _unquoted(value)
        name = key.decode("utf-8", "surrogateescape")
        params.setdefault(name, []).append(value.decode("utf-8", "surrogateescape"))
    return params


def clean_path(path: str) -> str:
    """Removes empty, `.` and `..` elements but no slash at the end, like Go's `cleanPath`."""
    if not path:
        return "/"
    cleaned = posixpath.normpath("/" + path.lstrip("/"))
    if path.endswith("/") and cleaned != "/":
        cleaned += "/"
    return cleaned


def is_clean(path: str) -> bool:
    """Returns True if `clean_path` would not change the path."""
    may_change = "//" in path or "/." in path or not path.startswith("/")
    return not may_change or clean_path(path) == path


def is_escaped(request: Request) -> bool:
    """Returns True if the client escaped everything that `clean_path` would change.

    Such a client means exactly this path.
    """
    return is_clean(split_target(request.target)[0].decode("latin-1"))
