"""Go's `base64.StdEncoding`. It is strict, ignores line breaks, and has Go's error messages."""

import re
from base64 import b64decode
from binascii import Error

_LEGAL = re.compile(r"[A-Za-z0-9+/]*+")


def decode(text: str) -> bytes:
    """Returns the decoded bytes. Raises ValueError with Go's message."""
    kept = text.replace("\r", "").replace("\n", "") if "\r" in text or "\n" in text else text
    try:
        return b64decode(kept, validate=True)
    except Error, ValueError:
        raise ValueError(f"illegal base64 data at input byte {_illegal_at(kept)}") from None


def _illegal_at(text: str) -> int:
    """Returns where Go stops: at the first invalid character, or in the last, incomplete group."""
    legal = _LEGAL.match(text)
    assert legal is not None
    return legal.end() if legal.end() < len(text) else len(text) // 4 * 4
