"""Parses version 1 of HCL, the language of ACL policies and configuration files
(`github.com/hashicorp/hcl` v1: scanner, parser).

All servers of a quorum must read a policy in the same way, including Consul's. Items therefore keep their
order and their repetitions (a rule that is written twice is two rules), and errors have Go's texts and
positions.

Raises only `HclError`. Length and nesting are limited, and long texts are read in steps.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias, TypeVar

import msgspec

from proconsul.util.steps import Steps, mapped, run_to_completion
from proconsul.wire.hcl_scanner import TOKEN_FACTOR, HclError, Kind, Scanner, Token

__all__ = [
    "HclError", "Item", "Items", "Kind", "Literal", "Node", "Token", "Values", "parse", "parse_in_steps",
]  # fmt: skip

T = TypeVar("T")

TEXT_CHARS_MAX = 1 << 20
"""A policy has a few hundred characters. Reading a text of this length takes about a second."""
DEPTH_MAX = 32
_USUAL_KEYS = 2
_CONVERTED_CHARS = 16 * 1024
STRING_CHARS_MAX = 8192
"""The limit of `parse_in_steps` for heredocs and strings with escapes, each of which is read in one step."""
JSON_VALUES_MAX = 50_000
"""The limit of `parse_in_steps` for the values of a text in JSON, which are freed in one step."""
_JSON_SPACE = re.compile(r"[ \t\r\n]+")


class Literal(msgspec.Struct, frozen=True, gc=False):
    """A number, boolean, string or heredoc."""

    token: Token


class Items(msgspec.Struct, frozen=True, gc=False):
    """A list of items: a file, or an object."""

    items: tuple[Item, ...]
    brace: str
    """The position of its beginning."""

    @property
    def at(self) -> str:
        """The position that Go reports, which is that of the first item."""
        keys = self.items[0].keys if self.items else ()
        return keys[0].at if keys else self.brace


class Values(msgspec.Struct, frozen=True, gc=False):
    """A list of values."""

    values: tuple[Node, ...]
    at: str


Node: TypeAlias = Literal | Items | Values


class Item(msgspec.Struct, frozen=True, gc=False):
    """`key "a" { ... }` or `key = ...`."""

    keys: tuple[Token, ...]
    value: Node


class _EndOfFile(Exception):
    """The text ends where another item could begin."""


class _Parser:
    def __init__(self, text: str, string_chars_max: int) -> None:
        self._scanner = Scanner(text, string_chars_max)
        self._depth = 0

    def file(self) -> Steps[Items]:
        return (yield from self._items(within=False, at="1:1"))

    @staticmethod
    def _fail(token: Token, reason: str) -> HclError:
        return HclError(f"At {token.at}: {reason}")

    def _items(self, *, within: bool, at: str) -> Steps[Items]:
        scanner, found = self._scanner, list[Item]()
        while True:
            if within:
                closing = scanner.scan().kind is Kind.RBRACE
                scanner.unscan()
                if closing:
                    break
            try:
                found.append((yield from self._item()))
            except _EndOfFile:
                break
            yield
            if scanner.scan().kind is not Kind.COMMA:
                scanner.unscan()
        return Items(tuple(found), at)

    def _item(self) -> Steps[Item]:
        keys, token = yield from self._keys()
        if token.kind is Kind.ASSIGN:
            return Item(keys, (yield from self._value()))
        if token.kind is Kind.LBRACE:
            return Item(keys, (yield from self._object(token)))
        names = " ".join(key.text for key in keys)
        raise self._fail(
            token, f"key '{names}' expected start of object ('{{') or assignment ('=')"
        )

    def _keys(self) -> Steps[tuple[tuple[Token, ...], Token]]:
        """Returns the keys, and the token after them."""
        keys: list[Token] = []
        while True:
            token = self._scanner.scan()
            match token.kind:
                case Kind.IDENT | Kind.STRING:
                    keys.append(token)
                    if len(keys) > _USUAL_KEYS:
                        yield
                    continue
                case Kind.EOF if not keys:
                    raise _EndOfFile
                case Kind.ASSIGN if len(keys) > 1:
                    raise self._fail(token, "nested object expected: LBRACE got: ASSIGN")
                case Kind.ASSIGN if not keys:
                    raise self._fail(token, "no object keys found!")
                case Kind.LBRACE if not keys:
                    raise self._fail(token, "expected: IDENT | STRING got: LBRACE")
                case Kind.ASSIGN | Kind.LBRACE | Kind.EOF:
                    return tuple(keys), token
                case Kind.RBRACE if keys:
                    return tuple(keys), token
                case other:
                    raise self._fail(
                        token, f"expected: IDENT | STRING | ASSIGN | LBRACE got: {other.value}"
                    )

    def _value(self) -> Steps[Node]:
        token = self._scanner.scan()
        match token.kind:
            case Kind.NUMBER | Kind.FLOAT | Kind.BOOL | Kind.STRING | Kind.HEREDOC:
                return Literal(token)
            case Kind.LBRACE:
                return (yield from self._object(token))
            case Kind.LBRACK:
                return (yield from self._list(token))
            case Kind.EOF:
                raise _EndOfFile
            case _:
                raise self._fail(token, f"Unknown token: {token.shown()}")

    def _descend(self, token: Token) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise self._fail(token, f"nested deeper than {DEPTH_MAX} levels")

    def _object(self, opening: Token) -> Steps[Items]:
        self._descend(opening)
        found = yield from self._items(within=True, at=opening.at)
        token = self._scanner.scan()
        if token.kind is not Kind.RBRACE:
            raise self._fail(token, f"object expected closing RBRACE got: {token.kind.value}")
        self._depth -= 1
        return found

    def _list(self, opening: Token) -> Steps[Values]:
        self._descend(opening)
        found, need_comma = list[Node](), False
        while True:
            yield
            token = self._scanner.scan()
            if need_comma and token.kind not in {Kind.COMMA, Kind.RBRACK}:
                raise self._fail(
                    token,
                    f"error parsing list, expected comma or list end, got: {token.kind.value}",
                )
            match token.kind:
                case Kind.BOOL | Kind.NUMBER | Kind.FLOAT | Kind.STRING | Kind.HEREDOC:
                    found.append(Literal(token))
                    need_comma = True
                case Kind.COMMA:
                    need_comma = False
                case Kind.LBRACE:
                    found.append((yield from self._object(token)))
                    need_comma = True
                case Kind.LBRACK:
                    found.append((yield from self._list(token)))
                case Kind.RBRACK:
                    self._depth -= 1
                    return Values(tuple(found), opening.at)
                case other:
                    raise self._fail(token, f"unexpected token while parsing list: {other.value}")


def parse(text: str, *, chars_max: int = TEXT_CHARS_MAX) -> Items:
    """Parses HCL or JSON at once. It is for files, so long strings and comments are allowed."""
    return run_to_completion(_parsed(text, chars_max, chars_max, chars_max))


def parse_in_steps(text: str) -> Steps[Items]:
    """Parses HCL, or JSON if the first character is `{`, in short steps. Raises `HclError`."""
    return _parsed(text, TEXT_CHARS_MAX, STRING_CHARS_MAX, JSON_VALUES_MAX)


def _parsed(text: str, chars_max: int, string_chars_max: int, json_values_max: int) -> Steps[Items]:
    if len(text) > chars_max:
        raise HclError(f"{len(text)} characters are too many: at most {chars_max}")
    if not text.lstrip().startswith("{"):
        return (yield from _Parser((yield from _with_unix_lines(text)), string_chars_max).file())
    if sum(map(text.count, "{[,")) > json_values_max:
        raise HclError(f"more than {json_values_max} values in JSON: use HCL, or several policies")
    yield
    parser = _JsonParser(text, TOKEN_FACTOR * string_chars_max)
    return (yield from _flattened((yield from parser.file())))


def _with_unix_lines(text: str) -> Steps[str]:
    parts, start = [], 0
    while start < len(text):
        end = start + _CONVERTED_CHARS
        end += text[end - 1 : end + 1] == "\r\n"
        parts.append(text[start:end].replace("\r\n", "\n"))
        start = end
        yield
    return "".join(parts)


# --- JSON


def _refuse(constant: str) -> Any:
    raise ValueError(f"unexpected token while parsing list: {constant}")


def _json_token(kind: Kind, text: str) -> Token:
    return Token(kind, json.dumps(text) if kind is Kind.STRING else text, text, 0, "-")


class _JsonParser:
    """Reads objects and lists in steps. The standard library decodes all other values."""

    def __init__(self, text: str, token_chars_max: int) -> None:
        self._text, self._at, self._token_chars_max = text, 0, token_chars_max
        self._decode = json.JSONDecoder(
            parse_constant=_refuse,
            parse_int=partial(_json_token, Kind.NUMBER),
            parse_float=partial(_json_token, Kind.FLOAT),
        ).raw_decode

    def file(self) -> Steps[Items]:
        found = yield from self._value(DEPTH_MAX)
        if self._peek():
            raise self._fail("Extra data")
        assert isinstance(found, Items)
        return found

    def _fail(self, reason: str) -> HclError:
        return HclError(str(json.JSONDecodeError(reason, self._text, self._at)))

    def _peek(self) -> str:
        """Skips white space, and returns the next character; "" at the end."""
        if (space := _JSON_SPACE.match(self._text, self._at)) is not None:
            self._at = space.end()
        return self._text[self._at : self._at + 1]

    def _takes(self, char: str) -> bool:
        is_next = self._peek() == char
        self._at += is_next
        return is_next

    def _value(self, depth: int) -> Steps[Node]:
        if depth == 0:
            raise HclError(f"nested deeper than {DEPTH_MAX} levels")
        if self._takes("["):
            values = yield from self._members("]", partial(self._value, depth - 1))
            return Values(values, "-")
        if self._takes("{"):
            return Items((yield from self._members("}", partial(self._item, depth - 1))), "-")
        return Literal(self._token())

    def _members(self, closing: str, member: Callable[[], Steps[T]]) -> Steps[tuple[T, ...]]:
        found: list[T] = []
        while not self._takes(closing):
            if found and not self._takes(","):
                raise self._fail("Expecting ',' delimiter")
            found += [(yield from member())]
            yield
        return tuple(found)

    def _item(self, depth: int) -> Steps[Item]:
        if self._peek() != '"':
            raise self._fail("Expecting property name enclosed in double quotes")
        key = self._token()
        if not self._takes(":"):
            raise self._fail("Expecting ':' delimiter")
        return Item((key,), (yield from self._value(depth)))

    def _token(self) -> Token:
        try:
            value, end = self._decode(self._text, self._at)
        except ValueError as error:
            raise HclError(str(error)) from None
        if end - self._at > self._token_chars_max:
            raise self._fail(f"value of more than {self._token_chars_max} characters")
        self._at = end
        match value:
            case Token():
                return value
            case bool():
                return _json_token(Kind.BOOL, str(value).lower())
            case _:
                return _json_token(Kind.STRING, value or "")  # as in Go, null is an empty string


def _flattened(list_: Items) -> Steps[Items]:
    """Turns objects that contain only objects into items with several keys, as in HCL."""
    found: list[Item] = []
    waiting = list(list_.items)
    while waiting:
        item = waiting.pop()
        yield
        inner = yield from _inner_objects(item)
        if inner:
            waiting += inner
        else:
            value = item.value
            if isinstance(value, Items):
                value = yield from _flattened(value)
            found.append(Item(item.keys, value))
    return Items(tuple(reversed(found)), list_.brace)


def _inner_objects(item: Item) -> Steps[list[Item]]:
    value = item.value
    if isinstance(value, Items) and all(isinstance(inner.value, Items) for inner in value.items):
        return (
            yield from mapped(value.items, lambda inner: Item(item.keys + inner.keys, inner.value))
        )
    if isinstance(value, Values) and all(isinstance(inner, Items) for inner in value.values):
        return (yield from mapped(value.values, partial(Item, item.keys)))
    return []
