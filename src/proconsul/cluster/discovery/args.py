"""Reads and writes `provider=... key=val` strings exactly like hashicorp/go-discover's `Config`.

Keys and values with spaces, quotes, backslashes or equals signs are in double quotes, with the escapes of
Go's string literals (`strconv.Unquote`). The error texts are go-discover's.
"""

import re
from collections.abc import Iterator, Mapping
from enum import Enum, auto

from proconsul.util.errors import ProconsulError
from proconsul.util.goquote import go_unquote

_SPACE = (
    "\t\n\v\f\r \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a"
    "\u2028\u2029\u202f\u205f\u3000"
)
"""The characters that Go's `strings.TrimSpace` removes."""

_TOKEN = re.compile(r'=|"(?P<quoted>(?:[^"\\]|\\.)*+)(?P<end>.?)|[^= ]+', re.DOTALL)
_SECRET_WORDS = ("access_key", "api_key", "credential", "passw", "secret", "token")
_NO_SECRETS = frozenset({"credentials_file"})

_HIDDEN = "<hidden>"


class ArgsError(ProconsulError):
    """The string is malformed."""


class _Item(Enum):
    TEXT = auto()
    EQUAL = auto()
    ERROR = auto()


def parse(text: str) -> dict[str, str]:
    """Returns the arguments in order; none for an empty string. Raises `ArgsError`."""
    args: dict[str, str] = {}
    tokens = _tokens(text.strip(_SPACE))
    key = ""
    for first in tokens:
        key = _key(*first, key, args)
        if next(tokens, None) != (_Item.EQUAL, ""):
            raise ArgsError(f"{key}: missing '='")
        match next(tokens, None):
            case (_Item.TEXT, value):
                args[key] = value
            case (_Item.ERROR, problem):
                raise ArgsError(f"{key}: {problem}")
            case _:
                raise ArgsError(f"{key}: missing value")
    return args


def is_secret(key: str) -> bool:
    """Returns True if the argument's value must not be shown. Checks for words, to catch misspelt keys."""
    name = key.lower()
    return name not in _NO_SECRETS and any(word in name for word in _SECRET_WORDS)


def render(args: Mapping[str, str], *, hide_secrets: bool = False) -> str:
    """Returns the string for `parse`: first `provider`, then the others by key, without empty values."""
    keys = ["provider", *sorted(key for key in args if key != "provider")]
    shown = {k: _HIDDEN if hide_secrets and is_secret(k) else args.get(k, "") for k in keys}
    return " ".join(f"{_quote(k)}={_quote(v)}" for k, v in shown.items() if v)


def describe(entry: str) -> str:
    """Returns a configured entry for logs, without the values of secrets."""
    try:
        return render(parse(entry), hide_secrets=True)
    except ArgsError:
        return "provider=... (malformed)"


def _key(item: _Item, value: str, before: str, args: Mapping[str, str]) -> str:
    if item is _Item.TEXT:
        if value in args:
            raise ArgsError(f"{value}: duplicate key")
        return value
    if not value:
        raise ArgsError(
            f"{before}: - equals in key's value, enclosing double-quote needed "
            f'{before}="value-with-=-symbol"'
        )
    raise ArgsError(f"{before}: error with key=value pair {value}")


def _tokens(text: str) -> Iterator[tuple[_Item, str]]:
    """Yields the kind and the value of each token. The value of an error is its message."""
    for token in _TOKEN.finditer(text):
        if token[0] == "=":
            yield _Item.EQUAL, ""
        elif token["quoted"] is None:
            yield _Item.TEXT, token[0].strip(_SPACE)
        elif token["end"] != '"':
            yield (
                _Item.ERROR,
                "unterminated escape sequence" if token["end"] else "unbalanced quotes",
            )
        elif (value := go_unquote(token["quoted"], '"')) is None:
            yield _Item.ERROR, "invalid syntax"
        else:
            yield _Item.TEXT, value


def _quote(text: str) -> str:
    if not any(char in ' "\\=' for char in text):
        return text
    out = ['"']
    for char in text:
        if char in '"\\':
            out.append("\\" + char)
        elif char.isprintable():
            out.append(char)
        else:
            out.extend(f"\\x{byte:02x}" for byte in char.encode("utf-8", "surrogateescape"))
    return "".join([*out, '"'])
