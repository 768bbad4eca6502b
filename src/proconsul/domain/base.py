"""The base of all of Consul's structs: field names, byte fields, and the msgpack codec.

Consul's codec (`hashicorp/go-msgpack` 0.5, `MsgpackHandle`) writes a struct as a map with Go's field names,
including the fields of embedded structs. It writes `[]byte` and `time.Time` as raw (today's `str`), nil maps
and slices as nil, and durations as nanoseconds. It can read both `str8` and `bin`, so the output of msgspec
needs no conversion. A field that may be nil in Go is `| None` here, because Consul's anti-entropy
distinguishes nil from empty.

Go's strings may contain any bytes. msgspec refuses messages with text that is not UTF-8. They take a slower
way through `msgpack` with surrogate escapes, so that such keys are not lost. So do messages with nil in a
field that is not optional here, because Go reads nil as the zero value of any type.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from functools import cache
from operator import attrgetter
from types import NoneType, UnionType
from typing import Annotated, Any, Self, Union, cast, get_args, get_origin

import msgpack
import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType
from msgspec.structs import astuple

from proconsul.domain.fields import Field, Tag, declared_fields, untagged
from proconsul.util.errors import WireError
from proconsul.util.naming import go_name
from proconsul.wire.gotime import ZERO_TIME_NS, encode_time
from proconsul.wire.msgpack import unpack_large, unpack_text

Uint64 = Annotated[int, msgspec.Meta(ge=0)]
"""Go refuses negative numbers here. In the log, one would stop Consul's servers."""
Int64 = Annotated[int, msgspec.Meta(le=(1 << 63) - 1)]
"""Go's `int` and durations cannot have higher numbers. Lower ones do not exist in msgpack."""

NIL = Raw(b"\xc0")
"""A nil byte field."""

_MESSAGE_BYTES_MAX = 64 << 20
_encoder = msgspec.msgpack.Encoder(order="sorted")
"""Go's codec sorts the fields of structs."""
_unsorted = msgspec.msgpack.Encoder()


def wire_name(name: str) -> str:
    """Returns Go's field name, without our suffix `_ns` for durations and our prefix `raw_`."""
    return go_name(name.removesuffix("_ns").removeprefix("raw_"))


class GoStruct(msgspec.Struct, frozen=True, gc=False, rename=wire_name):
    """Base of every struct on the wire. It is immutable and has Go's names when encoded."""

    FIELD_TAGS = Tag(0)
    """The tags that all fields have in addition to their own."""

    def is_same(self, other: Self) -> bool:
        """Returns True if all fields are equal, except for Raft's indexes and those with `Tag.NO_COMPARE`."""
        fields, values = _compared(type(self))
        mine = values(self)
        theirs = values(other)
        return mine == theirs or _equal_fields(fields, mine, theirs, is_exact=False)


def deep_equal(left: Any, right: Any, *, is_exact: bool) -> bool:
    """Compares as Go's `reflect.DeepEqual` would after decoding: an unset field equals its zero value.

    Without `is_exact`, it also equals an empty list or struct, because Consul 1.8 drops such a field.
    """
    if left == right:
        return True
    if isinstance(left, GoStruct) and type(left) is type(right):
        fields = declared_fields(type(left))
        return _equal_fields(fields, astuple(left), astuple(right), is_exact=is_exact)
    if isinstance(left, list) and isinstance(right, list) and len(left) == len(right):
        return all(deep_equal(a, b, is_exact=is_exact) for a, b in zip(left, right, strict=True))
    return False


def _equal_fields(fields: Iterable[Field], left: Any, right: Any, *, is_exact: bool) -> bool:
    for field, mine, theirs in zip(fields, left, right, strict=True):
        if mine == theirs or deep_equal(mine, theirs, is_exact=is_exact):
            continue
        has_nil = is_exact and Tag.BY_VALUE not in field.tags
        if not (field.default is UNSET and _is_zero(mine, has_nil) and _is_zero(theirs, has_nil)):
            return False
    return True


def _is_zero(value: object, has_nil: bool) -> bool:
    if isinstance(value, GoStruct | list | dict):
        return not has_nil and value == type(value)()
    return not value


@cache
def _compared(struct: type) -> tuple[list[Field], attrgetter[object]]:
    fields = untagged(struct, Tag.NO_COMPARE)
    return fields, attrgetter(*(field.name for field in fields))


