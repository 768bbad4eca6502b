"""Long JSON answers, which are encoded in steps and in portions that are never joined.

An answer is a tree: plain data as the views return it, with `Rows` in place of each list or map
that may be long. The bytes are the same as those of `to_json` for the whole tree.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain
from typing import Any, Generic, TypeAlias, TypeVar

import msgspec

from proconsul.domain.bounds import size_of
from proconsul.domain.golang.json import encoded, escaped, free_form
from proconsul.util.steps import SORTED_CHARS_MAX, Steps, Tally, mapped, ordered

T = TypeVar("T")

Portions: TypeAlias = tuple[bytes, ...]
"""An encoded body."""

FEW_ROWS = 64
LIGHT_BYTES = 256 * 1024
PORTION_BYTES = 32 * 1024
STEP_BYTES = 64 * 1024
"""How much is shown and encoded in one step. A heavier row has steps of its own."""
HEAVY = 1 << 30
"""The weight of a row that is too large to be weighed."""
VALUE_BYTES = 128
"""The weight of a free-form value. It may have a single byte, but is converted and indented by itself."""
_SPLIT_LEVELS_MAX = 40
"""Free-form data are not split below this level. Only servers of Consul accept data that are so deep."""
_STEP_ROWS = 32
"""The most rows in one step, however light they are."""
_STEP_PIECES = 256
"""The most pieces that are written in one step, however short they are."""
_COMPARED_ROWS = 8
"""Rows that are compared in one uninterrupted call. Each may be a key's value of 512 KiB."""
_packer = msgspec.msgpack.Encoder()


def packed_bytes(row: object) -> int:
    """Returns the size of a row in msgpack. That is fast to find out, and includes all nested values."""
    try:
        return len(_packer.encode(row))
    except (UnicodeEncodeError, OverflowError):  # msgpack has no form for it
        return HEAVY


def costly_bytes(row: object) -> int:
    """Weighs a row that is shown value by value in Python, which takes eight times as long as usual."""
    return 8 * packed_bytes(row)


