"""The tree of configuration keys and their types. A key that is missing here stops the agent from starting.

It follows from the declarations in `settings`, the structs of services and checks, and the keys without an
effect in `config.unused`.
"""

import re
from collections.abc import Mapping
from datetime import timedelta
from enum import Enum
from typing import Annotated, Any, get_args, get_origin

from msgspec import Struct

from proconsul.config import unused
from proconsul.domain.base import non_optional
from proconsul.domain.catalog.definitions import CheckDefinition, CheckType, ServiceBody
from proconsul.domain.catalog.later_fields import UNSUPPORTED
from proconsul.domain.fields import Tag, untagged
from proconsul.settings.agent import AgentConfig, Blocks
from proconsul.settings.declare import settings_in


class ValueKind(Enum):
    """The type of a value. As in Consul's decoder, a string is not accepted for a number."""

    STR = "string"
    BOOL = "bool"
    INT = "int"
    FLOAT = "float64"
    DURATION = "duration"
    STRS = "list of strings"
    STR_MAP = "map of strings"
    STRS_MAP = "map of lists of strings"
    DURATION_MAP = "map of durations"
    MAP = "map"
    MAPS = "list of maps"
    ANY = "any"
    """For settings whose value is never used."""


class ListOf(Struct, frozen=True):
    """A list of sections. A single section counts as a list with one item."""

    section: Mapping[str, Any]


class MapOf(Struct, frozen=True):
    """Sections by a name that the user chooses."""

    section: Mapping[str, Any]


type Spec = ValueKind | ListOf | MapOf | Mapping[str, Any]

_KIND_OF_TYPE: dict[Any, ValueKind] = {
    str: ValueKind.STR,
    bool: ValueKind.BOOL,
    int: ValueKind.INT,
    float: ValueKind.FLOAT,
    timedelta: ValueKind.DURATION,
    list[str]: ValueKind.STRS,
    tuple[str, ...]: ValueKind.STRS,
    dict[str, str]: ValueKind.STR_MAP,
    Mapping[str, str]: ValueKind.STR_MAP,
    dict[str, list[str]]: ValueKind.STRS_MAP,
    dict[str, Any]: ValueKind.MAP,
    Mapping[str, Any]: ValueKind.MAP,
    Blocks: ValueKind.MAPS,
    Any: ValueKind.ANY,
}
_DURATIONS = {float: ValueKind.DURATION, Mapping[str, float]: ValueKind.DURATION_MAP}


def _section_of(struct: type) -> dict[str, Any]:
    return {
        field.config_name: _spec_of(timedelta if field.name.endswith("_ns") else field.type)
        for field in untagged(struct, Tag.NO_CONFIG)
    }


def _spec_of(type_: Any) -> Any:
    type_ = non_optional(type_)
    origin = get_origin(type_)
    arguments = get_args(type_)
    if type_ in _KIND_OF_TYPE:
        return _KIND_OF_TYPE[type_]
    if origin is Annotated:
        return _spec_of(arguments[0])
    if origin is list:
        return ListOf(_spec_of(arguments[0]))
    if origin is dict:
        return MapOf(_spec_of(arguments[1]))
    return CHECK if type_ is CheckType else _section_of(type_)


CHECK: dict[str, Spec] = _section_of(CheckDefinition)
"""The keys of a `check` definition."""

CHECK_ALIASES = {
    "serviceid": "service_id",
    "scriptargs": "args",
    "dockercontainerid": "docker_container_id",
    "tlsskipverify": "tls_skip_verify",
    "disableredirects": "disable_redirects",
    "deregistercriticalserviceafter": "deregister_critical_service_after",
}
"""Other spellings that Consul accepts in a check."""


def _service_section(*, is_sidecar: bool = False) -> dict[str, Spec]:
    """Returns the keys of `ServiceBody`, and those of later versions, which are reported by name."""
    service = _section_of(ServiceBody)
    service["proxy"]["expose"]["port"] = ValueKind.INT
    for path in UNSUPPORTED:
        *parents, key = path.split(".")
        section: Any = service
        for name in parents:
            section = section[name].section if isinstance(section[name], ListOf) else section[name]
        section[key] = ValueKind.ANY
    if is_sidecar:
        del service["connect"]["sidecar_service"]
    else:
        service["connect"]["sidecar_service"] = _service_section(is_sidecar=True)
    return service


SERVICE = _service_section()
"""The keys of a `service` definition."""

SETTINGS = {field.keys[0]: field for field in settings_in(AgentConfig)}
"""The declaration of every setting, by its present key."""

TLS_PORTS = ("internal_rpc", "https", "grpc")


def split_key(key: str) -> list[str]:
    """Returns the names in a dotted key. The dot in a name like `disable_compat_1.9` separates nothing."""
    return re.split(r"\.(?!\d)", key)


def _insert(section: dict[str, Any], names: list[str], type_: Any) -> None:
    """Adds a key. `NAME` stands for the label of a block, and `[]` for a list of blocks."""
    name, *rest = names
    if rest[:1] == ["NAME"]:
        _insert(section.setdefault(name, MapOf({})).section, rest[1:], type_)
    elif name.endswith("[]"):
        _insert(section.setdefault(name[:-2], ListOf({})).section, rest, type_)
    elif rest:
        _insert(section.setdefault(name, {}), rest, type_)
    elif isinstance(type_, dict):
        for key, inner in type_.items():
            _insert(section, [name, key], inner)
    else:
        assert name not in section, f"the setting {name} is declared twice"
        section[name] = type_ if isinstance(type_, ValueKind) else _KIND_OF_TYPE[type_]


def _root() -> dict[str, Spec]:
    root: dict[str, Any] = {}
    for field in settings_in(AgentConfig):
        for key in field.keys:
            _insert(
                root, split_key(key), _DURATIONS[field.type] if field.is_duration else field.type
            )
    for key, (type_, _) in (unused.UNSUPPORTED | unused.WITHOUT_EFFECT | unused.IGNORED).items():
        _insert(root, split_key(key), type_)
    root["tls"] |= dict.fromkeys(TLS_PORTS, root["tls"]["defaults"])
    # These blocks may be repeated, which Consul refuses
    root["check"] = root["checks"] = ListOf(CHECK)
    root["service"] = root["services"] = ListOf(SERVICE)
    return root


ROOT = _root()
