"""Decodes large msgpack messages in steps: the requests of clients, and the answers of other servers.

Decoding in C is fast, but cannot be interrupted, and a megabyte of empty maps becomes a hundred megabytes of
structs. A large value is therefore split into pieces of a few kilobytes, which are decoded one by one. The
texts, lists and maps of requests have limits, so that no endpoint has to expect huge ones.
"""

from __future__ import annotations

import codecs
import sys
from collections.abc import Iterator
from functools import cache
from typing import Any, TypeVar, get_args, get_origin

import msgpack
import msgspec
from msgspec import Raw

from proconsul.domain.base import GoStruct, SelfMarshalled, decode, non_optional, view_of
from proconsul.domain.fields import declared_fields
from proconsul.util.errors import WireError
from proconsul.util.nesting import nesting_of
from proconsul.util.steps import Steps, Tally
from proconsul.util.untracked import untracked
from proconsul.wire.msgpack import LENGTH_BYTES, size_of_first, unpack

T = TypeVar("T")

PIECE_BYTES = 2048
"""How much of a request is decoded in one call: half a millisecond, and up to 256 KiB of structs."""
ANSWER_PIECE_BYTES = 32 * 1024
"""Answers have no empty structs, so the same time suffices for more bytes."""
RECORD_PIECE_BYTES = 4096
"""How much of a snapshot's record is decoded in one call. It is small because a record may be forged."""
AT_ONCE_BYTES_MAX = 2 * ANSWER_PIECE_BYTES
"""An answer or a committed command of up to this size is decoded in one call."""
ITEMS_MAX = 8192
"""The limit for each list and map of a request."""
VALUES_MAX = 100_000
"""The limit for the items of all lists and maps together. They are freed, and often encoded, in one call."""
ITEM_BYTES = 160
"""About how much memory a decoded item needs, without its text."""
TEXT_BYTES_MAX = 64 * 1024
"""The limit for a text in a request. No name or key in the path of an HTTP request can be longer."""
LONG_TEXT_BYTES_MAX = 1 << 20
"""The limit for texts in free-form data and in `_LONG_TEXTS`."""
_LONG_TEXTS = frozenset({"Output", "Notes", "Body", "Rules", "Description", "Filter"})
_LONG_LISTS = frozenset({"AccessorIDs", "PolicyIDs", "RoleIDs"})
"""These lists have no limit, since replication sends the IDs of all changed rows."""
_FIELDS_MAX = 256
"""The limit for the fields of a struct. Real ones have a few dozen."""
_ESCAPED_BYTES = 32 * 1024
"""How much of a text that is not UTF-8 is decoded in one step: half a millisecond."""
_NESTING_MAX = 48
"""Levels of lists and maps. This allows the levels that JSON may have (`go_parse`), and those around them."""

_LISTS = {**dict.fromkeys(range(0x90, 0xA0), 0), 0xDC: 2, 0xDD: 4}
_MAPS = {**dict.fromkeys(range(0x80, 0x90), 0), 0xDE: 2, 0xDF: 4}
"""These map the first byte of a value to the number of bytes that hold its length."""
_HEADS = bytes((*_LISTS, *_MAPS))
_TEXTS = range(0xD9, 0xDC)
"""The first bytes of long texts, as opposed to binary data."""
_TRUNCATED = "malformed msgpack: truncated"


class Limits(msgspec.Struct, frozen=True):
    """What a message from an untrusted sender may contain."""

    items_max: int
    """For each list and map."""
    items_by_field: dict[str, int]
    """The fields whose lists and maps have another limit."""
    values_max: int
    """For all lists, maps and structs together."""
    levels_max: int
    text_bytes_max: int
    texts_by_field: dict[str, int]
    """The fields whose texts have another limit, in bytes."""
    free_text_bytes_max: int
    """For texts in free-form data."""


