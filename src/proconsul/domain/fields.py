"""Tags for the fields of structs, like Go's struct tags, and the function that reads a struct's declaration.

A field is declared once, for example `region: Annotated[str, Tag.OMIT_EMPTY] = ""`. Its forms in msgpack
(`domain.base`), JSON (`domain.codec.json_view`, `domain.golang`) and configuration files (`config.schema`),
its filter selector and its comparison all follow from that. Without tags, it takes part in all of them.

A stored field that some release lacks also names a `Capability`, as in `Annotated[str, Capability.X]`.
A leader refuses to set it while a server lacks that capability (docs/design/compatibility.md).

Names carry meaning too. `x_ns` is a duration. `raw_value` and `raw_hash` are bytes, and any other `raw_x` is
a time. `create_index` and `modify_index` are never compared, filtered or configured.
"""

from collections.abc import Callable
from enum import Flag, auto
from functools import cache, reduce
from operator import or_
from typing import Annotated, Any, NamedTuple, cast, get_args, get_origin

import msgspec

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import CONSUL_1_8
from proconsul.util.type_aliases import expand_aliases

RAFT_INDEXES = ("create_index", "modify_index")
BYTE_FIELDS = ("raw_value", "raw_hash")


class Tag(Flag):
    """How a field differs from an ordinary one. A struct's `FIELD_TAGS` apply to all of its fields."""

    OMIT_EMPTY = auto()
    """JSON omits zero, false, null, and empty strings and collections, like Go's `omitempty`."""
    KEEP_EMPTY = auto()
    """An exception to the `OMIT_EMPTY` of the whole struct."""
    NEVER_NULL = auto()
    """JSON has an empty list or map instead of null, because Consul's handlers replace nil."""
    JSON_FIRST = auto()
    """JSON has the field before the others. In Go, a `MarshalJSON` method that converts it has this
    effect."""
    SNAKE_CASE = auto()
    """Request bodies may also use the attribute's name."""
    NO_JSON = auto()
    """Responses do not contain the field."""
    NO_CONFIG = auto()
    """Configuration files and the top level of service definitions cannot set it."""
    NO_FILTER = auto()
    """Filters cannot select it, like `bexpr:"-"`."""
    NO_COMPARE = auto()
    """`is_same` ignores it, so that a change of it alone is not written."""
    BY_VALUE = auto()
    """Go has the struct itself and not a pointer to it, so an unset one equals an empty one."""
    NO_TXN = auto()
    """`/v1/txn` ignores the client's value."""
    SIDECAR_INHERITS = auto()
    """A sidecar without a value of its own takes that of its service."""
    DROPPABLE = auto()
    """Leaving the field out allows no further call. A branch that lacks its capability gets the rest,
    and not a denial (docs/design/compatibility.md)."""
    KEPT = auto()
    """We store and return what Consul's agents or imports write. Our API and files cannot set the field."""


type Later[T] = Annotated[T | msgspec.UnsetType | None, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16]
"""An optional field that Consul 1.8 lacks. With the default `UNSET`, msgpack omits it too."""
type Imported[T] = Annotated[T | msgspec.UnsetType | None, Tag.KEPT, Capability.SCHEMA_1_16]
"""A later field that only the rows of peers have. Filters can select it, and registrations cannot set it."""
type Kept[T] = Annotated[Imported[T], Tag.NO_FILTER]
"""An `Imported` field that filters cannot select, mostly of a feature that we lack. Default: `UNSET`."""


class ToJson(NamedTuple):
    """A tag that replaces the JSON form which follows from the field's type."""

    convert: Callable[[Any], Any]


class Alias(NamedTuple):
    """A tag with the field's key in configuration files. Request bodies accept it too."""

    name: str


class Field(NamedTuple):
    """The declaration of one field."""

    name: str
    encode_name: str
    """Go's name, for msgpack, JSON and filters."""
    type: Any
    """The annotation without our tags and without aliases. It keeps msgspec's constraints."""
    default: Any
    tags: Tag
    to_json: Callable[[Any], Any] | None
    alias: str
    annotation: Any
    needs: Capability
    has_default: bool
    """True also if a factory makes the default."""
    is_later: bool
    """True if Consul 1.8 lacks the field. Files in the data directory then omit its default value."""

    @property
    def config_name(self) -> str:
        """The key in configuration files."""
        return self.alias or self.name.removesuffix("_ns")


def declared_fields(struct: type) -> tuple[Field, ...]:
    """Returns the fields of a struct in the order of their declaration."""
    return _read_fields(struct)


@cache
def _read_fields(struct: Any) -> tuple[Field, ...]:
    common = getattr(struct, "FIELD_TAGS", Tag(0))
    declared = msgspec.structs.fields(struct)  # noqa: TID251 - the tags are removed here
    return tuple(_read_field(field, common) for field in declared)


def _read_field(field: msgspec.structs.FieldInfo, common: Tag) -> Field:
    annotation = expand_aliases(field.type)
    type_, *extras = get_args(annotation) if get_origin(annotation) is Annotated else (annotation,)
    tags = reduce(or_, (extra for extra in extras if isinstance(extra, Tag)), common)
    if Tag.KEEP_EMPTY in tags:
        tags &= ~Tag.OMIT_EMPTY
    if Tag.KEPT in tags:
        tags |= Tag.OMIT_EMPTY | Tag.NO_CONFIG
    if field.name in RAFT_INDEXES:
        tags = tags & ~Tag.OMIT_EMPTY | Tag.NO_COMPARE | Tag.NO_FILTER | Tag.NO_CONFIG
    if constraints := [extra for extra in extras if isinstance(extra, msgspec.Meta)]:
        type_ = Annotated[(type_, *constraints)]
    to_json = next((extra.convert for extra in extras if isinstance(extra, ToJson)), None)
    alias = next((extra.name for extra in extras if isinstance(extra, Alias)), "")
    needs = reduce(
        or_, (extra for extra in extras if isinstance(extra, Capability)), Capability.NONE
    )
    return Field(
        name=field.name,
        encode_name=field.encode_name,
        type=type_,
        default=field.default,
        tags=tags,
        to_json=to_json,
        alias=alias,
        annotation=annotation,
        needs=needs,
        has_default=not field.required,
        is_later=not CONSUL_1_8.has(needs),
    )


def tagged(struct: type, tag: Tag) -> list[Field]:
    """Returns the fields that have a tag."""
    return [field for field in declared_fields(struct) if tag in field.tags]


def untagged(struct: type, tag: Tag) -> list[Field]:
    """Returns the fields that lack a tag."""
    return [field for field in declared_fields(struct) if tag not in field.tags]


def with_fields[S: msgspec.Struct](fields: list[Field]) -> Callable[[type[S]], type[S]]:
    """Returns a class decorator that appends fields of another struct, unless the class declares them itself.

    Type checkers see only the fields that the class declares.
    """

    def extend(struct: type[S]) -> type[S]:
        added = [
            (
                field.name,
                field.annotation,
                msgspec.field(default=field.default, name=field.encode_name),
            )
            for field in fields
            if field.name not in struct.__struct_fields__
        ]
        extended = msgspec.defstruct(
            struct.__name__, added, bases=(struct,), module=struct.__module__
        )
        return cast("type[S]", extended)

    return extend
