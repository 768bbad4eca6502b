"""Parses Go's regular expressions to a tree (`regexp/syntax` with the Perl flags).

Syntax, limits and error texts are Go's. `classes` reads character classes, and `engine` runs the result.
"""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from proconsul.domain.regexps.classes import (
    CharClass,
    Matcher,
    any_of,
    cases,
    class_char,
    escape,
    escaped_class,
    posix,
    up_to,
)
from proconsul.domain.regexps.regexps import RegexpError
from proconsul.util.steps import Steps

REPEAT_MAX = 1000
DEPTH_MAX = 100
CHARS_PER_STEP = 128


class Char(Struct, frozen=True):
    """One character of a class. `literal` is set if the class has only this character."""

    matches: Matcher
    literal: str = ""


class Anchor(Struct, frozen=True):
    """A position: `begin_text`, `end_text`, `begin_line`, `end_line`, `word` or `not_word`."""

    kind: str


class Concat(Struct, frozen=True):
    parts: list[Node]


class Alternate(Struct, frozen=True):
    choices: list[Node]


class Repeat(Struct, frozen=True):
    """Between `low` and `high` repetitions. `high` None means no limit."""

    of: Node
    low: int
    high: int | None
    greedy: bool
    times: int
    """How often the innermost part occurs after all repetitions are expanded."""


class Capture(Struct, frozen=True):
    of: Node
    number: int


Node: TypeAlias = "Char | Anchor | Concat | Alternate | Repeat | Capture"


class _Flags(Struct, frozen=True):
    fold: bool = False
    many_lines: bool = False
    dot_newline: bool = False
    lazy: bool = False


class _Group(Struct):
    """An open parenthesis, or the whole expression: its finished choices, and the present one."""

    number: int | None
    outside: _Flags
    choices: list[Node]
    parts: list[Node]