REQUESTS = Limits(
    items_max=ITEMS_MAX,
    items_by_field=dict.fromkeys(_LONG_LISTS, sys.maxsize),
    values_max=VALUES_MAX,
    levels_max=_NESTING_MAX,
    text_bytes_max=TEXT_BYTES_MAX,
    texts_by_field=dict.fromkeys(_LONG_TEXTS, LONG_TEXT_BYTES_MAX),
    free_text_bytes_max=LONG_TEXT_BYTES_MAX,
)
STORED_LEVELS_MAX = 128
"""Up to this many levels of trusted data are decoded in steps. Each needs two frames of Python's stack."""


def is_plain(data: bytes | memoryview) -> bool:
    """Returns True if a message is short and has only a few dozen lists and maps, as most messages do."""
    if len(data) > PIECE_BYTES:
        return False
    # Bytes of text may look like the first bytes of lists and maps, so this is an upper bound.
    return len(data) - len(bytes(data).translate(None, _HEADS)) <= _NESTING_MAX


def decode_steps(data: bytes | memoryview, type_: type[T], tally: Tally | None = None) -> Steps[T]:
    """Decodes a request that fills `data`. Raises `WireError`.

    The memory that the items of its lists and maps need is estimated, and added to `tally`.
    """
    if isinstance(type_, type) and issubclass(type_, SelfMarshalled):
        if tally is not None:  # every byte may be an item
            tally.size += min(len(data), VALUES_MAX) * ITEM_BYTES
            yield
        return (yield from type_.wire_steps(data))
    if len(data) <= PIECE_BYTES:
        if tally is not None:
            tally.size += _checked_items(data, _NESTING_MAX) * ITEM_BYTES
        elif not is_plain(data):
            _checked_items(data, _NESTING_MAX)
        return decode(data, type_)
    return (yield from Reader(data, PIECE_BYTES, REQUESTS, tally).last(type_))


class _WithToken(GoStruct, frozen=True):
    token: Raw = msgspec.field(default_factory=Raw)
    """It stays encoded, because an invalid text would make `decode` unpack all other fields, too."""

    def text(self) -> str:
        is_text = 1 < len(self.token) <= TEXT_BYTES_MAX  # nil has one byte
        return decode(self.token, str) if is_text else ""


def token_in(data: bytes) -> str:
    """Returns the token of a request, and skips all other fields, which takes up to 7 ms for a megabyte.

    Raises `WireError`.
    """
    if data[0] not in LENGTH_BYTES:
        return decode(data, _WithToken).text()
    values = view_of(data)  # a config entry: its kind, and then the request
    return decode(values[size_of_first(values) :], _WithToken).text()


def token_in_steps(data: bytes) -> Steps[str]:
    """Returns the token of a request that is a struct, in steps. Raises `WireError`."""
    return (yield from Reader(data, PIECE_BYTES).last(_WithToken)).text()


def decode_answer(data: bytes | memoryview, type_: type[T]) -> Steps[T]:
    """Decodes a server's answer or a committed command that fills `data`. Raises `WireError`."""
    if len(data) <= AT_ONCE_BYTES_MAX:
        return decode(data, type_)
    if isinstance(type_, type) and issubclass(type_, SelfMarshalled):
        return (yield from type_.wire_steps(data))
    return (yield from _decode_trusted(data, type_, ANSWER_PIECE_BYTES))


def decode_record(data: bytes | memoryview, type_: type[T]) -> Steps[T]:
    """Decodes a snapshot's record, whatever its size. Raises `WireError`."""
    if len(data) <= RECORD_PIECE_BYTES:
        # The bytes are copied, since a row would keep a memoryview, which needs 300 bytes more.
        return decode(bytes(data), type_)
    return (yield from _decode_trusted(data, type_, RECORD_PIECE_BYTES))


def _decode_trusted(data: bytes | memoryview, type_: type[T], piece_bytes: int) -> Steps[T]:
    try:
        return (yield from Reader(data, piece_bytes).last(type_))
    except WireError:
        # A Consul server may have stored more levels of lists and maps than `Reader` allows.
        return decode(data, type_)


