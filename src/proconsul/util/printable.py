"""Makes strings from other machines safe to show in terminals and logs."""

from __future__ import annotations


def printable(text: str) -> str:
    """Replaces each control character by a question mark."""
    return "".join(char if char.isprintable() else "?" for char in text)
