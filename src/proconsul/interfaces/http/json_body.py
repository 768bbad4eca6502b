"""The JSON of responses. A handler marks lists that grow with the state as `Rows`, for encoding in batches.

`Rows` and `Row` may be the whole document, or fields of a dict at its top level. The bytes are the same as
those of `to_json` for the converted document.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import batched, chain
from typing import Any

import msgspec

from proconsul.domain.catalog.types import runs_by_size
from proconsul.domain.golang.json import escape_html, fields_of, to_json, unescaped_json
from proconsul.runtime.encoder import BATCH_ROWS_MAX, CHUNK_BYTES, join_batches

_INDENT = b"    "


class Rows(msgspec.Struct, frozen=True):
    """A list, or a map that is shown in the order of its keys. `view` converts one row to its JSON form.

    A cached body is reused only for the same `view` object, so cached responses must not use lambdas.
    """

    content: Collection[Any]
    view: Callable[[Any], Any] | None = None
    size: Callable[[Any], int] | None = None
    """Returns the length of the strings and bytes in a row of a list, so that small rows share a call."""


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
    if isinstance(document, dict):
        return sum(len(field.content) for field in document.values() if isinstance(field, Rows))
    return len(document.content) if isinstance(document, Rows) else 0


def encode_json(document: Any, *, pretty: bool = False, newline: bool = True) -> Iterator[bytes]:
    """Yields the JSON, one batch of rows at a time. `newline` ends `pretty` output with a line break."""
    encode = _encode_rows if isinstance(document, Rows) else _encode
    parts = encode(document, b"\n" if pretty else b"")
    return chain(parts, (b"\n",)) if pretty and newline else parts


def lists_as_rows(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a document in which all lists among `fields` are encoded in batches."""
    return {
        name: Rows(value) if isinstance(value, list) else value for name, value in fields.items()
    }


def report_as_rows(report: msgspec.Struct) -> dict[str, Any]:
    """Returns the fields of a report as a document whose lists are encoded in batches."""
    return lists_as_rows(fields_of(report))


def _encode(value: Any, newline: bytes) -> Iterator[bytes]:
    """`newline` is a line break with the present indentation, or empty for compact JSON."""
    if isinstance(value, Rows):
        yield from _encode_rows(value, newline)
    elif isinstance(value, dict) and is_lazy(value):
        separator = b"{"
        inner = newline and newline + _INDENT
        for name, field in value.items():
            yield separator + inner + to_json(name) + (b": " if newline else b":")
            yield from _encode(field, inner)
            separator = b","
        yield newline + b"}"
    else:
        shown = value.view(value.content) if isinstance(value, Row) else value
        yield _format(unescaped_json(shown), newline)


def _encode_rows(rows: Rows, newline: bytes) -> Iterator[bytes]:
    content = rows.content
    is_map = not isinstance(content, list) and isinstance(content, Mapping)
    inner = newline and newline + _INDENT
    start, end = (b"{", b"}") if is_map else (b"[", b"]")
    separator = start
    for are_large, run in [(False, content)] if is_map else runs_by_size(content):
        if are_large and rows.view is not None:
            for shown in map(rows.view, run):
                fields = shown if isinstance(shown, dict) else fields_of(shown)
                yield separator + inner
                yield from _encode(lists_as_rows(fields), inner)
                separator = b","
        else:
            for batch in _map_batches(rows, run) if is_map else _list_batches(rows, run):
                data = _format(start + batch + end, newline)
                yield separator + data[1 : -1 - len(newline)]  # without its brackets
                separator = b","
    yield newline + end if content else separator + end


def _map_batches(rows: Rows, run: Any) -> Iterator[bytes]:
    pairs = ({key: rows.view(run[key]) if rows.view else run[key]} for key in sorted(run))
    return join_batches((unescaped_json(pair)[1:-1] for pair in pairs), b",")


def _list_batches(rows: Rows, run: Iterable[Any]) -> Iterator[bytes]:
    """msgspec cannot stop at a limit, so one call gets several rows only if they are known to be small."""
    return _sized_batches(rows, run, rows.size) if rows.size else _row_by_row(rows, run)


def _sized_batches(rows: Rows, run: Iterable[Any], size: Callable[[Any], int]) -> Iterator[bytes]:
    for batch in batched(run, BATCH_ROWS_MAX, strict=False):
        if sum(map(size, batch)) <= CHUNK_BYTES:
            yield unescaped_json(list(map(rows.view, batch)) if rows.view else batch)[1:-1]
        else:
            yield from _row_by_row(rows, batch)


def _row_by_row(rows: Rows, run: Iterable[Any]) -> Iterator[bytes]:
    return join_batches(map(unescaped_json, map(rows.view, run) if rows.view else run), b",")


def _format(unescaped: bytes, newline: bytes) -> bytes:
    data = escape_html(unescaped)
    return (
        msgspec.json.format(data, indent=len(_INDENT)).replace(b"\n", newline) if newline else data
    )
