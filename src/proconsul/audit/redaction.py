"""Makes the fields of an event safe to write: bounded, valid Unicode, and without misplaced secrets.

`audit.objects` keeps secrets out. This is the second defence, for a client that sends one in place of a name.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from proconsul.audit.objects import listed_fields
from proconsul.util.redact import HIDDEN, SECRET_CHARS_MIN, redact_credentials

CHARS_MAX = 512
ITEMS_MAX, UNSUCCESSFUL_ITEMS_MAX = 4096, 16
"""Padding must not hide a write, and a request without permissions must not cause a long line."""
_UUID = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){4}[0-9a-fA-F]{8}")
_UUID_CHARS = 36
_JWT = re.compile(r"\beyJ[\w-]+\.eyJ[\w.-]+")


class Redactor:
    """Redacts the fields of one event."""

    def __init__(self, secret: str, is_secret: Callable[[str], bool], items_max: int) -> None:
        """`secret` is the request's token. `is_secret` recognises those of other tokens."""
        self._secret = secret if len(secret) >= SECRET_CHARS_MIN else ""
        self._is_secret, self._items_max = is_secret, items_max

    def redact(self, value: Any) -> Any:
        """Returns plain JSON values without empty fields. Of a struct, only the listed fields remain."""
        if isinstance(value, str):
            return self._string(value)
        if isinstance(value, int):
            return value
        if isinstance(value, list | tuple):
            omitted = len(value) - self._items_max
            items = [self.redact(item) for item in value[: self._items_max]]
            return [*items, {"omitted": omitted}] if omitted > 0 else items
        fields = value if isinstance(value, dict) else listed_fields(value)
        return {name: self.redact(item) for name, item in fields.items() if item}

    def _string(self, whole: str) -> str:
        if len(whole) < SECRET_CHARS_MIN and whole.isascii() and "=" not in whole:
            return whole
        text = whole.replace(self._secret, HIDDEN) if self._secret else whole
        is_cut = len(text) > CHARS_MAX + _UUID_CHARS
        text = text[: CHARS_MAX + _UUID_CHARS]
        if len(text) >= _UUID_CHARS:
            text = _UUID.sub(lambda found: HIDDEN if self._is_secret(found[0]) else found[0], text)
            text = _JWT.sub(HIDDEN, text) if "eyJ" in text else text
        if "=" in text or "@" in text:
            text = redact_credentials(text)
        if is_cut:  # the end may be the beginning of a secret
            text = f"{text[:-_UUID_CHARS]}... ({len(whole)} characters)"
        return text if text.isascii() else text.encode(errors="backslashreplace").decode()
