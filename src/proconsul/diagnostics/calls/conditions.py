"""Describes the conditions of routes and permissions, with the names that config entries use."""

from typing import Any

from msgspec import Struct

from proconsul.diagnostics.calls.report import DETAILS_MAX, shortened


def conditions(match: Struct | None) -> str:
    """Returns a text such as `PathPrefix=/admin Methods=[GET, PUT]`."""
    return shortened(_text(match) if match else "") or "any request"


def _text(value: Any) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_text, value[:DETAILS_MAX]))}]"
    if not isinstance(value, Struct):
        return shortened(str(value))
    fields = (getattr(value, name) for name in value.__struct_fields__)
    named = zip(value.__struct_encode_fields__, fields, strict=True)
    return " ".join(f"{name}={_text(field)}" for name, field in named if field)
