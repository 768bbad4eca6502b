"""Keeps fields that our structs lack, so that data of later versions are not lost.

`decode_whole` returns a struct, and separately the fields that the struct lacks. `encode_whole` combines both
again. Usually there are no such fields, and the check costs a second run of the decoder in C, about a
microsecond.

Unknown fields are a map by their names on the wire. If the struct has a field, but lacks a part of its value,
the map has the missing part. For a list, it has one such map for each item, or None:

    {b"NewField": 1, b"Policies": [None, {b"NewToo": b"x"}]}

Go reads nil like a missing field, so unknown fields with nil are dropped.
"""

from collections.abc import Iterable, Iterator
from functools import cache, reduce
from itertools import repeat
from operator import or_
from types import UnionType
from typing import (
    Annotated,
    Any,
    Union,
    cast,
    get_args,
    get_origin,
)

import msgpack
import msgspec

from proconsul.domain.base import GoStruct, encode, is_about_utf8, non_optional, wire_fields
from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.fields import declared_fields
from proconsul.util.unsupported import asks_nothing
from proconsul.wire.msgpack import pack, unpack_large, unpack_text

type Unknown = dict[bytes, Any]


def decode_whole[T](data: bytes | memoryview, type_: type[T]) -> tuple[T, Unknown]:
    """Decodes one struct. Returns it and the fields that it lacks. Raises `WireError`."""
    value = decode_large(data, type_)
    strict = _strict_decoder(cast("Any", type_))
    try:
        try:
            strict.decode(data)
        except msgspec.DecodeError as error:
            if not is_about_utf8(error):
                raise
            strict.decode(_readable(data))
    except msgspec.ValidationError, ValueError:
        return value, _missing(unpack_large(data), type_) or {}
    return value, {}


def _readable(data: bytes | memoryview) -> bytes:
    """Returns data with the same fields, in which all text is UTF-8."""
    readable: bytes = msgpack.packb(unpack_text(data), use_bin_type=False, unicode_errors="replace")
    return readable


def encode_whole(value: GoStruct, unknown: Unknown | None) -> bytes:
    """Encodes a struct together with the fields that it lacks."""
    encoded = encode(value)
    return pack(_merged(unpack_large(encoded), unknown)) if unknown else encoded


def each_with_unknown[T](
    rows: Iterable[T] | None, unknown: Unknown, field: bytes
) -> Iterator[tuple[T, Unknown | None]]:
    """Returns the `rows` in the list `field` of a request, each with its part of the request's `unknown`."""
    return zip(rows or (), unknown.get(field) or repeat(None), strict=False)


def used_paths(unknown: Any, path: str = "") -> Iterator[str]:
    """Yields the dotted paths of the unknown fields that do not have Go's zero value."""
    if isinstance(unknown, dict):
        for key, value in unknown.items():
            name = key.decode(errors="replace") if isinstance(key, bytes) else str(key)
            if not asks_nothing(name, "default" if value == b"default" else value):
                yield from used_paths(value, f"{path}.{name}" if path else name)
    elif isinstance(unknown, list):
        for item in unknown:
            yield from used_paths(item, path)
    elif unknown:
        yield path


def _missing(tree: Any, type_: Any) -> Any:
    """Returns the parts of `tree` for which `type_` has no field; None if there are none."""
    if not tree or not isinstance(tree, (dict, list)):
        return None
    type_ = non_optional(type_)
    if isinstance(type_, type) and issubclass(type_, GoStruct):
        fields = wire_fields(type_)
        found = {
            key: _missing(value, fields[key].type) if key in fields else value
            for key, value in tree.items()  # type: ignore[union-attr]  # it was decoded as this struct
        }
    elif not (arguments := get_args(type_)):
        return None
    elif isinstance(tree, list):
        items = [_missing(item, arguments[0]) for item in tree]
        return items if any(items) else None
    else:
        found = {key: _missing(value, arguments[1]) for key, value in tree.items()}
    return {key: value for key, value in found.items() if value is not None} or None


def _merged(known: Any, unknown: Any) -> Any:
    """Reverses `_missing`. If a list has got another length since, its unknown parts are dropped."""
    if isinstance(known, dict) and unknown:
        inner = {key: _merged(known[key], unknown[key]) for key in known.keys() & unknown.keys()}
        return {**known, **unknown, **inner}
    if isinstance(known, list) and unknown and len(known) == len(unknown):
        return [_merged(*pair) for pair in zip(known, unknown, strict=True)]
    return known


@cache
def _strict_decoder(type_: Any) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(_strict(type_))


def _strict(type_: Any) -> Any:
    """Returns the same type with structs that refuse unknown fields."""
    if isinstance(type_, type) and issubclass(type_, GoStruct):
        names = dict(zip(type_.__struct_fields__, type_.__struct_encode_fields__, strict=True))
        fields = [(field.name, _strict(field.type), None) for field in declared_fields(type_)]
        return msgspec.defstruct(
            type_.__name__, fields, rename=names, forbid_unknown_fields=True, frozen=True, gc=False
        )
    origin = get_origin(type_)
    arguments = get_args(type_)
    if not arguments or origin is Annotated:
        return type_
    strict = tuple(map(_strict, arguments))
    return reduce(or_, strict) if origin in {UnionType, Union} else origin[strict]
