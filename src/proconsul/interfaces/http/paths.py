"""Finds the pattern that a path belongs to, as Go's `ServeMux` does. It knows nothing of handlers.

Unlike in Go, a key or a name may contain `//` and `..` if the client clearly means that.
"""

from collections.abc import Collection

from proconsul.interfaces.http.query import clean_path, is_clean, is_escaped
from proconsul.net.http import Request

_WITH_PARTS = frozenset({"/v1/query/", "/v1/acl/token/"})
"""Patterns below which a path has an ID and more. Below all others it is one name or key."""


class Patterns:
    """The patterns of all routes. One that ends with `/` matches all paths below it."""

    def __init__(self, patterns: Collection[str]) -> None:
        self._below = {pattern for pattern in patterns if pattern.endswith("/")}
        self._exact = set(patterns) - self._below
        self._below_chars_max = max(map(len, self._below), default=0)

    def find(self, path: str, request: Request) -> str | None:
        """Returns the pattern of a path. None also means that the client is sent to the `canonical` path."""
        pattern = self._matching(path)
        if is_clean(path):
            return pattern
        if pattern is None or pattern in _WITH_PARTS or not pattern.endswith("/"):
            return None
        return pattern if is_escaped(request) or _is_meant(path, pattern) else None

    def canonical(self, path: str) -> str:
        """Returns the path without `//` and `..`, and with a final `/` if its pattern needs one."""
        cleaned = clean_path(path)
        is_parent = cleaned not in self._exact and cleaned + "/" in self._below
        return cleaned + "/" if is_parent else cleaned

    def _matching(self, path: str) -> str | None:
        if path in self._exact:
            return path
        end = self._below_chars_max
        while (end := path.rfind("/", 0, end)) >= 0:
            if (prefix := path[: end + 1]) in self._below:
                return prefix
        return None


def _is_meant(path: str, pattern: str) -> bool:
    """Returns True if `//` or `..` are part of the name or key below `pattern`.

    At the beginning of the name they come from URLs that were joined carelessly, or they lead to
    another endpoint.
    """
    return path[len(pattern)] != "/" and clean_path(path).startswith(pattern)