class Parser:
    """Parses one expression. `captures` counts its groups."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._flags = _Flags()
        self._groups = [_Group(None, self._flags, [], [])]
        self.captures = 0

    def parse(self) -> Steps[Node]:
        """Returns the tree. Raises `RegexpError`."""
        rest, last_repeat = self._source, ""
        pause_at = len(rest) - CHARS_PER_STEP
        while rest:
            if len(rest) < pause_at:
                pause_at = len(rest) - CHARS_PER_STEP
                yield
            before, repeated = rest, ""
            match rest[0]:
                case "(":
                    rest = self._open(rest)
                case "|":
                    top = self._groups[-1]
                    top.choices.append(_concat(top.parts))
                    top.parts, rest = [], rest[1:]
                case ")":
                    rest = self._close(rest)
                case "^":
                    rest = self._push(Anchor(self._line("begin")), rest[1:])
                case "$":
                    rest = self._push(Anchor(self._line("end")), rest[1:])
                case ".":
                    every = self._flags.dot_newline
                    rest = self._push(Char(lambda c, e=every: e or c != "\n"), rest[1:])  # type: ignore[misc]
                case "[":
                    rest = yield from self._class(rest)
                case "*" | "+" | "?":
                    low, high = {"*": (0, None), "+": (1, None), "?": (0, 1)}[rest[0]]
                    rest = self._repeat(before, rest[1:], low, high, last_repeat)
                    repeated = before
                case "{" if (counts := _counts(rest)) is not None:
                    low, high, after = counts
                    if low > REPEAT_MAX or (high is not None and (high > REPEAT_MAX or low > high)):
                        raise RegexpError("invalid repeat count", up_to(before, after))
                    rest = self._repeat(before, after, low, high, last_repeat)
                    repeated = before
                case "\\":
                    rest = self._backslash(rest)
                case char:
                    rest = self._push(self._literal(char), rest[1:])
            last_repeat = repeated
        if len(self._groups) != 1:
            raise RegexpError("missing closing )", self._source)
        return _closed(self._groups[0])

    def _push(self, node: Node, rest: str) -> str:
        self._groups[-1].parts.append(node)
        return rest

    def _line(self, side: str) -> str:
        return f"{side}_line" if self._flags.many_lines else f"{side}_text"

    def _literal(self, char: str) -> Char:
        if not self._flags.fold:
            return Char(char.__eq__, char)
        same = frozenset(cases(char))
        return Char(lambda c: c in same)

    # -- groups

    def _open(self, rest: str) -> str:
        if len(self._groups) > DEPTH_MAX:
            raise RegexpError("expression nests too deeply", self._source)
        if rest.startswith("(?"):
            return self._perl_group(rest)
        self.captures += 1
        self._groups.append(_Group(self.captures, self._flags, [], []))
        return rest[1:]

    def _perl_group(self, rest: str) -> str:
        if len(rest) > 4 and rest.startswith("(?P<"):
            end = rest.find(">")
            if end < 0:
                raise RegexpError("invalid named capture", rest)
            name = rest[4:end]
            if not name or not all(c == "_" or (c.isascii() and c.isalnum()) for c in name):
                raise RegexpError("invalid named capture", rest[: end + 1])
            self.captures += 1
            self._groups.append(_Group(self.captures, self._flags, [], []))
            return rest[end + 1 :]
        names = {"i": "fold", "m": "many_lines", "s": "dot_newline", "U": "lazy"}
        flags, on, saw = self._flags, True, False
        at = 2
        while at < len(rest):
            char = rest[at]
            at += 1
            if char in names:
                flags, saw = replace(flags, **{names[char]: on}), True
            elif char == "-" and on:
                on = saw = False
            elif char in ":)" and (on or saw):
                if char == ":":
                    self._groups.append(_Group(None, self._flags, [], []))
                self._flags = flags
                return rest[at:]
            else:
                break
        raise RegexpError("invalid or unsupported Perl syntax", rest[:at])

    def _close(self, rest: str) -> str:
        if len(self._groups) == 1:
            raise RegexpError("unexpected )", self._source)
        group = self._groups.pop()
        self._flags = group.outside
        node = _closed(group)
        return self._push(node if group.number is None else Capture(node, group.number), rest[1:])

    def _repeat(self, before: str, after: str, low: int, high: int | None, last: str) -> str:
        lazy = self._flags.lazy
        if after.startswith("?"):
            after, lazy = after[1:], not lazy
        if last:
            raise RegexpError("invalid nested repetition operator", up_to(last, after))
        parts = self._groups[-1].parts
        if not parts:
            raise RegexpError("missing argument to repetition operator", up_to(before, after))
        most = max(low, high or 0, 1)
        node = Repeat(parts[-1], low, high, not lazy, most * _times(parts[-1]))
        if most > 1 and node.times > REPEAT_MAX:
            raise RegexpError("invalid repeat count", up_to(before, after))
        parts[-1] = node
        return after

    # -- classes and escapes

    def _backslash(self, rest: str) -> str:
        match rest[1:2]:
            case "A":
                return self._push(Anchor("begin_text"), rest[2:])
            case "z":
                return self._push(Anchor("end_text"), rest[2:])
            case "b":
                return self._push(Anchor("word"), rest[2:])
            case "B":
                return self._push(Anchor("not_word"), rest[2:])
            case "C":
                raise RegexpError("invalid escape sequence", rest[:2])
            case "Q":
                quoted, _, after = rest[2:].partition("\\E")
                for char in quoted:
                    self._push(self._literal(char), "")
                return after
            case _:
                pass
        if (found := escaped_class(rest)) is not None:
            named, rest = found
            return self._push(Char(self._folded(any_of((named,)))), rest)
        code, rest = escape(rest)
        return self._push(self._literal(chr(code)), rest)

    def _folded(self, matcher: Matcher) -> Matcher:
        return (lambda c: any(map(matcher, cases(c)))) if self._flags.fold else matcher

    def _class(self, whole: str) -> Steps[str]:
        rest = whole[1:]
        negated = rest.startswith("^")
        if negated:
            rest = rest[1:]
        ranges: list[tuple[int, int]] = []
        classes: list[CharClass] = []
        first = True
        while not rest or rest[0] != "]" or first:
            first = False
            if (len(ranges) + len(classes) + 1) % CHARS_PER_STEP == 0:
                yield
            if rest.startswith("[:") and (end := rest.find(":]", 2)) >= 0:
                classes.append(posix(rest[: end + 2]))
                rest = rest[end + 2 :]
            elif (found := escaped_class(rest)) is not None:
                named, rest = found
                classes.append(named)
            else:
                start = rest
                low, rest = class_char(rest, whole)
                high = low
                if len(rest) > 1 and rest[0] == "-" and rest[1] != "]":
                    high, rest = class_char(rest[1:], whole)
                    if high < low:
                        raise RegexpError("invalid character class range", up_to(start, rest))
                ranges.append((low, high))
        inside = self._folded(any_of((*classes, CharClass(tuple(ranges)))))
        return self._push(Char((lambda c: not inside(c)) if negated else inside), rest[1:])


def _concat(parts: list[Node]) -> Node:
    return parts[0] if len(parts) == 1 else Concat(parts)


def _closed(group: _Group) -> Node:
    last = _concat(group.parts)
    return Alternate([*group.choices, last]) if group.choices else last


def _times(node: Node) -> int:
    """Returns how often the innermost part occurs after repetitions are expanded."""
    match node:
        case Repeat():
            return node.times
        case Capture(of, _):
            return _times(of)
        case Concat(parts) | Alternate(parts):
            return max(map(_times, parts), default=1)
        case Char() | Anchor():
            return 1


def _counts(rest: str) -> tuple[int, int | None, str] | None:
    """Reads `{2}`, `{2,}` or `{2,5}`, and returns the rest.

    Returns None if the brace is a normal character.
    """
    inside, closed, after = rest[1:].partition("}")
    low, comma, high = inside.partition(",")
    if not closed or not _is_count(low) or (high and not _is_count(high)):
        return None
    if not comma:
        return _count(low), _count(low), after
    return _count(low), _count(high) if high else None, after


def _is_count(text: str) -> bool:
    return text.isascii() and text.isdigit() and (text == "0" or text[0] != "0")


def _count(text: str) -> int:
    """Parses a count. All large ones become the same number, which is too large."""
    return int(text) if len(text) < 8 else REPEAT_MAX + 1
