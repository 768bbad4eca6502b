"""The JSON of responses. A handler marks lists that grow with the state as `Rows`, for encoding in batches.

`Rows` and `Row` may be the whole document, or fields of a dict at its top level. The bytes are the same as
those of `to_json` for the converted document.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import groupby
from typing import Any

import msgspec

from proconsul.domain.catalog import has_many_checks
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
    yield from _encode(document, b"\n" if pretty else b"")
    if pretty:
        yield b"\n"


def lists_as_rows(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a document in which all lists among `fields` are encoded in batches."""
    return {
        name: Rows(value) if isinstance(value, list) else value for name, value in fields.items()
    }


def _encode(value: Any, newline: bytes) -> Iterator[bytes]:
    """`newline` is a line break with the present indentation, or empty for compact JSON."""
    if isinstance(value, Rows):
        yield from _encode_rows(value.content, value.view, newline)
    elif isinstance(value, dict) and is_lazy(value):
        separator, inner = b"{", newline and newline + _INDENT
        for name, field in value.items():
            yield separator + inner + to_json(name) + (b": " if newline else b":")
            yield from _encode(field, inner)
            separator = b","
        yield newline + b"}"
    else:
        yield _format(value.view(value.content) if isinstance(value, Row) else value, newline)


def _encode_rows(
    rows: Collection[Any], view: Callable[[Any], Any] | None, newline: bytes
) -> Iterator[bytes]:
    is_map, inner = isinstance(rows, Mapping), newline and newline + _INDENT

    def encode(batch: Any) -> bytes:
        if view is not None:
            batch = (
                {key: view(row) for key, row in batch.items()} if is_map else [*map(view, batch)]
            )
        return _format(batch, newline)[1 : -1 - len(newline)]  # without its brackets

    separator, end = (b"{", b"}") if is_map else (b"[", b"]")
    for are_large, run in [(False, rows)] if is_map else groupby(rows, has_many_checks):
        if are_large and view is not None:
            for row in run:
                yield separator + inner
                yield from _encode(lists_as_rows(view(row)), inner)
                separator = b","
        else:
            for data in encode_batches(run, encode):
                yield separator + data
                separator = b","
    yield newline + end if rows else separator + end


def _format(value: Any, newline: bytes) -> bytes:
    data = to_json(value)
    return (
        msgspec.json.format(data, indent=len(_INDENT)).replace(b"\n", newline) if newline else data
    )
