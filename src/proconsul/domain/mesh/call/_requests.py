"""Applies a grant to one HTTP request, as `mesh/envoy/conditions.py` makes Envoy do it.

A condition that restricts covers all spellings, and one that allows covers only its own.
"""

from collections.abc import Iterator
from copy import replace

from proconsul.domain.golang.regexp import RegexpError, matches_whole
from proconsul.domain.mesh import spellings
from proconsul.domain.mesh.config_entries.intention_permissions import (
    ALLOW,
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.edge.paths import literal_start
from proconsul.domain.mesh.spellings import fits


def remaining_rules(
    rules: tuple[IntentionPermission, ...], path: str, method: str
) -> Iterator[IntentionPermission]:
    """Yields the rules that may match a request, without the conditions that it is known to meet.

    An empty path or method is unknown, and so are all headers.
    """
    for rule in rules:
        http = rule.http or IntentionHTTPPermission()
        allows = rule.action == ALLOW
        if method and http.methods:
            if not _has_method(http.methods, method, allows=allows):
                continue
            http = replace(http, methods=None)
        try:
            if path and not _has_path(http, path.partition("?")[0], allows=allows):
                continue
        except RegexpError:  # The pattern is too large to evaluate here, so the condition stays.
            yield replace(rule, http=http)
            continue
        if path:
            http = replace(http, path_exact="", path_prefix="", path_regex="")
        yield replace(rule, http=http)


def _has_method(methods: list[str], method: str, *, allows: bool) -> bool:
    return method in methods if allows else fits(spellings.method_spellings(methods), method)


def _has_path(http: IntentionHTTPPermission, path: str, *, allows: bool) -> bool:
    if not http.named_path:
        return True
    if http.path_exact:
        as_written = path == http.path_exact
    else:
        as_written = (
            matches_whole(http.path_regex, path)
            if http.path_regex
            else path.startswith(http.path_prefix)
        )
    if allows:
        return as_written and not _may_escape(http, path)
    if as_written:
        return True
    if http.path_regex and not fits(spellings.UNUSUAL_PATH, path):
        return False
    literal = http.path_exact or http.path_prefix or literal_start(http.path_regex)
    return fits(spellings.path_spellings(literal, is_prefix=not http.path_exact), path)


def _may_escape(http: IntentionHTTPPermission, path: str) -> bool:
    """Returns True if an application may resolve the path to one that the allowance does not name."""
    if http.path_exact:
        return False
    prefix = http.path_prefix
    return fits(spellings.traversals(prefix) if prefix else spellings.UNRESOLVED_PATH, path)
