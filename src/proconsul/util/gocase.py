"""Converts names to lower case as Go's `strings.ToLower` does, which is how Consul keys its rows.

`str.lower` must not be used for such keys. It turns `İ` into two characters, treats a final `Σ` specially,
and follows the Unicode version of the interpreter, so servers would disagree about which names are equal.
"""

import re
import string
from functools import cache, lru_cache

_LATER_CAPITALS = (
    r"\u1c89\u2c2f\ua7c0\ua7c7-\ua7f5"
    r"\U00010570-\U00010595\U00010d50-\U00010d65\U00016ea0-\U00016eb8"
)
"""The capital letters that Consul 1.8 does not know."""
_BEFORE_UNICODE_13 = re.compile(f"[^{_LATER_CAPITALS}]+")
_AS_IN_PYTHON = re.compile(rf"[^İΣ\udc80-\udcff{_LATER_CAPITALS}]*+")
_ESCAPED_BYTES = range(0xDC80, 0xDD00)
_EXCEPTIONS = {ord("İ"): "i", ord("Σ"): "\u03c3"} | dict.fromkeys(_ESCAPED_BYTES, "\ufffd")

_ASCII_LOWER = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


def go_lower(name: str) -> str:
    """Returns the name in lower case. Each byte that is not UTF-8 becomes U+FFFD."""
    if name.isascii():
        return name.lower()
    return _lower_unicode(name)


@lru_cache(maxsize=8)
def _lower_unicode(name: str) -> str:
    """This is slow, and one command may repeat a long name for each of thousands of checks."""
    return name.lower() if _AS_IN_PYTHON.fullmatch(name) else name.translate(_lower_table())


@cache
def _lower_table() -> str:
    """Returns the lower case of each code point in the first two planes. The others have no capitals."""
    chars = "".join(map(chr, range(0x20000))).translate(_EXCEPTIONS)
    return _BEFORE_UNICODE_13.sub(lambda run: run[0].lower(), chars)


def equal_fold(first: str, second: str) -> bool:
    """Compares like Go's `strings.EqualFold`. Here `İ` is not `i`, and all sigmas are equal."""
    return len(first) == len(second) and go_lower(first.casefold()) == go_lower(second.casefold())


class Spellings:
    """Finds IDs or names that differ only in case, without a scan.

    The catalog treats them as one, but agents and gossip do not. Only those with capitals need memory.
    """

    def __init__(self) -> None:
        self._by_lower_case: dict[str, set[str]] = {}

    def add(self, row_id: str) -> None:
        """Notes that an ID is in use."""
        if (lower := go_lower(row_id)) != row_id:
            self._by_lower_case.setdefault(lower, set()).add(row_id)

    def discard(self, row_id: str) -> None:
        """Forgets an ID, if it was added."""
        if spellings := self._by_lower_case.get(lower := go_lower(row_id)):
            spellings.discard(row_id)
            if not spellings:
                del self._by_lower_case[lower]

    def of(self, row_id: str) -> list[str]:
        """Returns the ID in lower case, and its other spellings that are in use."""
        lower = go_lower(row_id)
        return [lower, *self._by_lower_case.get(lower, ())]


def ascii_lower(text: str) -> str:
    """Returns the text with only its ASCII letters in lower case."""
    return text.lower() if text.isascii() else text.translate(_ASCII_LOWER)