class SelfMarshalled(GoStruct, frozen=True, gc=False):
    """A struct whose Go type implements `BinaryMarshaler`, so that it is encoded as bytes of its own format.

    `encode` and `decode` support this for a whole message, but not for a part of one.
    """

    def to_wire(self) -> bytes:
        """Returns the encoded message. Every subclass implements it."""
        raise NotImplementedError

    @classmethod
    def from_wire(cls, data: bytes | memoryview) -> Self:
        """Decodes the result of `to_wire`. Raises `WireError`. Every subclass implements it."""
        raise NotImplementedError


@cache
def non_optional(type_: Any) -> Any:
    """Returns `X` for `X | None` and `X | UnsetType`. Other types are returned unchanged."""
    if get_origin(type_) in {UnionType, Union}:
        return next(arg for arg in get_args(type_) if arg not in {NoneType, UnsetType})
    return type_


def zero_value(type_: Any) -> Any:
    """Returns what Go's decoders make of null for a value of this type."""
    origin, arguments = _parts(type_)
    if origin is Annotated:
        return zero_value(arguments[0])
    return None if type_ is Any or origin in {UnionType, Union} else type_()


def raw_bytes(data: bytes | memoryview | None) -> Raw:
    """Returns a byte field in the raw form that Go writes. None becomes nil."""
    return NIL if data is None else Raw(raw_head(len(data)) + data)


def raw_head(size: int) -> bytes:
    """Returns the msgpack header of a byte field with `size` bytes."""
    if size < 32:
        return bytes((0xA0 | size,))
    if size < 1 << 16:
        return b"\xda" + size.to_bytes(2, "big")
    return b"\xdb" + size.to_bytes(4, "big")


def bytes_of(raw: Raw) -> bytes:
    """Returns the content of a byte field. nil is empty. Raises `WireError` if it is something else."""
    return view_of(raw).tobytes()


def view_of(raw: Raw | bytes | memoryview) -> memoryview:
    """Does the same as `bytes_of` without copying the content."""
    view = memoryview(raw)
    try:
        return view[_HEADER_BYTES[view[0]] :] if view else view
    except KeyError:
        raise WireError("a field that should be bytes is not") from None


_HEADER_BYTES = dict.fromkeys(range(0xA0, 0xC1), 1) | {
    0xC4: 2,
    0xC5: 3,
    0xC6: 5,
    0xD9: 2,
    0xDA: 3,
    0xDB: 5,
}
"""By the first byte of a short string, nil, `bin` or `str`."""


def has_same_bytes(a: Raw, b: Raw) -> bool:
    """Returns True if two byte fields have the same content, which may be encoded in different forms."""
    is_same_form = memoryview(a)[:1] == memoryview(b)[:1]
    return a == b if is_same_form else bytes_of(a) == bytes_of(b)


def is_byte_field(raw: Raw) -> bool:
    """Returns True for bytes, text and nil, which are the values that Go accepts as `[]byte`."""
    return not raw or memoryview(raw)[0] in _HEADER_BYTES


def is_nil(raw: Raw) -> bool:
    """Returns True if a byte field is nil, which is null in JSON."""
    return raw == NIL or not raw


@cache
def _decoder(type_: Any) -> Callable[[Any], Any]:
    if isinstance(type_, type) and issubclass(type_, SelfMarshalled):
        return type_.from_wire
    return msgspec.msgpack.Decoder(type_).decode


def encode(value: object) -> bytes:
    """Returns msgpack that Go's codec decodes to the same struct."""
    if isinstance(value, SelfMarshalled):
        return value.to_wire()
    try:
        try:
            return _encoder.encode(value)
        except TypeError:  # a map has numbers or bytes as keys
            return _unsorted.encode(value)
    except UnicodeEncodeError, TypeError:  # `_decode_escaped` may have left a timestamp in it
        return _encode_escaped(value)


def _encode_escaped(value: object) -> bytes:
    try:
        packed: bytes = msgpack.packb(
            value, use_bin_type=False, unicode_errors="surrogateescape", default=_builtin
        )
    except ValueError as error:
        raise WireError(f"value cannot be encoded: {str(error)[:120]}") from error
    return packed


