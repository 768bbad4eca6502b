r"""Transforms a router's `PathRegex`, so that Envoy can apply it before the gateway changes a request.

It reads characters, classes, groups, alternatives and repetitions of RE2, a leading `(?i)`, and anchors at
the two ends. Other syntax, such as `\b`, is not transformed. RE2 itself decides what a class contains.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

from proconsul.domain.golang.regexp import RegexpError, check_for_envoy, matches_whole

SOURCE_CHARS_MAX = 1024
DEPTH_MAX = 16
STEPS_MAX = 20_000
"""Bounds the work for one expression, which the owner of any service can choose."""
_FLAG = "(?i)"
_TOKEN = re.compile(
    r"""(?sx)
    (?P<open> \( (?: \?: | \?P<\w+> )? (?!\?) ) | (?P<operator> [|)^$] )
    | (?P<repeat> (?: [*+?] | \{ (?:0|[1-9][0-9]{0,3}) (?: , (?:0|[1-9][0-9]{0,3})? )? \} ) ) \??
    | (?P<character> \[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]])*+\]
        | \\ (?: [dDsSwW] | [^\w] | _ | x[0-9a-fA-F]{2} | [pP] (?: \w | \{\^?\w+\} ) ) | [^\\(\[] )
    """
)
_REPEATS = {"*": (0, None), "+": (1, None), "?": (0, 1)}
_BEYOND_ASCII = re.compile(r"\\[DSWpPx0-7]|\[:\^|[^\0-\x7f]")
_NOTHING = r"[^\x00-\x{10ffff}]"


class _Term(NamedTuple):
    """An expression for one character, or a group, with the least and the most repetitions."""

    atom: str | _Alternatives
    least: int = 1
    most: int | None = 1

    @property
    def may_be_empty(self) -> bool:
        if isinstance(self.atom, str) or not self.least:
            return not self.least
        return any(all(term.may_be_empty for term in terms) for terms in self.atom)


type _Terms = tuple[_Term, ...]
type _Alternatives = tuple[_Terms, ...]


@lru_cache(maxsize=1024)
def after_prefix(expression: str, prefix: str) -> str | None:
    r"""Returns an expression for the texts that match if `prefix` precedes them, or None if it cannot.

    After `/new/`, the expression `/n.*\.png|/old/.*` leaves `.*\.png`. These are the partial derivatives of
    Antimirov, "Partial derivatives of regular expressions and finite automaton constructions" (1996).
    """
    try:
        flag, alternatives = _parse(expression)
        steps = iter(range(STEPS_MAX))
        for character in prefix:
            alternatives = tuple(dict.fromkeys(_derive(alternatives, character, flag, steps)))
        return _checked(flag, alternatives)
    except ValueError, RegexpError:
        return None


@lru_cache(maxsize=1024)
def with_any_query(expression: str) -> str | None:
    r"""Returns an expression for the header `:path` that ignores the query, or None if it cannot.

    No part of the original may match `?`. Otherwise `.*\.png` would also take `/a?b.png`.
    """
    try:
        flag, alternatives = _parse(expression)
        # Unlike a dot, `\C` also matches the bytes of a query that is not UTF-8.
        return _checked(flag, _within_path(alternatives)) + r"(?:\?\C*)?"
    except ValueError, RegexpError:
        return None


def _parse(expression: str) -> tuple[str, _Alternatives]:
    """Returns the flag and the tree. Raises ValueError for other syntax, or `RegexpError`."""
    if len(expression) > SOURCE_CHARS_MAX:
        raise ValueError(expression)
    check_for_envoy(expression)
    source = re.sub(r"^(\(\?i\))+", "", expression)
    groups: list[list[list[_Term]]] = [[[]]]
    position = 0
    while position < len(source):
        if (token := _TOKEN.match(source, position)) is None or len(groups) > DEPTH_MAX:
            raise ValueError(expression)
        position = token.end()
        terms = groups[-1][-1]
        if character := token["character"]:
            terms.append(_Term(re.escape(character) if character in "{}]" else character))
        elif token["repeat"] and terms:
            terms[-1] = _Term(terms[-1].atom, *_bounds(token["repeat"]))
        elif token["open"]:
            groups.append([[]])
        elif token[0] == ")":
            closed = tuple(map(tuple, groups.pop()))
            groups[-1][-1].append(_Term(closed))
        elif token[0] == "|":
            groups[-1].append([])
        else:
            is_first = token[0] == "^" and not terms
            is_last = token[0] == "$" and source[position : position + 1] in ("", "|")
            if len(groups) > 1 or not (is_first or is_last):
                raise ValueError(expression)
    return _FLAG if source != expression else "", tuple(map(tuple, groups[0]))


def _bounds(repeat: str) -> tuple[int, int | None]:
    if repeat in _REPEATS:
        return _REPEATS[repeat]
    least, comma, most = repeat.strip("{}").partition(",")
    return int(least), int(most or least) if most or not comma else None


def _derive(
    alternatives: _Alternatives, character: str, flag: str, steps: Iterator[int]
) -> Iterator[_Terms]:
    """Yields what may follow a first character. Raises ValueError when it has used up `steps`."""
    for terms in alternatives:
        for index, term in enumerate(terms):
            if next(steps, None) is None:
                raise ValueError("too many steps")
            atom, least, most = term
            rest = terms[index + 1 :]
            if most is None or most > 1:
                rest = (_Term(atom, max(least - 1, 0), most and most - 1), *rest)
            if most == 0:
                continue
            if not isinstance(atom, str):
                yield from (inner + rest for inner in _derive(atom, character, flag, steps))
            elif _contains(flag + atom, character):
                yield rest
            if not term.may_be_empty:
                break


@lru_cache(maxsize=4096)
def _contains(atom: str, character: str) -> bool:
    return matches_whole(atom, character)


def _within_path(alternatives: _Alternatives) -> _Alternatives:
    def narrow(term: _Term) -> _Term:
        atom = term.atom
        return term._replace(
            atom=_without_mark(atom) if isinstance(atom, str) else _within_path(atom)
        )

    return tuple(tuple(map(narrow, terms)) for terms in alternatives)


def _without_mark(atom: str) -> str:
    """Returns an expression for the same characters except `?`. Raises ValueError."""
    if not _contains(atom, "?"):
        return atom
    atom = {".": r"[^\n]", r"\D": r"[^\d]", r"\S": r"[^\s]", r"\W": r"[^\w]"}.get(atom, atom)
    if atom.startswith("[^"):
        return "[^?" + ("\\" if atom[2] in "]-" else "") + atom[2:]
    if _BEYOND_ASCII.search(atom):
        raise ValueError(atom)
    members = (chr(code) for code in range(128) if chr(code) != "?")
    kept = "".join(re.escape(member) for member in members if matches_whole(atom, member))
    return f"[{kept}]" if kept else _NOTHING


def _checked(flag: str, alternatives: _Alternatives) -> str:
    """Returns a group that Envoy can compile. Raises `RegexpError`."""
    expression = f"(?:{flag}{_source(alternatives)})" if alternatives else _NOTHING
    check_for_envoy(expression)
    return expression


def _source(alternatives: _Alternatives) -> str:
    return "|".join("".join(map(_term_source, terms)) for terms in alternatives)


def _term_source(term: _Term) -> str:
    atom = term.atom if isinstance(term.atom, str) else f"(?:{_source(term.atom)})"
    operators = {bounds: operator for operator, bounds in _REPEATS.items()} | {(1, 1): ""}
    counted = f"{{{term.least},{'' if term.most is None else term.most}}}"
    return atom + operators.get((term.least, term.most), counted)
