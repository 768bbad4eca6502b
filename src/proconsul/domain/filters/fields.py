"""The fields of a row that a filter can select, as go-bexpr derives them from a struct (`field_config.go`).

Here they are derived from our structs, with their Go names. `Tag.NO_FILTER` hides a field.
"""

from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin

import msgspec

from proconsul.domain.fields import Tag, untagged
from proconsul.domain.filters.tree import Operator

_EMPTINESS = frozenset({Operator.IS_EMPTY, Operator.IS_NOT_EMPTY})
_MEMBERSHIP = frozenset({Operator.IN, Operator.NOT_IN})
_EQUALITY = frozenset({Operator.EQUAL, Operator.NOT_EQUAL})
_PATTERNS = frozenset({Operator.MATCHES, Operator.NOT_MATCHES})


class Scalar(NamedTuple):
    """A value of type `str`, `int`, `bool` or `float`."""

    type: type

    @property
    def operators(self) -> frozenset[Operator]:
        return _EQUALITY | _MEMBERSHIP | _PATTERNS if self.type is str else _EQUALITY


class Sequence(NamedTuple):
    """A slice. A selector after it selects from any of its structs."""

    of: Fields | None

    @property
    def operators(self) -> frozenset[Operator]:
        return _EMPTINESS | _MEMBERSHIP if isinstance(self.of, Scalar) else _EMPTINESS


class Mapping(NamedTuple):
    """A map with string keys. `in` and `contains` search the keys."""

    of: Fields | None

    @property
    def operators(self) -> frozenset[Operator]:
        return _EMPTINESS | _MEMBERSHIP


class StructType(NamedTuple):
    """A struct: (attribute, type) by the field's Go name."""

    fields: dict[str, tuple[str, Fields]]

    @property
    def operators(self) -> frozenset[Operator]:
        return frozenset()


type Fields = Scalar | Sequence | Mapping | StructType


@cache
def fields_of(row: type[msgspec.Struct]) -> StructType:
    """Returns the fields that can be selected from rows of this type."""
    found = {
        field.encode_name: (field.name, fields)
        for field in untagged(row, Tag.NO_FILTER)
        if (fields := _fields(field.type)) is not None
    }
    return StructType(found)


def _fields(hint: Any) -> Fields | None:
    """Returns the type of a value with this annotation; None if filters cannot use it."""
    origin = get_origin(hint)
    if origin is Annotated:
        return _fields(get_args(hint)[0])
    if origin in {UnionType, Union}:
        return _fields(next(arg for arg in get_args(hint) if arg is not NoneType))
    if origin is list:
        return Sequence(_fields(get_args(hint)[0]))
    if origin is dict:
        return Mapping(_fields(get_args(hint)[1]))
    if hint in {str, int, bool, float}:
        return Scalar(hint)
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return fields_of(hint)
    return None
