"""Matches the paths in permissions of intentions, however a caller spells them (CVE-2024-10005).

Envoy resolves `..` and backslashes. Applications may also merge slashes, decode `%2F`, or drop `;parameters`.
The entry `mesh` can rewrite such paths, which breaks applications that need them. By default they pass
unchanged, but a denial covers all spellings, and an allowance does not cover a disguised `..`.
"""

from __future__ import annotations

import re
from urllib.parse import unquote_to_bytes

from envoy.config.rbac.v3.rbac_pb2 import Permission

from proconsul.domain.mesh.config_entries.intention_permissions import IntentionHTTPPermission
from proconsul.mesh.envoy.routes import string_matcher

SPELLED_CHARS_MAX = 256
"""Bounds the size of a pattern. Longer paths are treated like regular expressions."""
_SLASH = "(?:/|%2[Ff]|%5[Cc])"
_PARAMETERS = "(?:(?:;|%3[Bb])[^/]*)?"
_DISGUISED_DOTS = rf".*{_SLASH}(?:\.|%2[Ee]){{1,2}}{_PARAMETERS}(?:{_SLASH}.*)?"
_UNUSUAL = "(?i:.*(?://|;|%(?:2[d-f]|3[0-9b]|[46][1-9a-f]|5[0-9acf]|7[0-9ae])).*)"
"""Paths with an empty segment, a parameter, an escaped slash, or an escape that RFC 3986 never needs."""


def path_conditions(http: IntentionHTTPPermission, *, allows: bool) -> list[Permission]:
    """Returns the RBAC conditions that a request's path has to meet for a permission to apply."""
    path = string_matcher(exact=http.path_exact, prefix=http.path_prefix, regex=http.path_regex)
    if path is None:
        return []
    as_written = Permission(url_path={"path": path})
    if http.path_prefix == "/":
        return [as_written]
    if allows:
        return [as_written, Permission(not_rule=_fits(_DISGUISED_DOTS))]
    return [Permission(or_rules={"rules": [as_written, _fits(_other_spellings(http))]})]


def _other_spellings(http: IntentionHTTPPermission) -> str:
    """Returns a regular expression for the paths that an application may take for those of a permission."""
    path = http.path_exact or http.path_prefix
    if not path or len(path) > SPELLED_CHARS_MAX:
        return _UNUSUAL
    spelled = "".join(map(_spellings_of, unquote_to_bytes(path)))
    return f"{spelled}{_PARAMETERS if http.path_exact else '.*'}|{_DISGUISED_DOTS}"


def _spellings_of(byte: int) -> str:
    character = chr(byte)
    escaped = f"(?i:%{byte:02x})"
    if character == "/":
        return f"(?:{_PARAMETERS}{_SLASH})+"
    return f"(?:{re.escape(character)}|{escaped})" if "!" <= character <= "~" else escaped


def _fits(regex: str) -> Permission:
    return Permission(url_path={"path": string_matcher(regex=regex)})
