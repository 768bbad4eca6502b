"""Explains the characters that word processors, e-mail programs and web pages put into copied text."""

import re
lazy import unicodedata

_REMEDIES = {
    "[\u2018-\u201f\u00ab\u00bb\u2033]": 'Replace it with a plain "',
    "[\u00a0\u2000-\u200a\u202f\u3000]": "Replace it with a plain space",
    "[\u2010-\u2015\u2212]": "Replace it with a plain -",
    "[\u00ad\u200b-\u200f\u2060\ufeff]": "Delete it",
}


def hint(text: str) -> str:
    """Returns the end of a syntax error's message if `text` has such a character, and otherwise ""."""
    for characters, remedy in _REMEDIES.items():
        if found := re.search(characters, text):
            return (
                f": found a {unicodedata.name(found[0]).lower()} (U+{ord(found[0]):04X}). {remedy}"
            )
    return ""
