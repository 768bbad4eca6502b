"""Converts config entries from and to JSON, with Go's rules about omitted fields."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from proconsul.domain.catalog import ExposePath
from proconsul.domain.config_entries import kinds as c
from proconsul.domain.definitions import multierror
from proconsul.domain.golang.json import free_form, number
from proconsul.domain.golang.weak_decode import kind_name, weak_decode
from proconsul.util.errors import ProconsulError
from proconsul.util.goduration import format_duration_ns

_ALWAYS: dict[type, frozenset[str]] = {
    c.ServiceConfigEntry: frozenset({"protocol"}),
    c.ProxyConfigEntry: frozenset({"config"}),
    c.ServiceRouterConfigEntry: frozenset({"routes"}),
    c.ServiceSplitterConfigEntry: frozenset({"splits"}),
    c.ServiceSplit: frozenset({"weight"}),
    c.ServiceRouteHTTPMatchHeader: frozenset({"name"}),
    c.ServiceRouteHTTPMatchQueryParam: frozenset({"name"}),
    c.IngressGatewayConfigEntry: frozenset({"listeners"}),
    c.IngressListener: frozenset({"port", "protocol", "services"}),
    c.IngressService: frozenset({"name", "hosts"}),
    c.GatewayTLSConfig: frozenset({"enabled"}),
    c.TerminatingGatewayConfigEntry: frozenset({"services"}),
    ExposePath: frozenset({"parsed_from_check"}),
}
"""Fields that are in the JSON even when they are empty."""
_ENTRY_ALWAYS = frozenset({"kind", "name", "create_index", "modify_index"})


class ConfigEntryError(ProconsulError):
    """The value is not a config entry. The text is Consul's."""


def make(kind: str, name: str) -> c.ConfigEntry:
    """Returns an empty entry. Raises `ConfigEntryError` for an unknown kind."""
    type_ = c.ENTRY_TYPES.get(kind)
    if type_ is None:
        raise ConfigEntryError(f"invalid config entry kind: {kind}")
    return type_(name=name)


def from_map(raw: Any) -> c.ConfigEntry:
    """Converts an entry from a user's JSON or HCL (`DecodeConfigEntry`), without normalising or validating
    it.

    Raises `ConfigEntryError` or `WeakDecodeError`.
    """
    if raw is not None and not isinstance(raw, dict):
        raise ConfigEntryError(f"'' expected a map, got '{kind_name(raw)}'")
    raw = raw or {}
    if "Kind" not in raw and "kind" not in raw:
        raise ConfigEntryError("Payload does not contain a kind/Kind key at the top level")
    kind = raw["Kind"] if "Kind" in raw else raw["kind"]
    if not isinstance(kind, str):
        raise ConfigEntryError("Kind value in payload is not a string")
    entry, unused = weak_decode(raw, type(make(kind, "")))
    problems = [
        f'invalid config key "{key}"'
        + (
            ", namespaces are a consul enterprise feature"
            if key.lower().endswith("namespace")
            else ""
        )
        for key in unused
        if key not in {"CreateIndex", "ModifyIndex"}
    ]
    if problems:
        raise ConfigEntryError(multierror(problems))
    return entry


def view(entry: Any, show: Callable[[Any], Any] | None = None) -> dict[str, Any]:
    """Returns the JSON of an entry, or of a part of one. Omits the same fields as Go.

    `show` converts the values of its fields, in place of `value_view`.
    """
    always = _ALWAYS.get(type(entry), frozenset())
    if isinstance(entry, c.ConfigEntry):
        always |= _ENTRY_ALWAYS
    durations: dict[str, Any] = {}
    found: dict[str, Any] = {}
    # `msgspec.structs.fields` is too slow here, because it evaluates all annotations at every call.
    names = zip(entry.__struct_fields__, entry.__struct_encode_fields__, strict=True)
    for name, shown in names:
        value = getattr(entry, name)
        if name.endswith("_ns"):
            if value:  # Go's MarshalJSON writes this field before those of the embedded struct
                durations[shown] = format_duration_ns(value)
        elif value or name in always or isinstance(value, msgspec.Struct):
            found[shown] = (show or value_view)(value)
    return durations | found


def value_view(value: Any) -> Any:
    """Returns the JSON of a field's value."""
    if isinstance(value, msgspec.Struct):
        return view(value)
    if isinstance(value, list):
        return [value_view(item) for item in value]
    if isinstance(value, dict):
        if any(isinstance(item, msgspec.Struct) for item in value.values()):
            return {key: view(value[key]) for key in sorted(value)}
        return free_form(value)
    if isinstance(value, float):
        return number(round(value, 2))
    return value
