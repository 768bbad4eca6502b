"""Converts the long answers of watches for their handlers, in steps.

Both the answer and the result are JSON in portions, which are never joined. Short answers do not come here.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Sequence
from typing import Any

from proconsul.domain.golang.json import to_json
from proconsul.domain.watches import Watch
from proconsul.runtime.encoder import CHUNK_BYTES
from proconsul.util.steps import Steps

_NO_SPACE = re.compile(r"\S")
_AFTER_VALUE = frozenset(",:]} \n")
"""A number is complete only if one of these follows it."""


class _Reader:
    """Parses valid JSON from portions. Long lists and maps are parsed item by item."""

    def __init__(self, portions: Sequence[bytes]) -> None:
        self._portions = iter(portions)
        self._decoder = json.JSONDecoder()
        self._text, self._at = "", 0
        self.long_values = 0
        """How many values were too long to be parsed in one step."""

    def takes(self, mark: str) -> bool:
        """Skips space. If `mark` comes next, skips that too and returns True."""
        is_next = self._next_character() == mark
        self._at += is_next
        return is_next

    def value(self) -> Steps[Any]:
        """Returns the next value."""
        first = self._next_character()
        while (found := self._complete_value()) is None:
            yield
            unparsed = len(self._text) - self._at
            if unparsed >= CHUNK_BYTES:
                self.long_values += 1
                if first in "[{":
                    return (yield from self._list() if self.takes("[") else self._map())
            # This doubles the text, so that a long string is parsed only a few times.
            self._read(unparsed)
        return found[0]

    def _list(self) -> Steps[list[Any]]:
        items = []
        while not self.takes("]"):
            self.takes(",")
            items.append((yield from self.value()))
            yield
        return items

    def _map(self) -> Steps[dict[str, Any]]:
        items = {}
        self.takes("{")
        while not self.takes("}"):
            self.takes(",")
            name = yield from self.value()
            self.takes(":")
            items[name] = yield from self.value()
            yield
        return items

    def _complete_value(self) -> tuple[Any] | None:
        """Returns the next value in a tuple, or None if its end has not been read yet."""
        try:
            value, end = self._decoder.raw_decode(self._text, self._at)
        except json.JSONDecodeError:
            return None
        if self._text[end : end + 1] not in _AFTER_VALUE:
            return None
        self._at = end
        return (value,)

    def _next_character(self) -> str:
        while (found := _NO_SPACE.search(self._text, self._at)) is None:
            self._at = len(self._text)
            self._read(1)
        self._at = found.start()
        return found[0]

    def _read(self, wanted_bytes: int) -> None:
        """Appends at least one portion to the text. Raises `ValueError` if there is none."""
        parts = [self._text[self._at :]]
        for portion in self._portions:
            parts.append(portion.decode())
            wanted_bytes -= len(portion)
            if wanted_bytes <= 0:
                break
        if len(parts) == 1:
            raise ValueError("the answer of a watch ends within its JSON")
        self._text, self._at = "".join(parts), 0


def formed_list(watch: Watch, portions: Sequence[bytes]) -> Steps[list[bytes]]:
    """Converts a long list for the handler. The portions and the result are parts of JSON texts."""
    reader, pieces, piece = _Reader(portions), list[bytes](), bytearray(b"[")
    reader.takes("[")
    while not reader.takes("]"):
        if reader.takes(","):
            piece += b","
        row = yield from reader.value()
        piece += to_json(watch.form([row])[0])
        if len(piece) >= CHUNK_BYTES:
            pieces.append(bytes(piece))
            piece.clear()
        yield
    return [*pieces, bytes(piece) + b"]\n"]


def digest(pieces: Sequence[bytes]) -> Steps[bytes]:
    """Returns a hash of the pieces, so that a long answer need not be kept to recognise a repetition."""
    found = hashlib.sha256()
    for piece in pieces:
        found.update(piece)
        yield
    return found.digest()
