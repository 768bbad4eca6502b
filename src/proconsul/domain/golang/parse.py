"""Parses JSON with the errors and the tolerance of Go's `encoding/json`.

The number of values is limited, because three bytes (`{},`) become an object of a hundred. A number, and a
document with few values, are parsed in one call, so callers must also limit the size.
"""

from __future__ import annotations

import json
import re
from json.decoder import scanstring  # type: ignore[attr-defined]  # public, but not in typeshed
from typing import Any

import msgspec

from proconsul.util.errors import ProconsulError
from proconsul.util.nesting import nesting_of
from proconsul.util.steps import ROWS_PER_STEP, Steps, run_to_completion

VALUES_MAX = 50_000
"""The limit for lists, maps and their items in one text. The largest real config entries have a tenth of
it."""
VALUES_AT_ONCE_MAX = 4096
"""Up to this many values are parsed in one call, which takes about a millisecond."""
_SHORT_BYTES, _VALUES_OF_LONG_TEXT_MAX = 128 * 1024, 32
"""A text above `_SHORT_BYTES` is parsed at once only if it has few values, since long integers are slow."""
_COUNTED_AT_ONCE_BYTES = 4096
"""Counting the punctuation of a shorter text is not worth a step of its own."""
NESTING_MAX = 32
"""The limit for nested lists and maps. Data in the log must be readable on every server, however deep its
stack is at that moment. Nothing in Consul has half as many levels."""
_NOT_SPACE = re.compile(r"[^ \t\r\n]")
_PLAIN_TEXT = re.compile(r'"[^"\\\x00-\x1f]{0,4096}+"')
_PART_OF_TEXT = re.compile(
    r"""(?:
        [^"\\\x00-\x1f]{1,64}+
        | \\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}  # two halves of one character
        | \\u[0-9a-fA-F]{4}
        | \\["\\/bfnrt]
    ){1,1024}+""",
    re.VERBOSE,
)
"""Matches the next valid part of a JSON string, up to 64 KiB. A part never ends within an escape."""
_DECODER = msgspec.json.Decoder(float_hook=float)
"""Uses Python's `float`, because msgspec takes 25 times as long for a number like `9e307`."""
_SURROGATE = re.compile("[\ud800-\udfff]")


class GoDecodeError(ProconsulError):
    """The body cannot be decoded. The text is Go's."""


def parse_json(body: bytes) -> Any:
    """Returns the first JSON value in `body`. As in Go, the rest is ignored.

    Raises `GoDecodeError`, also for more than `VALUES_MAX` values or `NESTING_MAX` levels.
    """
    return run_to_completion(json_steps(body))


def punctuation(body: bytes) -> tuple[int, int]:
    """Returns upper bounds for the number of lists and maps in a JSON text, and for that of its values."""
    containers = body.count(b"{") + body.count(b"[")
    return containers, containers + body.count(b",")  # punctuation in texts counts, too


def json_steps(body: bytes) -> Steps[Any]:
    """Does the same as `parse_json`, in steps."""
    containers, values = punctuation(body)
    if values > VALUES_MAX:
        raise GoDecodeError(f"more than {VALUES_MAX} values in one request")
    if not body.strip():
        raise GoDecodeError("EOF")
    if len(body) > _COUNTED_AT_ONCE_BYTES:
        yield
    if values <= (VALUES_AT_ONCE_MAX if len(body) <= _SHORT_BYTES else _VALUES_OF_LONG_TEXT_MAX):
        try:
            value = _DECODER.decode(body)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            if "truncated" in str(error):
                raise GoDecodeError("unexpected EOF") from None
        else:
            if containers > NESTING_MAX and nesting_of(value).levels > NESTING_MAX:
                raise GoDecodeError("exceeded max depth")
            return value
        yield
    return (yield from _Parser(body.decode("utf-8", "replace")).value(NESTING_MAX))


