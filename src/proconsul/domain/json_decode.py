"""Converts JSON objects to structs like Go's `encoding/json`, and refuses unknown fields.

Unknown fields with Go's zero value are accepted, because later versions of the official client send them with
every request.

Upper and lower case in names are equal. As in Consul's `UnmarshalJSON` methods, the types in definitions also
accept snake_case. Durations are text ("10s") or nanoseconds. The errors are Go's.
"""

from __future__ import annotations

import types
from functools import cache
from typing import Any, TypeVar, Union, get_args, get_origin

import msgspec

from proconsul.domain.acl.types import ACLPolicy, ACLRole, ACLToken
from proconsul.domain.base import Int64, Uint64, zero_value
from proconsul.domain.catalog import (
    ConnectProxyConfig,
    DeregisterRequest,
    ExposePath,
    HealthCheck,
    HealthCheckDefinition,
    NodeService,
    ServiceConnect,
    Upstream,
)
from proconsul.domain.definitions import (
    CheckDefinition,
    CheckType,
    ServiceBody,
    ServiceDefinition,
)
from proconsul.domain.fields import Tag, declared_fields
from proconsul.domain.golang.parse import (
    GoDecodeError,
    is_unset,
    parse_json,
    with_floats,
)
from proconsul.util.goduration import parse_duration_ns

T = TypeVar("T")
_Field = tuple[str, Any, str, type | None]
"""The attribute, its type, its name for error texts, and the type of JSON values that need no conversion."""

_IGNORED: dict[type, frozenset[str]] = {
    CheckType: frozenset({"serviceid", "service_id"}),
    DeregisterRequest: frozenset({"address"}),
    HealthCheck: frozenset({"exposedport"}),
    NodeService: frozenset({"contenthash"}),
}
"""Fields that official clients send, but that have no meaning in a request."""
_OWN_DECODER = frozenset(
    {ACLPolicy, ACLRole, ACLToken, CheckDefinition, CheckType, ConnectProxyConfig,
     DeregisterRequest, ExposePath, HealthCheckDefinition, ServiceConnect, Upstream}
)  # fmt: skip
"""Types that Consul decodes through an anonymous struct. Go's error texts then do not name the struct."""
_INT_BITS = 63
_UNCHANGED = (str, bool)
"""Values of these types need no conversion and no check. Most fields have such a type."""


def decode_struct(value: Any, type_: type[T], where: str = "") -> T:
    """Converts `value` to a struct. Raises `GoDecodeError`."""
    if value is None:
        return type_()
    if not isinstance(value, dict):
        raise _mismatch(value, where, f"structs.{type_.__name__}")
    fields = _fields(type_)  # type: ignore[arg-type]  # mypy does not know that classes are hashable
    kwargs: dict[str, Any] = {}
    for key, item in value.items():
        found = fields.get(key.lower())
        if found is None:
            if key.lower() in _IGNORED.get(type_, ()) or is_unset(key, item):
                continue
            raise GoDecodeError(f'json: unknown field "{key}"')
        name, annotation, shown, plain_type = found
        kind: object = type(item)
        if kind is plain_type and (kind is not int or 0 <= item < 1 << _INT_BITS):
            kwargs[name] = item
        elif isinstance(item, (dict, list)):
            kwargs[name] = _value(item, annotation, _field_path(type_, where, shown), name)
        elif item is not None:
            kwargs[name] = _convert(item, annotation, _field_path(type_, where, shown), name)
    if type_ is NodeService and (connect := kwargs.get("connect")) and connect.sidecar_service:
        sidecar = decode_struct(connect.sidecar_service, ServiceBody)
        kwargs["connect"] = ServiceConnect(connect.native, sidecar.as_stored())
    return type_(**kwargs)


def _field_path(type_: type, where: str, field: str) -> str:
    """Returns a field's name as Go's errors show it. `where` is the path of the enclosing struct."""
    if type_ in _OWN_DECODER:
        return f".{field}"
    path = where.partition(".")[2] + "." if where else ""
    return f"{type_.__name__}.{path}{field}"


def decode_json(body: bytes, type_: type[T]) -> T:
    """Converts a request's body to a struct. Raises `GoDecodeError`."""
    return decode_struct((parse_json(body)), type_)


@cache
def _fields(type_: type) -> dict[str, _Field]:
    """Returns the fields by their JSON names in lower case."""
    table: dict[str, _Field] = {}
    for field in declared_fields(type_):
        entry = (field.name, field.type, field.encode_name, _plain_type(field.type))
        table[field.encode_name.lower()] = entry
        if Tag.SNAKE_CASE in field.tags:
            table[field.name.removesuffix("_ns")] = table[field.config_name] = entry
    return table


def _plain_type(annotation: Any) -> type | None:
    """Returns the type of JSON values that a field accepts without conversion, or None."""
    if annotation in (int, Int64, Uint64):
        return int
    return annotation if annotation in _UNCHANGED else None


def _value(value: Any, annotation: Any, shown: str, name: str) -> Any:
    """Converts the value of a field or an item, of any type."""
    if not isinstance(value, (dict, list)):
        return _convert(value, annotation, shown, name)
    annotation, origin = _shape(annotation)
    if annotation is Any:
        return with_floats(value)
    if isinstance(value, list):
        if origin is not list:
            return _convert(value, annotation, shown, name)
        inner = get_args(annotation)[0]
        return [_value(item, inner, shown, "") for item in value]
    if name == "sidecar_service":
        return value  # a definition, which is decoded later with its own types
    if origin is dict:
        inner = get_args(annotation)[1]
        return {key: _value(item, inner, shown, "") for key, item in value.items()}
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        return decode_struct(value, annotation, shown)
    return _convert(value, annotation, shown, name)


