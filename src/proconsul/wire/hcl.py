"""Parses version 1 of HCL, the language of ACL policies and configuration files
(`github.com/hashicorp/hcl` v1: scanner, parser).

All servers of a quorum must read a policy in the same way, including Consul's. Items therefore keep their
order and their repetitions (a rule that is written twice is two rules), and errors have Go's texts and
positions.

Raises only `HclError`. Length and nesting are limited.

Escaped bytes in a string are read as UTF-8. A byte that is no part of UTF-8 becomes the character with its
number, whereas Consul keeps the byte.
"""

import json
from functools import partial
from typing import Any

import msgspec

from proconsul.wire.hcl_scanner import HclError, HclScanner, Token, TokenKind

__all__ = [
    "HclError",
    "HclNode",
    "Item",
    "Items",
    "Literal",
    "Token",
    "TokenKind",
    "Values",
    "parse",
]  # fmt: skip


TEXT_CHARS_MAX = 1 << 20
"""A policy has a few hundred characters. Reading a text of this length takes about a second."""
DEPTH_MAX = 32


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

    values: tuple[HclNode, ...]
    at: str


type HclNode = Literal | Items | Values


class Item(msgspec.Struct, frozen=True, gc=False):
    """`key "a" { ... }` or `key = ...`."""

    keys: tuple[Token, ...]
    value: HclNode


class _EndOfFile(Exception):
    """The text ends where another item could begin."""


class _Parser:
    def __init__(self, text: str) -> None:
        self._scanner = HclScanner(text)
        self._depth = 0

    def file(self) -> Items:
        return self._items(within=False, at="1:1")

    @staticmethod
    def _fail(token: Token, reason: str) -> HclError:
        return HclError(f"At {token.at}: {reason}")

    def _items(self, *, within: bool, at: str) -> Items:
        scanner = self._scanner
        found: list[Item] = []
        while True:
            if within:
                closing = scanner.scan().kind is TokenKind.RBRACE
                scanner.unscan()
                if closing:
                    break
            try:
                found.append(self._item())
            except _EndOfFile:
                break
            if scanner.scan().kind is not TokenKind.COMMA:
                scanner.unscan()
        return Items(tuple(found), at)

    def _item(self) -> Item:
        keys, token = self._keys()
        if token.kind is TokenKind.ASSIGN:
            return Item(keys, self._value())
        if token.kind is TokenKind.LBRACE:
            return Item(keys, self._object(token))
        # A quoted key without a value is more likely a value without its key, and may be a secret.
        names = " ".join('"..."' if key.kind is TokenKind.STRING else key.text for key in keys)
        raise self._fail(
            token, f"key '{names}' expected start of object ('{{') or assignment ('=')"
        )

    def _keys(self) -> tuple[tuple[Token, ...], Token]:
        """Returns the keys, and the token after them."""
        keys: list[Token] = []
        while True:
            token = self._scanner.scan()
            match token.kind:
                case TokenKind.IDENT | TokenKind.STRING:
                    keys.append(token)
                    continue
                case TokenKind.EOF if not keys:
                    raise _EndOfFile
                case TokenKind.ASSIGN if len(keys) > 1:
                    raise self._fail(token, "nested object expected: LBRACE got: ASSIGN")
                case TokenKind.ASSIGN if not keys:
                    raise self._fail(token, "no object keys found!")
                case TokenKind.LBRACE if not keys:
                    raise self._fail(token, "expected: IDENT | STRING got: LBRACE")
                case TokenKind.ASSIGN | TokenKind.LBRACE | TokenKind.EOF:
                    return tuple(keys), token
                case TokenKind.RBRACE if keys:
                    return tuple(keys), token
                case other:
                    raise self._fail(
                        token, f"expected: IDENT | STRING | ASSIGN | LBRACE got: {other.value}"
                    )

    def _value(self) -> HclNode:
        token = self._scanner.scan()
        match token.kind:
            case (
                TokenKind.NUMBER
                | TokenKind.FLOAT
                | TokenKind.BOOL
                | TokenKind.STRING
                | TokenKind.HEREDOC
            ):
                return Literal(token)
            case TokenKind.LBRACE:
                return self._object(token)
            case TokenKind.LBRACK:
                return self._list(token)
            case TokenKind.EOF:
                raise _EndOfFile
            case _:
                raise self._fail(token, f"Unknown token: {token.shown()}")

    def _descend(self, token: Token) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise self._fail(token, f"nested deeper than {DEPTH_MAX} levels")

    def _object(self, opening: Token) -> Items:
        self._descend(opening)
        found = self._items(within=True, at=opening.at)
        token = self._scanner.scan()
        if token.kind is not TokenKind.RBRACE:
            raise self._fail(token, f"object expected closing RBRACE got: {token.kind.value}")
        self._depth -= 1
        return found

    def _list(self, opening: Token) -> Values:
        self._descend(opening)
        found: list[HclNode] = []
        need_comma = False
        while True:
            token = self._scanner.scan()
            if need_comma and token.kind not in {TokenKind.COMMA, TokenKind.RBRACK}:
                raise self._fail(
                    token,
                    f"error parsing list, expected comma or list end, got: {token.kind.value}",
                )
            match token.kind:
                case (
                    TokenKind.BOOL
                    | TokenKind.NUMBER
                    | TokenKind.FLOAT
                    | TokenKind.STRING
                    | TokenKind.HEREDOC
                ):
                    found.append(Literal(token))
                    need_comma = True
                case TokenKind.COMMA:
                    need_comma = False
                case TokenKind.LBRACE:
                    found.append(self._object(token))
                    need_comma = True
                case TokenKind.LBRACK:
                    found.append(self._list(token))
                case TokenKind.RBRACK:
                    self._depth -= 1
                    return Values(tuple(found), opening.at)
                case other:
                    raise self._fail(token, f"unexpected token while parsing list: {other.value}")