def values_bytes(value: object) -> int:
    """Returns what the values in free-form data weigh in addition to their bytes."""
    size = size_of(value, STEP_BYTES // VALUE_BYTES)
    if size.values > _STEP_ROWS and size.chars > SORTED_CHARS_MAX:
        return HEAVY  # the keys of a map may be too long to be sorted at once
    weight = VALUE_BYTES * size.values
    return HEAVY if weight > STEP_BYTES else weight  # counting has stopped early


class Rows(Generic[T]):
    """A list, or a map by name, whose rows are shown by `view`. It is called with parts of them."""

    __slots__ = ("content", "split", "view", "weigh")

    def __init__(
        self,
        content: Sequence[T] | Mapping[str, T],
        view: Callable[[Any], Any],
        *,
        weigh: Callable[[T], int] = packed_bytes,
        split: Callable[[T], Any] | None = None,
    ) -> None:
        """`weigh` returns about how many bytes a row has.

        `split` shows a row as a tree. It is needed if a single row may be too heavy for one step.
        """
        self.content, self.view, self.weigh, self.split = content, view, weigh, split


_APART = (Rows, dict, bytes)
"""A map with such a value is written field by field. That saves formatting and copying a key's long value."""


def trees(
    content: Sequence[T], split: Callable[[T], Any], weigh: Callable[[T], int] = lambda _: HEAVY
) -> Rows[T]:
    """Returns a list whose rows `split` shows as trees."""
    return Rows(content, each(lambda row: plain(split(row))), weigh=weigh, split=split)


def free_form_tree(value: Any, view: Callable[[Any, int], Any] = free_form, depth: int = 0) -> Any:
    """Returns `view(value, depth)` as a tree, in which lists and maps with many values are `Rows`."""
    if depth > _SPLIT_LEVELS_MAX or values_bytes(value) < HEAVY:
        return view(value, depth)
    return Rows(
        value,
        lambda part: view(part, depth),
        weigh=lambda item: packed_bytes(item) + values_bytes(item),
        split=lambda item: free_form_tree(item, view, depth + 1),
    )


def each(show: Callable[[T], Any]) -> Callable[[Iterable[T]], list[Any]]:
    """Returns a `view` that shows rows one by one."""
    return lambda part: [show(row) for row in part]


def each_by_name(show: Callable[[T], Any]) -> Callable[[Mapping[str, T]], dict[str, Any]]:
    """Does the same for a map."""
    return lambda part: {name: show(row) for name, row in part.items()}


def is_few(tree: Any) -> bool:
    """Returns True if all lists and maps in the tree together have few enough rows to be encoded at once."""
    return row_count(tree) <= FEW_ROWS


def row_count(tree: Any) -> int:
    """Returns the number of rows in all lists and maps of the tree."""
    if isinstance(tree, Rows):
        return len(tree.content)
    return sum(map(row_count, tree.values())) if isinstance(tree, dict) else 0


def short_json(tree: Any) -> bytes | None:
    """Returns the JSON of a tree with few rows, or None if they are too heavy to be encoded at once."""
    if any(total > LIGHT_BYTES for total in accumulate(_weights(tree))):
        return None
    data = encoded(plain(tree))
    return escaped(data) if len(data) <= 2 * LIGHT_BYTES else None  # weights are only estimates


def _weights(tree: Any) -> Iterable[int]:
    if isinstance(tree, Rows):
        content = tree.content
        return map(tree.weigh, content.values() if isinstance(content, Mapping) else content)
    return chain.from_iterable(map(_weights, tree.values())) if isinstance(tree, dict) else ()


def plain(tree: Any) -> Any:
    """Returns the whole tree as plain data."""
    if isinstance(tree, Rows):
        content = tree.content
        return tree.view(dict(sorted(content.items())) if isinstance(content, Mapping) else content)
    if isinstance(tree, dict):
        return {name: plain(value) for name, value in tree.items()}
    return tree


def long_json(tree: Any, tally: Tally | None = None, *, pretty: bool = False) -> Steps[Portions]:
    """Encodes `plain(tree)` like `to_json`, in portions. `pretty` formats it like `indented`."""
    body = _Body(tally or Tally())
    yield from _write(body, tree, b"\n" if pretty else b"")
    if pretty:
        yield from body.add(b"\n")
    return body.finished()


class _Body:
    """Collects the pieces of a body and joins them to portions."""

    def __init__(self, tally: Tally) -> None:
        self._tally = tally
        self._portions: list[bytes] = []
        self._pieces: list[bytes] = []
        self._size = 0

    def add(self, piece: bytes) -> Steps[None]:
        """Adds a piece. It takes a step for each portion, because escaping may be slow."""
        at = 0
        while (end := at + PORTION_BYTES - self._size) < len(piece):
            while end < len(piece) and piece[end] & 0xC0 == 0x80:  # within a character
                end += 1
            self._pieces.append(piece[at:end])
            self._cut()
            at = end
            yield
        self._pieces.append(piece[at:])
        self._size += len(piece) - at
        if len(self._pieces) % _STEP_PIECES == 0:
            yield

    def _cut(self) -> None:
        self._portions.append(escaped(b"".join(self._pieces)))
        self._tally.size += len(self._portions[-1])
        self._pieces, self._size = [], 0

    def finished(self) -> Portions:
        if self._size:
            self._cut()
        return tuple(self._portions)


def _write(body: _Body, tree: Any, newline: bytes) -> Steps[None]:
    """Writes a tree. `newline` is a line break with its indentation, or empty for compact JSON."""
    if isinstance(tree, Rows):
        yield from _write_rows(body, tree, newline)
    elif isinstance(tree, dict) and any(isinstance(value, _APART) for value in tree.values()):
        inner = newline and newline + b"    "
        separator = b"{"
        for name, value in tree.items():
            yield from body.add(separator + inner + _label(name, newline))
            yield from _write(body, value, inner)
            separator = b","
        yield from body.add(newline + b"}")
    else:
        yield from body.add(_value(tree, newline))


def _write_rows(body: _Body, rows: Rows[Any], newline: bytes) -> Steps[None]:
    content, names = rows.content, None
    separator, end = (b"{", b"}") if isinstance(content, Mapping) else (b"[", b"]")
    if isinstance(content, Mapping):
        names = yield from ordered(list(content))
        content = yield from mapped(names, content.__getitem__)
    inner = newline and newline + b"    "
    for first, last, is_heavy in _parts(content, rows.weigh):
        if is_heavy and rows.split is not None:
            yield from body.add(
                separator + inner + (_label(names[first], newline) if names else b"")
            )
            yield  # otherwise all levels of a deep tree would be weighed in one step
            yield from _write(body, rows.split(content[first]), inner)
        else:
            part = content[first:last]
            shown = rows.view(dict(zip(names[first:last], part, strict=True)) if names else part)
            yield from body.add(separator + _value(shown, newline)[1 : -1 - len(newline)])
        separator = b","
        yield
    yield from body.add(newline + end if content else separator + end)


def _label(name: str, newline: bytes) -> bytes:
    return encoded(name) + (b": " if newline else b":")


def _value(value: Any, newline: bytes) -> bytes:
    data = encoded(value)
    if not newline or isinstance(value, bytes):
        return data
    return msgspec.json.format(data, indent=4).replace(b"\n", newline)


def _parts(rows: Sequence[T], weigh: Callable[[T], int]) -> Iterator[tuple[int, int, bool]]:
    """Yields where the rows of each step begin and end, and whether they are a single heavy row."""
    first = total = 0
    for at, weight in enumerate(map(weigh, rows)):
        if at > first and (total + weight > STEP_BYTES or at - first == _STEP_ROWS):
            yield first, at, total > STEP_BYTES
            first, total = at, 0
        total += weight
    if rows:
        yield first, len(rows), total > STEP_BYTES


def same(left: Any, right: Any) -> Steps[bool]:
    """Computes `one == other`, in steps for lists, maps and tuples of them."""
    if left is right:
        return True
    if type(left) is not type(right) or not isinstance(left, (list, dict, tuple)):
        return bool(left == right)
    if len(left) != len(right):
        return False
    if isinstance(left, tuple):
        for mine, theirs in zip(left, right, strict=True):
            if not (yield from same(mine, theirs)):
                return False
            yield
        return True
    if isinstance(left, dict):
        names = list(left)
        for at in range(0, len(names), FEW_ROWS):
            if any(left[name] != right.get(name) for name in names[at : at + FEW_ROWS]):
                return False
            yield
        return True
    for at in range(0, len(left), _COMPARED_ROWS):
        if left[at : at + _COMPARED_ROWS] != right[at : at + _COMPARED_ROWS]:
            return False
        yield
    return True
