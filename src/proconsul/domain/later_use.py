"""Finds the values in a request that a server of Consul 1.8 would drop, because it lacks the fields."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, get_args

from msgspec import Struct

from proconsul.domain.catalog import DIRECT, STRICT
from proconsul.domain.federation import FederationStateRequest
from proconsul.domain.fields import Field, Tag, declared_fields
from proconsul.util.unsupported import asks_nothing


def unstorable(request: Any, datacenter: str) -> str | None:
    """Returns the error for a write if `datacenter` has a server of Consul 1.8, or None if that is harmless.

    Federation states are copies of registrations, of which other datacenters need only addresses and health.
    """
    if isinstance(request, FederationStateRequest) or not (
        path := next(later_fields_in(request), "")
    ):
        return None
    return (
        f"{datacenter} has a server of Consul 1.8, which cannot store {path}: "
        "remove the setting, or replace that server with proconsul"
    )


def later_fields_in(value: Any) -> Iterator[str]:
    """Yields the dotted paths of the fields with `Tag.AFTER_CONSUL_1_8` that ask for something."""
    if isinstance(value, Struct):
        for field in _fields_to_search(type(value)):
            item = getattr(value, field.name)
            if Tag.AFTER_CONSUL_1_8 in field.tags:
                if _is_used(field, item):
                    yield field.encode_name
            elif item and item is not field.default:
                yield from (f"{field.encode_name}.{path}" for path in later_fields_in(item))
    elif isinstance(value, list | tuple | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from later_fields_in(item)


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
def _fields_to_search(struct: type) -> list[Field]:
    fields = declared_fields(struct)
    return [f for f in fields if Tag.AFTER_CONSUL_1_8 in f.tags or _holds_structs(f.type)]


def _holds_structs(type_: Any) -> bool:
    if isinstance(type_, type) and issubclass(type_, Struct):
        return True
    return any(map(_holds_structs, get_args(type_)))