def _convert(value: Any, annotation: Any, shown: str, name: str) -> Any:
    """Converts a scalar, or reports a list or map in the wrong place."""
    if type(value) is annotation and annotation in _UNCHANGED:
        return value
    if annotation == Uint64:
        return _unsigned(value, shown)
    if annotation == Int64:
        annotation = int
    if value is None:
        return zero_value(annotation)
    if name.endswith("_ns"):
        return _duration(value)
    annotation, origin = _shape(annotation)
    if annotation is Any:
        return with_floats(value)
    if origin is not None:
        raise _mismatch(value, shown, _go_type(annotation))
    return _scalar(value, annotation, shown)


@cache
def _shape(annotation: Any) -> tuple[Any, Any]:
    """Returns a type without its `| None`, and the origin of that, such as `list` for `list[str]`."""
    if get_origin(annotation) in {Union, types.UnionType}:
        annotation = next(arg for arg in get_args(annotation) if arg is not types.NoneType)
    return annotation, get_origin(annotation)


def _scalar(value: Any, annotation: Any, shown: str) -> Any:
    if annotation is bool:
        if isinstance(value, bool):
            return value
    elif annotation is int:
        if isinstance(value, int) and not isinstance(value, bool):
            if value.bit_length() > _INT_BITS:
                raise GoDecodeError(
                    f"json: cannot unmarshal number {value} into Go struct field {shown} "
                    "of type int"
                )
            return value
        if isinstance(value, float):
            raise GoDecodeError(
                f"json: cannot unmarshal number {value} into Go struct field {shown} of type int"
            )
    elif annotation is float:
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            return float(value)
    elif isinstance(value, annotation):
        return value
    raise _mismatch(value, shown, _go_type(annotation))


def _unsigned(value: Any, shown: str) -> int:
    if value is None:
        return 0
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise _mismatch(value, shown, "uint64")
    if isinstance(value, float) or not 0 <= value < 1 << 64:
        raise GoDecodeError(
            f"json: cannot unmarshal number {value} into Go struct field {shown} of type uint64"
        )
    return value


def _duration(value: Any) -> int:
    if isinstance(value, str):
        try:
            return parse_duration_ns(value)
        except ValueError as error:
            raise GoDecodeError(str(error)) from None
    if isinstance(value, (int, float)) and not isinstance(value, bool) and abs(value) < 1 << 63:
        return int(value)
    return 0  # Go's switch ignores other types


def _go_type(annotation: Any) -> str:
    origin = get_origin(annotation)
    if origin is list:
        return "[]" + _go_type(get_args(annotation)[0])
    if origin is dict:
        return "map[string]" + _go_type(get_args(annotation)[1])
    if annotation is Any:
        return "interface {}"
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        return f"structs.{annotation.__name__}"
    return {str: "string", int: "int", bool: "bool", float: "float64"}.get(annotation, "value")


def _mismatch(value: Any, shown: str, wanted: str) -> GoDecodeError:
    kinds = {bool: "bool", int: "number", float: "number", str: "string", list: "array"}
    kind = kinds.get(type(value), "object")
    where = f"Go struct field {shown}" if shown else "Go value"
    return GoDecodeError(f"json: cannot unmarshal {kind} into {where} of type {wanted}")


def decode_service_definition(value: Any) -> ServiceDefinition:
    """Converts the body of a registration without validating it. Raises `GoDecodeError`."""
    if value is None:
        value = {}
    if not isinstance(value, dict):
        raise _mismatch(value, "", "structs.ServiceDefinition")
    kwargs: dict[str, Any] = {}
    checks: list[CheckType] = []
    token = ""
    for key, item in value.items():
        found = _SERVICE_FIELDS.get(key.lower())
        if found is None:
            if is_unset(key, item):
                continue
            raise GoDecodeError(f'json: unknown field "{key}"')
        if item is None:
            continue
        name, annotation = found
        converted = _value(item, annotation, f".{key[:1].upper()}{key[1:]}", name)
        if name == "check":
            # Configuration tools often write an empty check, which is ignored.
            checks[:0] = [converted] if converted != CheckType() else []
        elif name == "checks":
            checks += converted
        elif name == "token":
            token = converted
        else:
            kwargs[name] = converted
    service = NodeService(**kwargs)
    if not service.id:
        service = msgspec.structs.replace(service, id=service.service)
    if service.proxy.upstreams:
        upstreams = [
            msgspec.structs.replace(up, destination_type=up.destination_type or "service")
            for up in service.proxy.upstreams
        ]
        proxy = msgspec.structs.replace(service.proxy, upstreams=upstreams)
        service = msgspec.structs.replace(service, proxy=proxy)
    return ServiceDefinition(service=service, checks=tuple(checks), token=token)


def _service_fields() -> dict[str, tuple[str, Any]]:
    """Returns the attribute and the type for each key of a registration, in lower case."""
    table = {key: field[:2] for key, field in _fields(ServiceBody).items()}
    return table | {"name": ("service", str), "checks": ("checks", list[CheckType])}


_SERVICE_FIELDS = _service_fields()
