"""Converts JSON objects to structs like Go's `encoding/json`, and refuses unknown fields.

Unknown fields with Go's zero value are accepted, because later versions of the official client send them with
every request.

Upper and lower case in names are equal. As in Consul's `UnmarshalJSON` methods, the types in definitions also
accept snake_case. Durations are text ("10s") or nanoseconds. The errors are Go's.
"""

from collections.abc import Callable, Iterable
from copy import replace
from functools import cache, lru_cache, partial
from typing import Any, get_args, get_origin

import msgspec

from proconsul.domain.acl.types import ACLPolicy, ACLRole, ACLTemplatedPolicy, ACLToken
from proconsul.domain.base import Int64, Uint64, non_optional, zero_value
from proconsul.domain.catalog.definitions import (
    CheckDefinition,
    CheckType,
    ServiceBody,
    ServiceDefinition,
)
from proconsul.domain.catalog.types import (
    ConnectProxyConfig,
    DeregisterRequest,
    ExposePath,
    HealthCheck,
    HealthCheckDefinition,
    NodeService,
    ServiceConnect,
    Upstream,
)
from proconsul.domain.fields import Tag, tagged, untagged
from proconsul.domain.golang.parse import (
    GoDecodeError,
    is_unset,
    parse_json,
    type_mismatch,
    unknown_field,
    with_floats,
)
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.unsupported import names_other_tenant

type _Converter = Callable[[Any, str], Any]
"""Converts a JSON value other than null. It also gets the name of its field for error texts."""


class _Field(msgspec.Struct, frozen=True):
    name: str
    go_name: str
    convert: _Converter
    plain_type: type | None
    """The type of JSON values that need no conversion. Most fields have one."""
    names_tenant: bool


_IGNORED: dict[type, frozenset[str]] = {
    ACLTemplatedPolicy: frozenset({"templateid"}),
    CheckType: frozenset({"serviceid", "service_id"}),
    DeregisterRequest: frozenset({"address"}),
    HealthCheck: frozenset({"exposedport", "interval", "timeout"}),
    NodeService: frozenset({"contenthash", "datacenter"}),
}
"""Fields that official clients send, but that have no meaning in a request."""
_OWN_DECODER = frozenset(
    {ACLPolicy, ACLRole, ACLToken, CheckDefinition, CheckType, ConnectProxyConfig,
     DeregisterRequest, ExposePath, HealthCheckDefinition, ServiceConnect, Upstream}
)  # fmt: skip
"""Types that Consul decodes through an anonymous struct. Go's error texts then do not name the struct."""
_INT_BITS = 63
_SIGNED = range(1 - (1 << _INT_BITS), 1 << _INT_BITS)
_RANGES = {int: _SIGNED, Int64: _SIGNED, Uint64: range(1 << 64)}
_GO_TYPES = {
    str: "string",
    bool: "bool",
    float: "float64",
    int: "int",
    Int64: "int",
    Uint64: "uint64",
}


def decode_struct[T](value: Any, type_: type[T], where: str = "") -> T:
    """Converts `value` to a struct. Raises `GoDecodeError`."""
    if value is None:
        return type_()
    if not isinstance(value, dict):
        raise type_mismatch(value, where, f"structs.{_go_struct_name(type_)}")
    struct: type = type_  # mypy does not know that `type[T]` is hashable
    fields = _fields(struct)
    kwargs: dict[str, Any] = {}
    for key, item in value.items():
        field = fields.get(key.lower())
        if field is None or (field.names_tenant and names_other_tenant(key, item)):
            if key.lower() in _IGNORED.get(type_, ()) or is_unset(key, item):
                continue
            raise unknown_field(key)
        kind: object = type(item)
        if kind is field.plain_type and (kind is not int or 0 <= item < 1 << _INT_BITS):
            kwargs[field.name] = item
        elif item is not None:
            kwargs[field.name] = field.convert(item, _field_path(struct, where, field.go_name))
    if type_ is NodeService and (connect := kwargs.get("connect")) and connect.sidecar_service:
        sidecar = decode_struct(connect.sidecar_service, ServiceBody)
        kwargs["connect"] = ServiceConnect(connect.native, sidecar.as_stored())
    return type_(**_without_empty(type_, kwargs))


def _without_empty(type_: type, values: dict[str, Any]) -> dict[str, Any]:
    """Leaves later fields unset if a client sends their zero values, so that the log does not have them."""
    for name in _unset_if_empty(type_):
        value = values.get(name, True)
        if not value or (isinstance(value, msgspec.Struct) and value == type(value)()):
            del values[name]
    return values


@cache
def _unset_if_empty(type_: type) -> list[str]:
    later = (field for field in tagged(type_, Tag.OMIT_EMPTY) if field.is_later)
    return [field.name for field in later if field.default is msgspec.UNSET]


def _go_struct_name(struct: type) -> str:
    """Returns the name that errors show: the `GO_NAME` of a struct that has one, or that of its class."""
    return getattr(struct, "GO_NAME", struct.__name__)


