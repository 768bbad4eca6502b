"""Checks the fields of a request whose types allow any msgpack: free-form data, byte fields and times.

A server that cannot read a command in the log stops, and stops again after every start. Endpoints check only
the fields that they use, but often commit the whole request. So all such fields of a write are checked here,
before an endpoint gets it, and again before a command is proposed.
"""

from functools import cache
from typing import Any, get_args

import msgspec
from msgspec import Raw

from proconsul.domain.base import bytes_of, decode, encode, is_byte_field, is_nil
from proconsul.domain.catalog.definitions import ServiceBody
from proconsul.domain.catalog.validate import free_form_problem
from proconsul.domain.fields import BYTE_FIELDS, declared_fields
from proconsul.util.errors import WireError
from proconsul.wire.gotime import is_time


def check_loose_fields(struct: msgspec.Struct, path: str = "") -> None:
    """Raises `WireError` with the path of the first field that a server could not read."""
    for name, key, default in _loose_fields(type(struct)):
        value = getattr(struct, name)
        if value == default:  # defaults are always readable
            continue
        if isinstance(value, Raw):
            _check_raw(name, value, path + key)
        elif isinstance(value, msgspec.Struct):
            check_loose_fields(value, f"{path}{key}.")
        elif isinstance(value, list):
            for at, row in enumerate(value):
                check_loose_fields(row, f"{path}{key}[{at}].")
        elif value and (problem := free_form_problem(value, path + key)):
            raise WireError(problem.reason)
        elif name == "sidecar_service":
            connect = decode(encode(value), ServiceBody).connect
            if connect is not None and connect.sidecar_service is not None:
                raise WireError("A SidecarService cannot have a nested SidecarService")


def _check_raw(name: str, value: Raw, path: str) -> None:
    if not is_byte_field(value):
        raise WireError(f"{path} must be bytes")
    if name not in BYTE_FIELDS and not is_nil(value) and not is_time(bytes_of(value)):
        raise WireError(f"{path}: not a Go time")


@cache
def _loose_fields(type_: type[msgspec.Struct]) -> tuple[tuple[str, str, object], ...]:
    """Returns (attribute, name on the wire, default) of the fields that are loose or contain loose ones."""
    return tuple(
        (field.name, field.encode_name, field.default)
        for field in declared_fields(type_)
        if field.name.startswith("raw_") or _is_loose(field.type)
    )


def _is_loose(type_: Any) -> bool:
    if isinstance(type_, type) and issubclass(type_, msgspec.Struct):
        return bool(_loose_fields(type_))
    return type_ is Any or any(map(_is_loose, get_args(type_)))
