"""Parses JSON with the errors and the tolerance of Go's `encoding/json`.

The number of values is limited, because three bytes (`{},`) become an object of a hundred. The text itself is
parsed in one call, so callers must also limit its size.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any

import msgspec

from proconsul.util.errors import ProconsulError
from proconsul.util.nesting import is_deeper
from proconsul.util.steps import ROWS_PER_STEP, Steps, finished

VALUES_MAX = 50_000
"""The limit for lists, maps and their items in one text. The largest real config entries have a tenth of
it."""
NESTING_MAX = 32
"""The limit for nested lists and maps. Data in the log must be readable on every server, however deep its
stack is at that moment. Nothing in Consul has half as many levels."""
_SURROGATE = re.compile("[\ud800-\udfff]")


class GoDecodeError(ProconsulError):
    """The body cannot be decoded. The text is Go's."""


def parse_json(body: bytes) -> Any:
    """Returns the first JSON value in `body`. As in Go, the rest is ignored.

    Raises `GoDecodeError`, also for more than `VALUES_MAX` values or `NESTING_MAX` levels.
    """
    return finished(json_steps(body))


def json_steps(body: bytes) -> Steps[Any]:
    """Does the same as `parse_json`, in steps."""
    _check_values(body)
    yield
    value = yield from _decoded(body)
    yield
    if body.count(b"{") + body.count(b"[") > NESTING_MAX and is_deeper(value, NESTING_MAX):
        raise GoDecodeError("exceeded max depth")
    return value


def _decoded(body: bytes) -> Steps[Any]:
    if not body.strip():
        raise GoDecodeError("EOF")
    try:
        return msgspec.json.decode(body)
    except RecursionError:
        raise GoDecodeError("exceeded max depth") from None
    except msgspec.MsgspecError as error:
        reason = str(error)
    except UnicodeDecodeError:
        reason = ""  # Go replaces bytes that are not UTF-8, and so does the slower code below
    if "truncated" in reason:
        raise GoDecodeError("unexpected EOF")
    yield
    text = body.decode("utf-8", "replace").lstrip()
    try:
        value = json.JSONDecoder().raw_decode(text)[0]
    except json.JSONDecodeError as error:
        found = text[error.pos : error.pos + 1]
        if not found:
            raise GoDecodeError("unexpected EOF") from None
        raise GoDecodeError(f"invalid character {found!r} looking for beginning of value") from None
    except (ValueError, RecursionError):
        raise GoDecodeError("invalid JSON") from None
    yield
    return (
        yield from _converted(
            value, _whole, lambda item: _whole(item) if isinstance(item, str) else item
        )
    )


def is_unset(key: str, value: Any) -> bool:
    """Returns True if a Go program wrote this field only because it writes all fields of a struct.

    Go's encoder writes names that begin with a capital letter.
    """
    return not value and key[:1].isupper()


def _check_values(body: bytes) -> None:
    """Raises an error if there may be too many values. Punctuation in texts counts, too."""
    if len(body) > VALUES_MAX and sum(map(body.count, (b",", b"[", b"{"))) > VALUES_MAX:
        raise GoDecodeError(f"more than {VALUES_MAX} values in one request")


def _converted(value: Any, text: Callable[[str], str], scalar: Callable[[Any], Any]) -> Steps[Any]:
    """Applies `text` to the keys of maps, and `scalar` to all values that are neither lists nor maps."""
    if isinstance(value, list):
        items = []
        for at, item in enumerate(value):
            if not at % ROWS_PER_STEP:
                yield
            items.append((yield from _converted(item, text, scalar)))
        return items
    if isinstance(value, dict):
        found = {}
        for at, (key, item) in enumerate(value.items()):
            if not at % ROWS_PER_STEP:
                yield
            found[text(key)] = yield from _converted(item, text, scalar)
        return found
    return scalar(value)


def _whole(text: str) -> str:
    r"""Replaces escapes like `\ud800`, which are half a character, as Go does."""
    return _SURROGATE.sub("\N{REPLACEMENT CHARACTER}", text)


def float_steps(value: Any) -> Steps[Any]:
    """Converts free-form data like Go, where all numbers are float64, and 1 and 1.0 stay different."""
    return _converted(value, str, _float)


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