def decode[T](data: bytes | memoryview | Raw, type_: type[T]) -> T:
    """Decodes one value. Byte fields of the result may keep `data` in memory.

    Raises `WireError` if it is malformed, has another structure, or is larger than 64 MiB.
    """
    if len(data) > _MESSAGE_BYTES_MAX:
        raise WireError(f"msgpack message of {len(data)} bytes exceeds {_MESSAGE_BYTES_MAX}")
    try:
        result: T = _decoder(type_)(data)  # type: ignore[arg-type]  # classes are hashable
    except (msgspec.MsgspecError, RecursionError) as error:
        if is_about_utf8(error):
            return _decode_escaped(memoryview(data), type_)
        if isinstance(error, msgspec.ValidationError) and bytes(NIL) in bytes(data)[1:]:
            with suppress(WireError):
                return _decode_escaped(memoryview(data), type_)
        raise WireError(f"{getattr(type_, '__name__', type_)}: {str(error)[:160]}") from error
    return result


def is_about_utf8(error: Exception) -> bool:
    """Returns True if msgspec has refused text that is not UTF-8, which Go accepts."""
    return str(error).startswith("Invalid UTF-8")


def _decode_escaped[T](data: bytes | memoryview, type_: type[T]) -> T:
    try:
        return msgspec.convert(unpack_text(data), type_)
    except msgspec.MsgspecError, WireError, ValueError, RecursionError:
        pass  # `convert` takes a tenth of the time, but cannot fill byte fields
    try:
        return cast("T", _shape(unpack_large(data), type_))
    except (ValueError, TypeError, RecursionError) as error:
        raise WireError(f"malformed msgpack: {str(error)[:120]}") from error


def _shape(tree: object, type_: Any) -> object:
    """Converts `tree`, whose strings are bytes, to the type in a struct's annotation."""
    if type_ is str and type(tree) is bytes:
        return tree.decode("utf-8", "surrogateescape")
    origin, arguments = _parts(type_)
    if origin in {UnionType, Union}:
        return None if tree is None else _shape(tree, non_optional(type_))
    if type_ is Raw:
        return Raw(msgpack.packb(tree, use_bin_type=False))
    if tree is None:
        return zero_value(type_)
    if origin is Annotated:
        return msgspec.convert(tree, type_)
    if origin is list and isinstance(tree, list):
        return [_shape(item, arguments[0]) for item in tree]
    if (origin is dict or type_ is Any) and isinstance(tree, dict):
        key_type, item_type = arguments or (Any, Any)
        return {_shape(key, key_type): _shape(item, item_type) for key, item in tree.items()}
    if type_ is Any and isinstance(tree, list):
        return [_shape(item, Any) for item in tree]
    if type_ is Any:
        return _shape(tree, str) if isinstance(tree, bytes) else tree
    if isinstance(type_, type) and issubclass(type_, GoStruct) and isinstance(tree, dict):
        fields = wire_fields(type_)
        known = ((fields[key], item) for key, item in tree.items() if key in fields)
        return type_(**{field.name: _shape(item, field.type) for field, item in known})
    if type_ is float and type(tree) is int:
        return float(tree)
    if type(tree) is type_:
        return tree
    raise WireError(f"expected {getattr(type_, '__name__', type_)}, got {type(tree).__name__}")


@cache
def _parts(type_: Any) -> tuple[Any, tuple[Any, ...]]:
    return get_origin(type_), get_args(type_)


@cache
def wire_fields(type_: type[GoStruct]) -> dict[bytes, Field]:
    """Returns the fields of a struct by their names on the wire."""
    return {field.encode_name.encode(): field for field in declared_fields(type_)}


def _builtin(value: object) -> object:
    """Converts a struct to a map, and a byte field to bytes, which `msgpack` can write."""
    if isinstance(value, Raw):
        return msgpack.unpackb(value, raw=True)
    if isinstance(value, (msgspec.msgpack.Ext, datetime)):  # extensions in free-form data
        return msgpack.unpackb(_unsorted.encode(value))
    if not isinstance(value, msgspec.Struct):
        raise TypeError(f"{type(value).__name__} cannot be encoded")
    fields = zip(value.__struct_encode_fields__, astuple(value), strict=True)
    return {key: item for key, item in fields if item is not UNSET}


ZERO_TIME = raw_bytes(encode_time(ZERO_TIME_NS))


def raw_time(unix_ns: int) -> Raw:
    """Returns a time field for Unix nanoseconds."""
    return raw_bytes(encode_time(unix_ns))


class ReportRecord(Struct, frozen=True, rename="pascal"):
    """A part of a report, whose JSON has Consul's style of names."""