class _Parser:
    """Parses in steps, for texts that are too long for one call of `msgspec`, or that it refuses.

    Like Go, it ignores what follows the first value, and replaces bytes that are not UTF-8.
    """

    def __init__(self, text: str) -> None:
        self._text, self._at, self._count = text, 0, 0
        self._scalars = json.JSONDecoder()

    def value(self, levels: int) -> Steps[Any]:
        """Returns the next value, which may have at most `levels` levels of lists and maps."""
        self._count += 1
        if not self._count % ROWS_PER_STEP:
            yield
        if (opening := self._peek()) == '"':
            return (yield from self._string())
        if opening not in "[{":
            return self._scalar()
        if not levels:
            raise GoDecodeError("exceeded max depth")
        self._at += 1
        closing, found = ("]", list[Any]()) if opening == "[" else ("}", dict[str, Any]())
        if self._peek() == closing:
            self._at += 1
            return found
        while True:
            if isinstance(found, list):
                found.append((yield from self.value(levels - 1)))
            else:
                key = yield from self._key()
                found[key] = yield from self.value(levels - 1)
            if self._take("," + closing) == closing:
                return found

    def _key(self) -> Steps[str]:
        if self._peek() != '"':
            raise self._invalid(self._at)
        key = yield from self._string()
        self._take(":")
        return key

    def _string(self) -> Steps[str]:
        if plain := _PLAIN_TEXT.match(self._text, self._at):
            self._at = plain.end()
            return plain[0][1:-1]
        parts = []
        self._at += 1
        while part := _PART_OF_TEXT.match(self._text, self._at):
            self._at = part.end()
            parts.append(_whole(self._scalars.decode(f'"{part[0]}"')))
            yield
        self._scalar(is_in_string=True)  # the closing quote, or the error that Go would report
        return "".join(parts)

    def _scalar(self, *, is_in_string: bool = False) -> Any:
        read = scanstring if is_in_string else self._scalars.raw_decode
        try:
            value, self._at = read(self._text, self._at)
        except json.JSONDecodeError as error:
            is_open = error.msg.startswith("Unterminated")
            raise self._invalid(len(self._text) if is_open else error.pos) from None
        except ValueError:
            raise GoDecodeError("invalid JSON") from None
        return value

    def _peek(self) -> str:
        """Skips white space, and returns the next character."""
        found = _NOT_SPACE.search(self._text, self._at)
        if found is None:
            raise GoDecodeError("unexpected EOF")
        self._at = found.start()
        return found[0]

    def _take(self, allowed: str) -> str:
        if (found := self._peek()) not in allowed:
            raise self._invalid(self._at)
        self._at += 1
        return found

    def _invalid(self, at: int) -> GoDecodeError:
        if at >= len(self._text):
            return GoDecodeError("unexpected EOF")
        return GoDecodeError(f"invalid character {self._text[at]!r} looking for beginning of value")


def is_unset(key: str, value: Any) -> bool:
    """Returns True if a Go program wrote this field only because it writes all fields of a struct.

    Go's encoder writes names that begin with a capital letter.
    """
    return not value and key[:1].isupper()


def _whole(text: str) -> str:
    r"""Replaces escapes like `\ud800`, which are half a character, as Go does."""
    return text if text.isascii() else _SURROGATE.sub("\N{REPLACEMENT CHARACTER}", text)


def float_steps(value: Any) -> Steps[Any]:
    """Converts free-form data like Go, where all numbers are float64, and 1 and 1.0 stay different."""
    if isinstance(value, list):
        items = []
        for at, item in enumerate(value):
            if not at % ROWS_PER_STEP:
                yield
            items.append((yield from float_steps(item)))
        return items
    if isinstance(value, dict):
        found = {}
        for at, (key, item) in enumerate(value.items()):
            if not at % ROWS_PER_STEP:
                yield
            found[key] = yield from float_steps(item)
        return found
    return _float(value)


def _float(value: Any) -> Any:
    if not isinstance(value, int) or isinstance(value, bool):
        return value
    try:
        return float(value)
    except OverflowError:
        raise GoDecodeError(
            f"json: cannot unmarshal number {value} into Go value of type float64"
        ) from None


def kind_of(value: Any) -> str:
    """Returns the name that Go's JSON decoder has for the type of a value."""
    kinds = {bool: "bool", int: "number", float: "number", str: "string", list: "array"}
    return kinds.get(type(value), "object")
