"""Encodes JSON to the same bytes as Go's encoder.

`<`, `>` and `&` are escaped, floats have Go's form, and bytes that are not UTF-8 are replaced. The caller
decides which fields are omitted, null or empty (`domain.codec.json_view`).
"""

from decimal import Decimal
from typing import Any

import msgspec
from msgspec import Raw

_NESTING_MAX = 64
_ENCODED_MAP_BYTES_MAX = 2048
_encoder = msgspec.json.Encoder()
_sorting_encoder = msgspec.json.Encoder(order="deterministic")
_ESCAPES = (
    (b"<", b"\\u003c"),
    (b">", b"\\u003e"),
    (b"&", b"\\u0026"),
    ("\u2028".encode(), b"\\u2028"),
    ("\u2029".encode(), b"\\u2029"),
)


def to_json(value: object) -> bytes:
    """Returns compact JSON with the same bytes as Go's `json.Marshal`."""
    return escape_html(unescaped_json(value))


def unescaped_json(value: object) -> bytes:
    """Returns compact JSON that still needs `escape_html`, which is faster for many rows together."""
    try:
        return _encoder.encode(value)
    except UnicodeEncodeError:
        return _encoder.encode(_replace_invalid(value))


def sorted_map(strings: dict[str, Any]) -> dict[str, Any] | Raw:
    """Returns a map of strings with its keys in order. It is mostly encoded, as msgspec sorts faster."""
    if len(strings) == 1:
        return strings
    try:
        encoded = _sorting_encoder.encode(strings)
    except UnicodeEncodeError:
        return dict(sorted(strings.items()))
    # A row can have thousands of maps, so it must not keep copies of long strings.
    return Raw(encoded) if len(encoded) <= _ENCODED_MAP_BYTES_MAX else dict(sorted(strings.items()))


def fields_of(struct: msgspec.Struct) -> dict[str, Any]:
    """Returns the fields that the JSON of a struct has, by their keys. The values are not converted."""
    fields = zip(struct.__struct_encode_fields__, msgspec.structs.astuple(struct), strict=True)
    return {key: value for key, value in fields if value is not msgspec.UNSET}


def escape_html(data: bytes) -> bytes:
    """Escapes the same characters in JSON as Go's `json.HTMLEscape`."""
    for plain, escape in _ESCAPES:
        if plain[0] in data:  # searching for a single byte is several times faster
            data = data.replace(plain, escape)
    return data


def _replace_invalid(value: object) -> object:
    if isinstance(value, str):
        text = value.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
        # Go writes an escape for invalid bytes, but leaves a U+FFFD in the text unchanged.
        if text == value:
            return value
        return Raw(_encoder.encode(text).replace("\ufffd".encode(), b"\\ufffd"))
    if isinstance(value, dict):
        return {_valid_key(key): _replace_invalid(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_replace_invalid(item) for item in value]
    if isinstance(value, msgspec.Struct):
        return _replace_invalid(fields_of(value))
    return value


def _valid_key(key: object) -> object:
    if isinstance(key, str):
        return key.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    return key


def number(value: float) -> int | float | Raw:
    """Returns a float in Go's form: whole numbers without a point, and no exponent from 1e-6 to 1e21."""
    size = abs(value)
    if size < 1e21 and value.is_integer():
        return int(value)
    if 1e-6 <= size < 1e-3:  # where Python's shortest form would have an exponent
        return Raw(f"{Decimal(repr(value)):f}".encode())
    if size < 1e-6 or size >= 1e21:
        mantissa, _, exponent = repr(value).partition("e")
        sign = exponent[0] if exponent[0] in "+-" else "+"
        return Raw(f"{mantissa}e{sign}{exponent.lstrip('+-').lstrip('0').rjust(1, '0')}".encode())
    return value


def free_form(value: Any, depth: int = 0) -> Any:
    """Converts a free-form configuration value: maps are sorted, and floats have Go's form."""
    if depth > _NESTING_MAX:
        return None
    if isinstance(value, float):
        return number(value)
    if not value:
        return value
    if isinstance(value, dict):
        return {key: free_form(value[key], depth + 1) for key in sorted(value)}
    if isinstance(value, list):
        return [free_form(item, depth + 1) for item in value]
    return value
