"""Makes strings from other machines safe to show in terminals and logs."""

from __future__ import annotations

import re

_CONTROL = re.compile(r"(?!\r\n)[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def printable(text: str) -> str:
    """Replaces each control character by a question mark."""
    return "".join(char if char.isprintable() else "?" for char in text)


def escape_controls(text: str) -> str:
    """Escapes control characters except tabs and line ends. A JSON document keeps its meaning."""
    return _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
