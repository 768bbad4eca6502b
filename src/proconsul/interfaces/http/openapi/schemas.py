"""Converts types to JSON Schema (draft 2020-12), with one named component for each struct.

`msgspec.json.schema` would describe the msgpack form of our structs. Their JSON follows the tags and names of
`domain.fields`: times and bytes are strings, and some fields are hidden. Requests and responses share a
component, so that a client can read an object, change it, and write it back.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from enum import Enum
from importlib import import_module
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import msgspec
from msgspec import Raw, Struct, UnsetType

from proconsul.domain.base import GoStruct
from proconsul.domain.codec.json_view import optional_time
from proconsul.domain.fields import BYTE_FIELDS, Field, Tag, untagged
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.domain.options import WriteRequest
from proconsul.interfaces.http.operation import Deferred

type JsonSchema = dict[str, Any]

_SCALARS: dict[object, JsonSchema] = {
    Any: {},
    NoneType: {"type": "null"},
    bool: {"type": "boolean"},
    int: {"type": "integer"},
    float: {"type": "number"},
    str: {"type": "string"},
    bytes: {"type": "string", "contentEncoding": "base64"},
    datetime: {"type": "string", "format": "date-time"},
    timedelta: {"type": "string", "format": "go-duration"},
}
_PUBLIC_NAMES = {
    "ACL": "LegacyToken",
    "ApiTxnOp": "TxnOperation",
    "CheckServiceNode": "ServiceEntry",
    "CheckType": "ServiceCheckDefinition",
    "Export": "ServiceExport",
    "FindingRow": "Finding",
    "Import": "ServiceImport",
    "Overview": "ServersReport",
    "Path": "CallPath",
    "Report": "CallExplanation",
    "ServiceBody": "ServiceDefinition",
}
"""The components whose classes have names that are unclear or ambiguous outside their modules."""


class SchemaBuilder:
    """Converts types, and collects the `components` to which the results refer."""

    def __init__(self, *, for_responses: bool = False) -> None:
        """With `for_responses`, a field is also required if only a request may omit it."""
        self._for_responses = for_responses
        self.components: dict[str, JsonSchema] = {}
        self._structs: dict[str, type] = {}

    def schema(self, type_: Any) -> JsonSchema:
        """Returns the schema of a type. Raises `TypeError` if it has no JSON form or no unique name."""
        origin = get_origin(type_)
        arguments = get_args(type_)
        if isinstance(type_, Deferred):
            return self.schema(getattr(import_module(type_.module), type_.name))
        if origin is Annotated:
            return self.schema(arguments[0]) | _bounds(arguments[1:])
        if origin in (Union, UnionType):
            return any_of([self.schema(member) for member in arguments if member is not UnsetType])
        if origin is Literal:
            return self._enumeration(arguments)
        if origin in (dict, Mapping):
            return {"type": "object", "additionalProperties": self.schema(arguments[1])}
        if origin in (list, tuple, set, frozenset, Sequence):
            items = [self.schema(item) for item in arguments if item is not ...]
            return {"type": "array", "items": any_of(items)}
        if type_ in _SCALARS:
            return dict(_SCALARS[type_])
        if type_ is ConfigEntry:
            return {
                "type": "object",
                "anyOf": [self._reference(kind) for kind in ENTRY_TYPES.values()],
            }
        if isinstance(type_, type) and issubclass(type_, Enum):
            return self._enumeration([member.value for member in type_])
        if isinstance(type_, type) and issubclass(type_, Struct):
            return self._reference(type_)
        raise TypeError(f"{type_!r} has no JSON schema: declare the field with another type")

    def _enumeration(self, values: Sequence[object]) -> JsonSchema:
        return self.schema(type(values[0])) | {"enum": list(values)}

    def _reference(self, struct: type[Struct]) -> JsonSchema:
        name = _PUBLIC_NAMES.get(struct.__name__, struct.__name__)
        if name not in self._structs:
            self._structs[name] = struct
            self.components[name] = self._object(struct)
        elif self._structs[name] is not struct:
            raise TypeError(f"{struct} and {self._structs[name]} are both named {name}: rename one")
        return {"$ref": f"#/components/schemas/{name}"}

    def _object(self, struct: type[Struct]) -> JsonSchema:
        fields = untagged(struct, Tag.NO_JSON)
        if issubclass(struct, WriteRequest):  # handlers replace it by the token of the HTTP request
            fields = [field for field in fields if field.name != "token"]
        properties = {field.encode_name: self._property(struct, field) for field in fields}
        required = [field.encode_name for field in fields if self._is_required(struct, field)]
        if issubclass(struct, ConfigEntry):
            properties["Kind"]["enum"] = [struct.KIND]
            required.append("Kind")
        schema: JsonSchema = {"type": "object", "properties": properties}
        if required:
            schema["required"] = required
        if struct.__struct_config__.forbid_unknown_fields:
            schema["additionalProperties"] = False
        return schema

    def _is_required(self, struct: type[Struct], field: Field) -> bool:
        if Tag.OMIT_EMPTY in field.tags or UnsetType in get_args(field.type):
            return False
        omits_defaults = struct.__struct_config__.omit_defaults and not issubclass(struct, GoStruct)
        return not field.has_default or (self._for_responses and not omits_defaults)

    def _property(self, struct: type, field: Field) -> JsonSchema:
        if not issubclass(struct, GoStruct):
            return self.schema(field.type) | {"x-python-name": field.name}
        name = field.name.removesuffix("_ns").removeprefix("raw_")
        schema = self.schema(_json_type(field)) | {"x-python-name": name}
        return schema | {"readOnly": True} if Tag.KEPT in field.tags else schema


def any_of(schemas: Sequence[JsonSchema]) -> JsonSchema:
    """Returns a schema that accepts the values of all these. Different plain types become a list of types."""
    distinct = [schema for place, schema in enumerate(schemas) if schema not in schemas[:place]]
    if len(distinct) == 1:
        return distinct[0]
    types = [schema.get("type") for schema in distinct]
    merged = {keyword: value for schema in distinct for keyword, value in schema.items()}
    are_plain = all(isinstance(name, str) and types.count(name) == 1 for name in types)
    if are_plain and merged.keys().isdisjoint({"enum", "anyOf"}):
        return merged | {"type": types}
    return {"anyOf": distinct}


def _json_type(field: Field) -> object:
    """Returns the type that a field of one of Consul's structs has in JSON."""
    if field.name in BYTE_FIELDS:
        return bytes | None
    if field.type is Raw:
        return datetime | None if field.to_json is optional_time else datetime
    if field.name.endswith("_ns"):  # requests may have a string where responses have nanoseconds
        return timedelta if field.to_json else int | timedelta
    return field.type


def _bounds(annotations: Sequence[object]) -> JsonSchema:
    return {
        keyword: bound
        for meta in annotations
        if isinstance(meta, msgspec.Meta)
        for keyword, bound in (("minimum", meta.ge), ("maximum", meta.le))
        if bound is not None
    }