@lru_cache(maxsize=1024)
def _field_path(type_: type, where: str, field: str) -> str:
    """Returns a field's name as Go's errors show it. `where` is the path of the enclosing struct."""
    if type_ in _OWN_DECODER:
        return f".{field}"
    path = where.partition(".")[2] + "." if where else ""
    return f"{_go_struct_name(type_)}.{path}{field}"


def decode_json[T](body: bytes, type_: type[T]) -> T:
    """Converts a request's body to a struct. Raises `GoDecodeError`."""
    return decode_struct(parse_json(body), type_)


@cache
def _fields(type_: type) -> dict[str, _Field]:
    """Returns the fields by their JSON names in lower case."""
    table: dict[str, _Field] = {}
    for field in untagged(type_, Tag.KEPT):
        entry = _Field(
            name=field.name,
            go_name=field.encode_name,
            convert=_converter(field.type, field.name),
            plain_type=_plain_type(non_optional(field.type)),
            names_tenant=names_other_tenant(field.encode_name, "other"),
        )
        table[field.encode_name.lower()] = entry
        if Tag.SNAKE_CASE in field.tags:
            table[field.name.removesuffix("_ns")] = table[field.config_name] = entry
    return table


def _plain_type(annotation: Any) -> type | None:
    """Returns the type of JSON values that a field accepts without conversion, or None."""
    if annotation in _RANGES:
        return int
    return annotation if annotation in (str, bool) else None


def _converter(annotation: Any, name: str = "") -> _Converter:
    """Returns the converter for the field `name`, or for an item of a list or a map."""
    type_ = non_optional(annotation)
    if name.endswith("_ns"):
        return lambda value, _: _duration(value)
    if type_ is Any:
        return lambda value, _: with_floats(value)
    if name == "sidecar_service":  # a definition, which is decoded later with its own types
        return partial(_nested, type_, dict, lambda value, _: value)
    if isinstance(type_, type) and issubclass(type_, msgspec.Struct):
        return partial(
            _nested, type_, dict, lambda value, shown: decode_struct(value, type_, shown)
        )
    if (container := get_origin(type_)) not in (list, dict):
        return partial(_scalar, type_)
    inner = get_args(type_)[-1]
    convert = _converter(inner)

    def convert_list(items: Iterable[Any], shown: str) -> list[Any]:
        return [zero_value(inner) if item is None else convert(item, shown) for item in items]

    def convert_map(items: dict[str, Any], shown: str) -> dict[str, Any]:
        return dict(zip(items, convert_list(items.values(), shown), strict=True))

    return partial(_nested, type_, container, convert_list if container is list else convert_map)


def _nested(annotation: Any, container: type, convert: _Converter, value: Any, shown: str) -> Any:
    if not isinstance(value, container):
        raise type_mismatch(value, shown, _go_type(annotation))
    return convert(value, shown)


def _scalar(annotation: Any, value: Any, shown: str) -> Any:
    """Converts a scalar, or reports a list or map in the wrong place."""
    is_number = type(value) in (int, float)
    if is_number and annotation is float:
        return float(value)
    if is_number and annotation in _RANGES:
        if isinstance(value, float) or value not in _RANGES[annotation]:
            raise GoDecodeError(
                f"json: cannot unmarshal number {value} into Go struct field {shown}"
                f" of type {_go_type(annotation)}"
            )
    elif type(value) is not annotation:
        raise type_mismatch(value, shown, _go_type(annotation))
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
        return f"structs.{_go_struct_name(annotation)}"
    return _GO_TYPES.get(annotation, "value")


def decode_service_definition(value: Any) -> ServiceDefinition:
    """Converts the body of a registration without validating it. Raises `GoDecodeError`."""
    if value is None:
        value = {}
    if not isinstance(value, dict):
        raise type_mismatch(value, "", "structs.ServiceDefinition")
    kwargs: dict[str, Any] = {}
    checks: list[CheckType] = []
    token = ""
    for key, item in value.items():
        found = _SERVICE_FIELDS.get(key.lower())
        if found is None:
            if is_unset(key, item):
                continue
            raise unknown_field(key)
        if item is None:
            continue
        name, convert = found
        converted = convert(item, f".{key[:1].upper()}{key[1:]}")
        if name == "check":
            # Configuration tools often write an empty check, which is ignored.
            checks[:0] = [converted] if converted != CheckType() else []
        elif name == "checks":
            checks += converted
        elif name == "token":
            token = converted
        else:
            kwargs[name] = converted
    service = NodeService(**_without_empty(NodeService, kwargs)).with_default_port()
    if not service.id:
        service = replace(service, id=service.service)
    if service.proxy.upstreams:
        upstreams = [
            replace(up, destination_type=up.destination_type or "service")
            for up in service.proxy.upstreams
        ]
        proxy = replace(service.proxy, upstreams=upstreams)
        service = replace(service, proxy=proxy)
    return ServiceDefinition(service=service, checks=tuple(checks), token=token)


def _service_fields() -> dict[str, tuple[str, _Converter]]:
    """Returns the attribute and its converter for each key of a registration, in lower case."""
    table = {key: (field.name, field.convert) for key, field in _fields(ServiceBody).items()}
    checks = _converter(list[CheckType])
    return table | {"name": ("service", _converter(str)), "checks": ("checks", checks)}


_SERVICE_FIELDS = _service_fields()
