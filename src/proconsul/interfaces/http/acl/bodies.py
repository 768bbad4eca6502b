"""Decodes ACL rows from request bodies (`UnmarshalJSON` in structs/acl.go)."""

from typing import Any

from msgspec import Raw
from msgspec.structs import replace

from proconsul.domain.acl import types as t
from proconsul.domain.acl.requests import ACLBootstrapRequest
from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.base import NIL, raw_bytes
from proconsul.domain.golang.parse import GoDecodeError, parse_as, parse_json, type_mismatch
from proconsul.util.errors import WireError
from proconsul.util.goquote import go_quote
from proconsul.wire.gotime import ZERO_TIME_NS, encode_time, parse_time

_LAYOUT = '"2006-01-02T15:04:05Z07:00"'
_HIDDEN = frozenset({"type", "syntax"})
"""Fields that JSON neither shows nor reads."""

_SPECIAL = frozenset({"expirationtime", "createtime", "hash"})
_ALIASED = "struct { Hash string; *structs.Alias }"


def read_token(body: bytes) -> t.ACLToken:
    """Decodes the body of a request that writes a token. Raises `GoDecodeError`."""
    value = _object(body, "struct { ExpirationTTL interface {}; Hash string; *structs.Alias }")
    expires = value.pop("expirationtime", None)
    created = value.pop("createtime", None)
    row = decode_struct(value, t.ACLToken)
    return replace(
        row,
        raw_expiration_time=_raw_time(expires, "ExpirationTime"),
        raw_create_time=_raw_time(created, "CreateTime") if created else row.raw_create_time,
    )


def read_policy(body: bytes) -> t.ACLPolicy:
    """Decodes the body of a request that writes a policy. Raises `GoDecodeError`."""
    return decode_struct(_object(body, _ALIASED), t.ACLPolicy)


def read_bootstrap(body: bytes) -> ACLBootstrapRequest:
    """Decodes the body of a bootstrap request, which may be empty."""
    value = parse_json(body) if body else None
    return decode_struct(value, ACLBootstrapRequest)


def read_role(body: bytes) -> t.ACLRole:
    """Decodes the body of a request that writes a role. Raises `GoDecodeError`."""
    return decode_struct(_object(body, _ALIASED), t.ACLRole)


def _object(body: bytes, type_: str) -> dict[str, Any]:
    """Returns the fields of a row without its hash, which servers compute again."""
    fields = {}
    for key, item in parse_as(body, dict, type_, exact=True).items():
        known = key.lower()
        if known in _HIDDEN:
            raise GoDecodeError(f"json: unknown field {go_quote(key)}")
        fields[known if known in _SPECIAL else key] = item
    if not isinstance(digest := fields.pop("hash", None), str | None):
        raise type_mismatch(digest, ".Hash", "string")
    return fields


def _raw_time(value: Any, name: str) -> Raw:
    if value is None:
        return NIL
    text = f'"{value}"'
    if not isinstance(value, str):
        raise type_mismatch(value, f".{name}", "time.Time")
    try:
        moment = parse_time(value)
    except WireError:
        raise GoDecodeError(
            f'parsing time "{text}" as "{_LAYOUT}": cannot parse "{value}"" as "2006"'
        ) from None
    return NIL if moment == ZERO_TIME_NS else raw_bytes(encode_time(moment))