def parse(text: str, *, chars_max: int = TEXT_CHARS_MAX) -> Items:
    """Parses HCL, or JSON if the first character is `{`. Raises `HclError`."""
    if len(text) > chars_max:
        raise HclError(f"{len(text)} characters are too many: at most {chars_max}")
    if text.lstrip().startswith("{"):
        return _flattened(_parse_json(text))
    return _Parser(text.replace("\r\n", "\n")).file()


# --- JSON


def _refuse(constant: str) -> Any:
    raise ValueError(f"unexpected token while parsing list: {constant}")


def _json_token(kind: TokenKind, text: str) -> Token:
    return Token(kind, json.dumps(text) if kind is TokenKind.STRING else text, text, 0, "-")


def _parse_json(text: str) -> Items:
    try:
        value = json.loads(
            text,
            object_pairs_hook=tuple,  # keeps repeated keys
            parse_constant=_refuse,
            parse_int=partial(_json_token, TokenKind.NUMBER),
            parse_float=partial(_json_token, TokenKind.FLOAT),
        )
    except ValueError as error:
        raise HclError(str(error)) from None
    except RecursionError:
        raise HclError(f"nested deeper than {DEPTH_MAX} levels") from None
    root = _json_node(value, DEPTH_MAX)
    assert isinstance(root, Items)
    return root


def _json_node(value: Any, levels: int) -> HclNode:
    if not levels:
        raise HclError(f"nested deeper than {DEPTH_MAX} levels")
    match value:
        case tuple():
            items = (
                Item((_json_token(TokenKind.STRING, key),), _json_node(item, levels - 1))
                for key, item in value
            )
            return Items(tuple(items), "-")
        case list():
            return Values(tuple(_json_node(item, levels - 1) for item in value), "-")
        case Token():
            return Literal(value)
        case bool():
            return Literal(_json_token(TokenKind.BOOL, str(value).lower()))
        case _:
            return Literal(
                _json_token(TokenKind.STRING, value or "")
            )  # as in Go, null is an empty string


def _flattened(list_: Items) -> Items:
    """Turns objects that contain only objects into items with several keys, as in HCL."""
    found: list[Item] = []
    waiting = list(list_.items)
    while waiting:
        item = waiting.pop()
        inner = _inner_objects(item)
        if inner:
            waiting += inner
        else:
            value = item.value
            if isinstance(value, Items):
                value = _flattened(value)
            found.append(Item(item.keys, value))
    return Items(tuple(reversed(found)), list_.brace)


def _inner_objects(item: Item) -> list[Item]:
    value = item.value
    if isinstance(value, Items) and all(isinstance(inner.value, Items) for inner in value.items):
        return [Item(item.keys + inner.keys, inner.value) for inner in value.items]
    if isinstance(value, Values) and all(isinstance(inner, Items) for inner in value.values):
        return [Item(item.keys, inner) for inner in value.values]
    return []