class Reader:
    """Decodes the values of a message one after the other. Without `limits`, its sender is trusted.

    It looks at one piece of the message at a time. Values that end within the piece are decoded together,
    and a larger one is taken apart.
    """

    def __init__(
        self,
        data: bytes | memoryview,
        piece_bytes: int,
        limits: Limits | None = None,
        tally: Tally | None = None,
    ) -> None:
        self._data, self._at = memoryview(data), 0
        self._piece_bytes, self._limits = piece_bytes, limits
        self._levels_max = limits.levels_max if limits else STORED_LEVELS_MAX
        self._values, self._tally = 0, tally or Tally()

    def last(self, type_: type[T]) -> Steps[T]:
        """Returns the next value, after which the message must end. Raises `WireError`."""
        found: T = yield from self.value(type_)
        if self._at != len(self._data):
            raise WireError("malformed msgpack: trailing bytes")
        return found

    def value(self, type_: Any, field: str = "", depth: int = 0) -> Steps[Any]:
        """Returns the next value, which belongs to `field` at level `depth`. Raises `WireError`."""
        count, run = self._run(1, is_map=False)
        if count:
            return self._piece(run, type_, field, depth)
        if depth > self._levels_max:
            raise WireError("value nested too deeply")
        start, wanted = self._at, non_optional(type_)
        first, size = self._head()
        if first in LENGTH_BYTES:
            self._skip_text(size, wanted, field)
            if first in _TEXTS and wanted in {str, Any}:
                return (yield from _text(self._data[self._at - size : self._at]))
        elif first in _MAPS and isinstance(wanted, type) and issubclass(wanted, msgspec.Struct):
            return (yield from self._struct(size, wanted, depth))
        elif wanted is Any or get_origin(wanted) is (dict if first in _MAPS else list):
            return (yield from self._container(size, first in _MAPS, wanted, field, depth))
        else:
            yield from self._skip_container(size, first in _MAPS, field, depth)
        whole = self._data[start : self._at]
        found = Raw(whole) if wanted is Raw else decode(whole, type_)
        yield
        return found

    def _struct(self, size: int, type_: type[msgspec.Struct], depth: int) -> Steps[Any]:
        if size > _FIELDS_MAX and self._limits:
            raise WireError(f"a struct of {size} fields, at most {_FIELDS_MAX} are allowed")
        fields, found = _fields(type_), dict[str, Any]()
        for run in self._runs(size, is_map=True):
            if run is None:
                key = yield from self.value(str)
                name, wanted = fields.get(key, ("", Raw))
                found[name] = yield from self.value(wanted, key[:64], depth + 1)
            else:
                for key, raw in self._piece(run, dict[str, Raw], "", depth).items():
                    name, wanted = fields.get(key, ("", Raw))
                    found[name] = decode(raw, wanted)
            yield
        found.pop("", None)
        return type_(**found)

    def _container(self, size: int, is_map: bool, type_: Any, field: str, depth: int) -> Steps[Any]:
        self._check_length(size, field)
        *keys, inner = get_args(type_) or (Any, Any)
        found: Any = {} if is_map else untracked([])
        for run in self._runs(size, is_map=is_map):
            if run is not None:
                items = self._piece(run, type_, field, depth)
                (found.update if is_map else found.extend)(items)
            elif is_map:
                key = yield from self.value(keys[0], field, depth + 1)
                if isinstance(key, (dict, list)):
                    raise WireError("malformed msgpack: a key that is a list or map")
                found[key] = yield from self.value(inner, field, depth + 1)
            else:
                found.append((yield from self.value(inner, field, depth + 1)))
            yield
        return found

    def _skip_container(self, size: int, is_map: bool, field: str, depth: int) -> Steps[None]:
        self._check_length(size, "")
        for run in self._runs(2 * size if is_map else size, is_map=False):
            if run is None:
                yield from self.value(Raw, field, depth + 1)
            else:
                self._piece(run, Raw, "", depth)
            yield

    def _skip_text(self, size: int, type_: Any, field: str) -> None:
        if (limits := self._limits) and type_ is not Raw:
            limit = limits.texts_by_field.get(field, limits.text_bytes_max)
            limit = limits.free_text_bytes_max if type_ is Any else limit
            if size > limit:
                raise WireError(
                    f"{field or 'a key'}: a text of {size} bytes, at most {limit} are allowed"
                )
        self._at += size
        if self._at > len(self._data):
            raise WireError(_TRUNCATED)

    def _check_length(self, size: int, field: str) -> None:
        limits = self._limits
        if limits and size > (limit := limits.items_by_field.get(field, limits.items_max)):
            problem = f"a list or map of {size} items, at most {limit} are allowed"
            raise WireError(f"{field}: {problem}" if field else problem)

    def _piece(self, data: bytes | memoryview, type_: Any, field: str, depth: int) -> Any:
        """Decodes a small value at level `depth`, and counts its items."""
        if limits := self._limits:
            items = _checked_items(data, limits.levels_max - depth)
            self._tally.size += items * ITEM_BYTES
            if not (field in _LONG_LISTS and type_ == list[str]):
                self._values += items
                if self._values > limits.values_max:
                    raise WireError(
                        f"the lists and maps have more than {limits.values_max} items in all"
                    )
        return decode(data, type_)

    def _head(self) -> tuple[int, int]:
        """Reads the first byte and the length of a value that is larger than a piece."""
        first = self._data[self._at] if self._at < len(self._data) else 0
        width = LENGTH_BYTES.get(first, _LISTS.get(first, _MAPS.get(first)))
        if width is None or self._at + width >= len(self._data):
            raise WireError(f"{_TRUNCATED}, or a large extension")
        length = self._data[self._at + 1 : self._at + 1 + width]
        self._at += 1 + width
        return first, int.from_bytes(length, "big") if width else first & 0x0F

    def _runs(self, size: int, *, is_map: bool) -> Iterator[bytes | None]:
        """Yields the next `size` items as short encoded lists or maps.

        For an item that is larger than a piece, it yields None, and the caller must read that item.
        """
        while size:
            count, run = self._run(size, is_map=is_map)
            size -= count or 1
            head = (b"\xdf" if is_map else b"\xdd") + count.to_bytes(4, "big")
            yield head + run if count else None

    def _run(self, count_max: int, *, is_map: bool) -> tuple[int, memoryview]:
        """Reads the items that end within the next piece. Returns their number and their bytes."""
        piece = self._data[self._at : self._at + self._piece_bytes]
        unpacker = msgpack.Unpacker(max_buffer_size=self._piece_bytes)
        unpacker.feed(piece)
        skip, tell, count, end = unpacker.skip, unpacker.tell, 0, 0
        try:
            for count in range(count_max):  # noqa: B007 - the number of complete items is needed below
                skip()
                if is_map:
                    skip()
                end = tell()
            count = count_max
        except msgpack.OutOfData:
            pass  # the next item is for the next piece
        except (ValueError, TypeError, OverflowError) as error:
            raise WireError(f"malformed msgpack: {error or type(error).__name__}") from error
        self._at += end
        return count, piece[:end]


def _text(data: memoryview) -> Steps[str]:
    """Decodes a long text. Bytes that are not UTF-8 become surrogate escapes, which is slow."""
    try:
        parts = [str(data, "utf-8")]
    except UnicodeDecodeError:
        parts, decoder = [], codecs.getincrementaldecoder("utf-8")("surrogateescape")
        for at in range(0, len(data), _ESCAPED_BYTES):
            end = at + _ESCAPED_BYTES
            parts.append(decoder.decode(data[at:end], final=end >= len(data)))
            yield
    yield
    return "".join(parts)


def _checked_items(data: bytes | memoryview, levels_max: int) -> int:
    """Returns the items of a small value. Raises `WireError` if it has more than `levels_max` levels."""
    nesting = nesting_of(unpack(data, items_max=len(data)))
    if nesting.levels > levels_max:
        raise WireError("value nested too deeply")
    return nesting.items


@cache
def _fields(type_: type[msgspec.Struct]) -> dict[str, tuple[str, Any]]:
    """Returns (attribute, type) by the name on the wire."""
    return {field.encode_name: (field.name, field.type) for field in declared_fields(type_)}
