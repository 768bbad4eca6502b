"""Finds the values in a request that a server of Consul would drop, because it lacks the fields."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, get_args

from msgspec import Struct

from proconsul.domain.catalog.types import DIRECT, STRICT, NodeService
from proconsul.domain.federation.states import FederationStateRequest
from proconsul.domain.fields import Field, Tag, declared_fields
from proconsul.domain.levels import Level
from proconsul.util.unsupported import KINDS, NAMESPACES, asks_nothing, explain_field, explain_path

_LACKING = {
    Level.CONSUL_1_8: Tag.AFTER_CONSUL_1_8 | Tag.AFTER_CONSUL_1_16,
    Level.CONSUL_1_9: Tag.AFTER_CONSUL_1_8 | Tag.AFTER_CONSUL_1_16 | Tag.REMOVED_BY_CONSUL_1_16,
    Level.CONSUL_1_16: Tag.AFTER_CONSUL_1_16 | Tag.REMOVED_BY_CONSUL_1_16,
}
"""The versions between the tested ones are trusted only with the fields that both have."""


def is_portable(request: Any) -> bool:
    """Returns True if every version has all fields that a write uses.

    This runs for each write at each hop, so it builds no paths.
    """
    if isinstance(request, Struct):
        for field, is_tagged in _fields_not_everywhere(type(request)):
            item = getattr(request, field.name)
            if item != field.default and (
                _is_used(field, item) if is_tagged else not is_portable(item)
            ):
                return False
    elif isinstance(request, (list, tuple, dict)):
        return all(map(is_portable, request.values() if isinstance(request, dict) else request))
    return True


def unstorable(request: Any, datacenter: str, level: Level = Level.CONSUL_1_8) -> str | None:
    """Returns the error for a write if `datacenter` has a server of `level`, or None if that is harmless.

    Federation states are copies of registrations, of which other datacenters need only addresses and health.
    """
    if isinstance(request, FederationStateRequest) or not (
        path := next(later_fields_in(request, level), "")
    ):
        return None
    return (
        f"{datacenter} has a server of {level.label}, which cannot store {path}: "
        "remove the setting, or replace that server with proconsul"
    )


def later_fields_in(value: Any, level: Level = Level.CONSUL_1_8) -> Iterator[str]:
    """Yields the dotted paths of the fields that ask for something and that a server of `level` lacks."""
    return _used_fields(value, _LACKING[level]) if level in _LACKING else iter(())


def unsupported_fields_in(value: Any) -> Iterator[str]:
    """Yields the dotted paths of the stored fields that ask for a feature that we lack."""
    return _used_fields(value, Tag.KEPT)


def unsupported_in_service(service: NodeService) -> str:
    """Returns the error for a service of Consul that needs a feature that we lack, or ""."""
    return KINDS.get(service.kind) or explain_path(next(unsupported_fields_in(service), ""))


def _used_fields(value: Any, tags: Tag) -> Iterator[str]:
    if isinstance(value, Struct):
        for field, is_tagged in _fields_to_search(type(value), tags):
            item = getattr(value, field.name)
            if item == field.default:
                continue
            if not is_tagged:
                yield from (f"{field.encode_name}.{path}" for path in _used_fields(item, tags))
            elif _is_used(field, item):
                yield field.encode_name
    elif isinstance(value, list | tuple | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _used_fields(item, tags)


def _is_used(field: Field, value: Any) -> bool:
    if isinstance(value, Struct):
        inner = declared_fields(type(value))
        return any(_is_used(part, getattr(value, part.name)) for part in inner)
    if value == 0 and field.default is None:  # such as a limit of 0
        return True
    if (field.name, value) in (("mode", DIRECT), ("mutual_tls_mode", STRICT)):
        return False  # Consul 1.8 always behaves this way
    return bool(value) and value != field.default and not asks_nothing(field.name, value)


@cache
def _fields_to_search(struct: type, tags: Tag) -> list[tuple[Field, bool]]:
    def is_wanted(field: Field) -> bool:
        if tags is Tag.KEPT:  # The community edition gives no meaning to namespaces either.
            return explain_field(field.encode_name) not in ("", NAMESPACES)
        return bool(tags & field.tags)

    fields = declared_fields(struct)
    return [(f, is_wanted(f)) for f in fields if is_wanted(f) or _holds_structs(f.type)]


@cache
def _fields_not_everywhere(struct: type) -> list[tuple[Field, bool]]:
    return _fields_to_search(struct, _LACKING[Level.CONSUL_1_9])


def _holds_structs(type_: Any) -> bool:
    if isinstance(type_, type) and issubclass(type_, Struct):
        return True
    return any(map(_holds_structs, get_args(type_)))
