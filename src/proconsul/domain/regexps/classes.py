"""Character classes and escapes in Go's regular expressions (`regexp/syntax` with the Perl flags).

The supported Unicode classes are general categories (`\\pL`, `\\p{Nd}`, `\\p{Any}`). Go's classes for scripts
are refused.
"""

from __future__ import annotations

import unicodedata
from bisect import bisect_right
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import NamedTuple, TypeAlias

from proconsul.domain.regexps.regexps import RegexpError

Matcher: TypeAlias = Callable[[str], bool]
"""Returns True if a character belongs to the class."""

RUNE_MAX = 0x10FFFF
_PERL = {
    "d": ((48, 57),),
    "s": ((9, 10), (12, 13), (32, 32)),
    "w": ((48, 57), (65, 90), (95, 95), (97, 122)),
}
_POSIX = {
    "alnum": ((48, 57), (65, 90), (97, 122)),
    "alpha": ((65, 90), (97, 122)),
    "ascii": ((0, 127),),
    "blank": ((9, 9), (32, 32)),
    "cntrl": ((0, 31), (127, 127)),
    "digit": ((48, 57),),
    "graph": ((33, 126),),
    "lower": ((97, 122),),
    "print": ((32, 126),),
    "punct": ((33, 47), (58, 64), (91, 96), (123, 126)),
    "space": ((9, 13), (32, 32)),
    "upper": ((65, 90),),
    "word": _PERL["w"],
    "xdigit": ((48, 57), (65, 70), (97, 102)),
}
_SIMPLE_ESCAPES = {"a": 7, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11}
_CATEGORY_KINDS = {
    "C": "cfos",
    "L": "lmotu",
    "M": "cen",
    "N": "dlo",
    "P": "cdefios",
    "S": "ckmo",
    "Z": "lps",
}
_CATEGORIES = frozenset(
    major + minor for major, minors in _CATEGORY_KINDS.items() for minor in ("", *minors)
)


_ALL_CATEGORIES = frozenset({"Cn", *(name for name in _CATEGORIES if len(name) == 2)})
"""Every character has one of these. Go has no name for `Cn`, the unassigned codes."""


class CharClass(NamedTuple):
    """The characters in any of the `ranges`, including both ends, and those of the `categories`."""

    ranges: tuple[tuple[int, int], ...] = ()
    categories: frozenset[str] = frozenset()


def up_to(text: str, rest: str) -> str:
    """Returns the part of `text` that was read if `rest` is left."""
    return text[: len(text) - len(rest)]


@lru_cache(256)
def cases(char: str) -> tuple[str, ...]:
    """Returns the character in all cases that are a single character."""
    return tuple({c for c in (char, char.lower(), char.upper(), char.casefold()) if len(c) == 1})


def any_of(classes: Iterable[CharClass]) -> Matcher:
    """Returns a matcher for all these classes. Its cost hardly depends on their number."""
    distinct = set(classes)
    categories = frozenset[str]().union(*(part.categories for part in distinct))
    bounds: list[int] = []  # in turn, the first code of a range and the first code after it
    for low, high in sorted({pair for part in distinct for pair in part.ranges}):
        if bounds and low <= bounds[-1]:
            bounds[-1] = max(bounds[-1], high + 1)
        else:
            bounds += low, high + 1
    return lambda c: bisect_right(bounds, ord(c)) % 2 == 1 or unicodedata.category(c) in categories


def _complement(ranges: tuple[tuple[int, int], ...]) -> tuple[tuple[int, int], ...]:
    """Returns the gaps around sorted ranges."""
    lows = (0, *(high + 1 for _, high in ranges))
    highs = (*(low - 1 for low, _ in ranges), RUNE_MAX)
    return tuple((low, high) for low, high in zip(lows, highs, strict=True) if low <= high)


def posix(name: str) -> CharClass:
    """Returns the class `[:alpha:]` or `[:^alpha:]`."""
    bare = name[2:-2]
    ranges = _POSIX.get(bare.removeprefix("^"))
    if ranges is None:
        raise RegexpError("invalid character class range", name)
    return CharClass(_complement(ranges) if bare.startswith("^") else ranges)


def escaped_class(rest: str) -> tuple[CharClass, str] | None:
    """Reads `\\d` and similar classes, `\\pL` and `\\p{Lu}`. Returns None for anything else."""
    kind = rest[1:2] if rest.startswith("\\") else ""
    if kind and kind in "dswDSW":
        ranges = _PERL[kind.lower()]
        return CharClass(_complement(ranges) if kind.isupper() else ranges), rest[2:]
    if not kind or kind not in "pP":
        return None
    if len(rest) < 3:
        return None
    if rest[2] == "{":
        end = rest.find("}")
        if end < 0:
            raise RegexpError("invalid character class range", rest)
        name, after = rest[3:end], rest[end + 1 :]
    else:
        name, after = rest[2], rest[3:]
    negated = (kind == "P") != name.startswith("^")
    name = name.removeprefix("^")
    if name != "Any" and name not in _CATEGORIES:
        raise RegexpError("invalid character class range", up_to(rest, after))
    return _unicode_class("" if name == "Any" else name, negated), after


@lru_cache(2 * len(_CATEGORIES) + 2)
def _unicode_class(prefix: str, negated: bool) -> CharClass:
    chosen = (name for name in _ALL_CATEGORIES if name.startswith(prefix) != negated)
    return CharClass(categories=frozenset(chosen))


def class_char(rest: str, whole: str) -> tuple[int, str]:
    """Returns the next character in the class `whole`, and the rest after it."""
    if not rest:
        raise RegexpError("missing closing ]", whole)
    return escape(rest) if rest[0] == "\\" else (ord(rest[0]), rest[1:])


def escape(source: str) -> tuple[int, str]:
    """Returns the character of an escape, and the rest after it."""
    rest = source[1:]
    if not rest:
        raise RegexpError("trailing backslash at end of expression", "")
    char, rest = rest[0], rest[1:]
    if char in _SIMPLE_ESCAPES:
        return _SIMPLE_ESCAPES[char], rest
    if char == "0" or ("1" <= char <= "7" and "0" <= rest[:1] <= "7"):
        digits = char
        while len(digits) < 3 and rest and rest[0] in "01234567":
            digits, rest = digits + rest[0], rest[1:]
        return int(digits, 8), rest
    if char == "x":
        return _hex(source, rest)
    if char.isascii() and not char.isalnum():
        return ord(char), rest
    raise RegexpError("invalid escape sequence", up_to(source, rest))


def _hex(source: str, rest: str) -> tuple[int, str]:
    """Reads `\\x7f` or `\\x{1F600}`."""
    if rest.startswith("{"):
        code, digits, rest = 0, 0, rest[1:]
        while rest:
            char, rest = rest[0], rest[1:]
            if char == "}" and digits:
                return code, rest
            value = _nibble(char)
            if value is None or (code := code * 16 + value) > RUNE_MAX:
                break
            digits += 1
    elif rest:
        first, rest = _nibble(rest[0]), rest[1:]
        if rest:
            second, rest = _nibble(rest[0]), rest[1:]
            if first is not None and second is not None:
                return first * 16 + second, rest
    raise RegexpError("invalid escape sequence", up_to(source, rest))


def _nibble(char: str) -> int | None:
    return int(char, 16) if char in "0123456789abcdefABCDEF" else None
