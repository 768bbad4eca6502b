"""The JSON of responses. A handler marks lists that grow with the state as `Rows`, for encoding in batches.

`Rows` and `Row` may be the whole document, or fields of a dict at its top level. The bytes are the same as
those of `to_json` for the converted document.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

import msgspec

from proconsul.domain.golang.json import to_json
from proconsul.runtime.encoder import encode_batches

_INDENT = b"    "


class Rows(msgspec.Struct, frozen=True):
    """A list, or a map that is shown in the order of its keys. `view` converts one row to its JSON form.

    A cached body is reused only for the same `view` object, so cached responses must not use lambdas.
    """

    content: Collection[Any]
    view: Callable[[Any], Any] | None = None


class Row(msgspec.Struct, frozen=True):
    """A single value whose `view` is called only if the body is not cached."""

    content: Any
    view: Callable[[Any], Any]


_LAZY = frozenset({Rows, Row})


def is_lazy(document: Any) -> bool:
    """Returns True if the document is or has `Rows` or a `Row`."""
    if isinstance(document, dict):
        return not _LAZY.isdisjoint(map(type, document.values()))
    return type(document) in _LAZY


def count_rows(document: Any) -> int:
    """Returns the length of all `Rows` in the document together."""
    fields = document.values() if isinstance(document, dict) else (document,)
    return sum(len(field.content) for field in fields if isinstance(field, Rows))


def encode_json(document: Any, *, pretty: bool = False) -> Iterator[bytes]:
    """Yields the JSON, one batch of rows at a time. `pretty` indents it, and ends it with a newline."""
    newline, inner, colon = (b"\n", b"\n" + _INDENT, b": ") if pretty else (b"", b"", b":")
    if isinstance(document, dict) and is_lazy(document):
        separator = b"{"
        for name, value in document.items():
            yield separator + inner + to_json(name) + colon
            yield from _encode_field(value, inner)
            separator = b","
        yield newline + b"}"
    else:
        yield from _encode_field(document, newline)
    if pretty:
        yield newline


def _encode_field(value: Any, newline: bytes) -> Iterator[bytes]:
    """`newline` is a line break with the present indentation, or empty for compact JSON."""
    if not isinstance(value, Rows):
        yield _format(value.view(value.content) if isinstance(value, Row) else value, newline)
        return
    view, is_map = value.view, isinstance(value.content, Mapping)

    def encode(batch: Any) -> bytes:
        if view is not None:
            batch = (
                {key: view(row) for key, row in batch.items()} if is_map else [*map(view, batch)]
            )
        return _format(batch, newline)[1 : -1 - len(newline)]  # without its brackets

    separator, end = (b"{", b"}") if is_map else (b"[", b"]")
    for data in encode_batches(value.content, encode):
        yield separator + data
        separator = b","
    yield newline + end if value.content else separator + end


def _format(value: Any, newline: bytes) -> bytes:
    data = to_json(value)
    return (
        msgspec.json.format(data, indent=len(_INDENT)).replace(b"\n", newline) if newline else data
    )
