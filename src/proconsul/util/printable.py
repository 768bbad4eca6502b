"""Makes strings from other machines safe to show in terminals and logs."""

import re

NAME_CHARS_MAX = 128
TEXT_CHARS_MAX = 400
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f](?<!\r(?=\n))")
"""It begins with the set of characters, so that `re` skips all others quickly."""


def printable(text: str) -> str:
    """Replaces each control character by a question mark."""
    return (
        text
        if text.isprintable()
        else "".join(char if char.isprintable() else "?" for char in text)
    )


def escape_controls(text: str) -> str:
    """Escapes control characters except tabs and line ends. A JSON document keeps its meaning."""
    return _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def plain_name(name: str) -> str:
    """Returns an untrusted name as one short word, which cannot change the meaning of a remedy."""
    return re.sub(r"[^\w.:\[\]-]|^-", "_", name[:NAME_CHARS_MAX], flags=re.ASCII)


def plain_text(text: str, chars_max: int = TEXT_CHARS_MAX) -> str:
    """Returns untrusted text as one short line, without the marks of a command or the syntax of a shell."""
    return re.sub(r"[^ -~]|[$|&<>\\]", "?", re.sub(r'[`"]', "'", text[:chars_max]))
