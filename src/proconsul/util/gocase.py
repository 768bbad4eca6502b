"""Converts names to lower case as Go's `strings.ToLower` does, which is how Consul keys its rows.

`str.lower` must not be used for such keys. It turns `İ` into two characters, treats a final `Σ` specially,
and follows the Unicode version of the interpreter, so servers would disagree about which names are equal.
"""

from __future__ import annotations

from functools import cache

_CASED_END = 0x1E922
"""No capital letter has a higher code point."""
_AFTER_UNICODE_12 = (
    (0x1C89, 0x1C89), (0x2C2F, 0x2C2F), (0xA7C0, 0xA7C0), (0xA7C7, 0xA7F5), (0x10570, 0x10595),
    (0x10D50, 0x10D65), (0x16EA0, 0x16EB8),
)  # fmt: skip
"""These ranges have capital letters that Consul 1.8 does not know. They stay unchanged."""
_ESCAPED_BYTES = range(0xDC80, 0xDD00)
_REPLACEMENT = "\ufffd"


def go_lower(name: str) -> str:
    """Returns the name in lower case. Each byte that is not UTF-8 becomes U+FFFD."""
    return name.lower() if name.isascii() else name.translate(_simple_mapping())


@cache
def _simple_mapping() -> dict[int, str]:
    mapping = {
        ord(char): char.lower()[0] for char in map(chr, range(_CASED_END)) if char.lower() != char
    }
    for first, last in _AFTER_UNICODE_12:
        for code in range(first, last + 1):
            mapping.pop(code, None)
    return mapping | dict.fromkeys(_ESCAPED_BYTES, _REPLACEMENT)
