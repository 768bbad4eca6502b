"""Tables of the fields of structs: config entries, services, checks and request bodies."""

from collections.abc import Iterator
from functools import cache
from typing import Annotated, Any, get_args, get_origin

from msgspec import Raw

from proconsul.domain.base import non_optional
from proconsul.domain.catalog.later_fields import UNSUPPORTED
from proconsul.domain.fields import RAFT_INDEXES, Field, Tag, declared_fields
from proconsul.util.unsupported import explain_field
from scripts.references import markdown as md

_SCALARS = {str: "string", bool: "bool", int: "int", float: "number", Raw: "time", Any: "value"}


@cache
def _descriptions() -> dict[str, Any]:
    files = (f"domain/reference/{name}.toml" for name in ("services", "config_entries", "bodies"))
    return {struct: fields for file in files for struct, fields in md.read(file).items()}


def _type_of(annotation: Any) -> tuple[str, type | None]:
    """Returns the name of a type, and the struct in it."""
    annotation = non_optional(annotation)
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        return _type_of(arguments[0])
    if origin in (list, dict):
        name, struct = _type_of(arguments[-1])
        noun, space, rest = name.partition(" ")
        return f"{'list' if origin is list else 'map'} of {noun}s{space}{rest}", struct
    return (_SCALARS[annotation], None) if annotation in _SCALARS else ("block", annotation)


def _described_fields(struct: type) -> list[tuple[Field, Any]]:
    """Returns the fields that users see, with their descriptions. Raises `DescriptionError`."""
    fields = [field for field in declared_fields(struct) if field.name not in RAFT_INDEXES]
    described = {field.name: _refusal(field) for field in fields if Tag.KEPT in field.tags}
    for base in reversed(struct.__mro__):
        described |= _descriptions().get(base.__name__, {})
    where = f"domain/reference, table [{struct.__name__}]"
    md.require_described((field.name for field in fields), described, where)
    order = {name: place for place, name in enumerate(described)}
    fields.sort(key=lambda field: (Tag.KEPT in field.tags, order[field.name]))
    return [(field, described[field.name]) for field in fields if described[field.name]]


def _refusal(field: Field) -> str:
    reason = explain_field(field.name) or UNSUPPORTED.get(f"proxy.{field.name}", "")
    return reason and f"**Refused.** {reason}"


class FieldTables:
    """The tables of one page. A struct gets its table where it first occurs, and links elsewhere.

    With `file_keys`, fields also have the names of configuration files. With `opaque_blocks`, a nested
    struct without descriptions is explained by the meaning of its field.
    """

    def __init__(self, *, file_keys: bool = False, opaque_blocks: bool = False) -> None:
        self._file_keys = file_keys
        self._opaque_blocks = opaque_blocks
        self.anchors: dict[type, str] = {}

    def render(self, struct: type, prefix: str) -> Iterator[str]:
        """Yields the table of a struct, and those of its blocks under headings that begin with `prefix`."""
        rows = []
        nested = {}
        for field, description in _described_fields(struct):
            names = [field.config_name] * self._file_keys + [field.encode_name]
            type_name, inner = _type_of(field.type)
            default = md.literal(field.default)
            if field.name.endswith("_ns"):
                type_name = "duration"
                default = ""
            if inner and self._has_table(field, inner):
                if inner not in self.anchors:
                    nested[inner] = prefix + names[0]
                    self.anchors[inner] = md.anchor(nested[inner])
                type_name = f"[{type_name}]({self.anchors[inner]})"
            meaning, default = md.meaning_and_default(description, default)
            rows.append((md.name_cell(names, type_name, default), meaning))
        yield md.table(("Field", "Meaning"), rows)
        for inner, title in nested.items():
            yield f"#### {title}"
            yield from self.render(inner, f"{title}.")

    def _has_table(self, field: Field, struct: type) -> bool:
        is_opaque = self._opaque_blocks and struct.__name__ not in _descriptions()
        return not is_opaque and Tag.KEPT not in field.tags
