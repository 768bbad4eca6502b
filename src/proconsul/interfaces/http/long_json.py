"""Long JSON answers, which are encoded in steps and in portions that are never joined.

An answer is a tree: plain data as the views return it, with `Rows` in place of each list or map
that may be long. The bytes are the same as those of `to_json` for the whole tree.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Generic, TypeAlias, TypeVar

import msgspec

from proconsul.domain.golang.json import encoded, escaped
from proconsul.util.steps import Steps, ordered

T = TypeVar("T")

Portions: TypeAlias = tuple[bytes, ...]
"""An encoded body."""

FEW_ROWS = 64
LIGHT_BYTES = 256 * 1024
PORTION_BYTES = 32 * 1024
_VIEWED_ROWS = 32
_ENCODED_ROWS = 8
"""Rows that are encoded in one uninterrupted call. Each may be a key's value of 512 KiB."""


class Rows(Generic[T]):
    """A list, or a map by name, whose rows are shown by `view`. It is called with parts of them."""

    __slots__ = ("content", "deep", "view", "weigh")

    def __init__(
        self,
        content: Sequence[T] | Mapping[str, T],
        view: Callable[[Any], Any],
        *,
        weigh: Callable[[T], int] | None = None,
        deep: bool = False,
    ) -> None:
        """`weigh` returns the size of a row in bytes. It is needed if a single row may be large.

        With `deep`, the list that `view` returns consists of trees.
        """
        self.content, self.view, self.weigh, self.deep = content, view, weigh, deep


def each(show: Callable[[T], Any]) -> Callable[[Iterable[T]], list[Any]]:
    """Returns a `view` that shows rows one by one."""
    return lambda part: [show(row) for row in part]


def each_by_name(show: Callable[[T], Any]) -> Callable[[Mapping[str, T]], dict[str, Any]]:
    """Does the same for a map."""
    return lambda part: {name: show(row) for name, row in part.items()}


def is_few(tree: Any) -> bool:
    """Returns True if no list or map in the tree has more rows than can be encoded at once."""
    if isinstance(tree, Rows):
        return not tree.content or (not tree.deep and len(tree.content) <= FEW_ROWS)
    return not isinstance(tree, dict) or all(map(is_few, tree.values()))


def is_light(tree: Any) -> bool:
    """Returns True if the few rows of a tree are not too many bytes to be encoded at once."""
    if isinstance(tree, Rows):
        return tree.weigh is None or sum(map(tree.weigh, tree.content)) <= LIGHT_BYTES
    return not isinstance(tree, dict) or all(map(is_light, tree.values()))


def plain(tree: Any) -> Any:
    """Returns the whole tree as plain data."""
    if isinstance(tree, Rows):
        content = tree.content
        shown = tree.view(
            dict(sorted(content.items())) if isinstance(content, Mapping) else content
        )
        return [plain(row) for row in shown] if tree.deep else shown
    if isinstance(tree, dict):
        return {name: plain(value) for name, value in tree.items()}
    return tree


def long_json(tree: Any, *, pretty: bool = False) -> Steps[Portions]:
    """Encodes `plain(tree)` like `to_json`, in portions. `pretty` formats it like `indented`."""
    body = _Body()
    yield from _write(body, tree, b"\n" if pretty else b"")
    if pretty:
        body.add(b"\n")
    return body.finished()


class _Body:
    """Collects the pieces of a body and joins them to portions."""

    def __init__(self) -> None:
        self._portions: list[bytes] = []
        self._pieces: list[bytes] = []
        self._size = 0

    def add(self, piece: bytes) -> None:
        self._pieces.append(piece)
        self._size += len(piece)
        if self._size >= PORTION_BYTES:
            self._cut()

    def _cut(self) -> None:
        self._portions.append(escaped(b"".join(self._pieces)))
        self._pieces, self._size = [], 0

    def finished(self) -> Portions:
        if self._pieces:
            self._cut()
        return tuple(self._portions)


def _write(body: _Body, tree: Any, newline: bytes) -> Steps[None]:
    """Writes a tree. `newline` is a line break with its indentation, or empty for compact JSON."""
    if isinstance(tree, Rows):
        yield from _write_rows(body, tree, newline)
    elif isinstance(tree, dict) and any(isinstance(value, (Rows, dict)) for value in tree.values()):
        inner = newline and newline + b"    "
        separator = b"{"
        for name, value in tree.items():
            body.add(separator + inner + encoded(name) + (b": " if newline else b":"))
            yield from _write(body, value, inner)
            separator = b","
        body.add(newline + b"}")
    else:
        body.add(_value(tree, newline))


def _write_rows(body: _Body, rows: Rows[Any], newline: bytes) -> Steps[None]:
    separator, end = (b"{", b"}") if isinstance(rows.content, Mapping) else (b"[", b"]")
    if not rows.content:
        body.add(separator + end)
        return
    inner = newline and newline + b"    "
    for part in (yield from _parts(rows.content)):
        shown = rows.view(part)
        if rows.deep:
            for row in shown:
                body.add(separator + inner)
                yield from _write(body, row, inner)
                separator = b","
                yield
        else:
            for group in _few(shown):
                body.add(separator + _value(group, newline)[1 : -1 - len(newline)])
                separator = b","
                yield
    body.add(newline + end)


def _value(value: Any, newline: bytes) -> bytes:
    data = encoded(value)
    if not newline:
        return data
    return msgspec.json.format(data, indent=4).replace(b"\n", newline)


def _few(shown: Any) -> Iterator[Any]:
    if isinstance(shown, Mapping):
        return iter((shown,))
    return (shown[at : at + _ENCODED_ROWS] for at in range(0, len(shown), _ENCODED_ROWS))


def _parts(content: Sequence[Any] | Mapping[str, Any]) -> Steps[Iterator[Any]]:
    if not isinstance(content, Mapping):
        return (content[at : at + _VIEWED_ROWS] for at in range(0, len(content), _VIEWED_ROWS))
    names = yield from ordered(list(content))
    return (
        {name: content[name] for name in names[at : at + _VIEWED_ROWS]}
        for at in range(0, len(names), _VIEWED_ROWS)
    )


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
    for at in range(0, len(left), FEW_ROWS):
        if left[at : at + FEW_ROWS] != right[at : at + FEW_ROWS]:
            return False
        yield
    return True
