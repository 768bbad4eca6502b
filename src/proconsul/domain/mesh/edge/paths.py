"""The sets of paths that routes and routers match, before and after a rewrite."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from proconsul.domain.golang.regexp import matches_whole
from proconsul.domain.mesh.config_entries.http_route import HTTPPathMatch
from proconsul.domain.mesh.edge.expressions import after_prefix
from proconsul.domain.mesh.spellings import UNRESOLVED_PATH, traversals

UNDECIDED_EXPRESSION = (
    "the route has a rewrite, so simplify the PathRegex, or begin that with the new prefix"
)
_LITERAL_START = re.compile(r"(\(\?i\))?\^?((?:(?:[-\w/~%]|\\[^\w\s])(?![?*+{]))*)(.*)", re.DOTALL)
"""Splits an expression into the flag for ignoring case, its literal beginning, and the rest."""
_QUOTED = re.compile(r"\\Q.*?(?:\\E|\Z)|\\[^A]|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]])*+\]", re.DOTALL)


@dataclass(frozen=True, slots=True)
class PathSet:
    """Paths as Envoy matches them: `kind` is "exact", "regex", or "prefix" for a prefix of characters."""

    kind: str
    value: str
    rewrite: str = ""
    """Unless it is empty, it replaces the part that has matched."""
    ignores_case: bool = False

    def contains(self, path: str) -> bool:
        """Returns True if the path belongs to the set. Raises `RegexpError`."""
        if self.ignores_case:
            return value_matches(self.kind, self.value.lower(), path.lower())
        return value_matches(self.kind, self.value, path)

    def apply(self, path: str) -> str:
        """Returns a path of the set after the rewrite."""
        return self.rewrite + path[len(self.value) :] if self.rewrite else path


def path_sets(path: HTTPPathMatch, rewrite: str = "") -> Iterator[PathSet]:
    """Yields disjoint sets that make up the path of a `Candidate`.

    The rewrite of a prefix follows the table of Gateway API's `ReplacePrefixMatch`.
    """
    if path.match != "prefix":
        yield PathSet(path.match, path.value, rewrite)
        return
    stem = rewrite.rstrip("/")
    if path.value:
        yield PathSet("exact", path.value, rewrite and (stem or "/"))
    yield PathSet("prefix", f"{path.value}/", rewrite and f"{stem}/")


def normalize_path(path: HTTPPathMatch) -> HTTPPathMatch:
    """Returns the path of a `Candidate`: an omitted one is a prefix, and no prefix has a trailing slash."""
    if path.match in ("exact", "regex") and path.value:
        return path
    return HTTPPathMatch("prefix", path.value.rstrip("/"))


def value_matches(kind: str, wanted: str, value: str | None) -> bool:
    """Evaluates a condition for a header or a parameter. None is absent. Raises `RegexpError`."""
    if value is None:
        return False
    match kind:
        case "present":
            return True
        case "prefix":
            return value.startswith(wanted)
        case "suffix":
            return value.endswith(wanted)
        case "regex":
            return matches_whole(wanted, value)
        case _:
            return value == wanted


def before_rewrite(inner: PathSet, outer: PathSet) -> PathSet | None:
    """Returns the paths that the rewrite of the prefix `outer` turns into `inner`, if there are any.

    Raises ValueError if no expression describes them.
    """
    seen = outer.rewrite or outer.value
    if inner.kind != "regex":
        if not PathSet("prefix", seen, ignores_case=inner.ignores_case).contains(inner.value):
            return None
        value = outer.value + inner.value[len(seen) :]
        return PathSet(inner.kind, value, inner.rewrite, inner.ignores_case)
    if seen == outer.value:
        return inner
    flag, literal, rest = _LITERAL_START.findall(inner.value)[0]
    literal = re.sub(r"\\(.)", r"\1", literal)
    stem = seen.removesuffix("/")
    operators = _QUOTED.sub("", rest)
    is_anchored = "^" in operators or "\\" in operators
    if not is_anchored and not (stem and _has_outer_alternative(operators)):
        if PathSet("prefix", stem, ignores_case=bool(flag)).contains(literal):
            start = re.escape(outer.value.removesuffix("/"))
            expression = f"{start}(?:{flag}{re.escape(literal[len(stem) :])}{rest})"
            return PathSet("regex", expression)
        if not (rest and PathSet("prefix", literal, ignores_case=bool(flag)).contains(stem)):
            return None
    if (remainder := after_prefix(inner.value, seen)) is None:
        raise ValueError(UNDECIDED_EXPRESSION)
    return PathSet("regex", re.escape(outer.value) + remainder)


def literal_start(expression: str) -> str:
    """Returns characters with which all matches of an expression begin, except for case. It may be ""."""
    _, literal, rest = _LITERAL_START.findall(expression)[0]
    if _has_outer_alternative(_QUOTED.sub("", rest)):
        return ""
    # A part of a percent-encoded character cannot be decoded.
    return re.sub(r"\\(.)", r"\1", literal).partition("%")[0]


def path_start(path: HTTPPathMatch) -> str:
    """Returns how the paths of a `Candidate` begin, if a slash is appended to each."""
    return literal_start(path.value) if path.match == "regex" else f"{path.value}/"


def traversals_of(paths: PathSet) -> str | None:
    """Returns the pattern for paths of the set that an application may resolve to one outside of it."""
    if paths.kind == "regex":
        return UNRESOLVED_PATH
    is_everything = paths.value == "/" and not paths.rewrite
    return None if paths.kind == "exact" or is_everything else traversals(paths.value)


def _has_outer_alternative(operators: str) -> bool:
    depth = 0
    for character in operators:
        depth += (character == "(") - (character == ")")
        if character == "|" and not depth:
            return True
    return False
