"""The SHA-256 fingerprints by which a certificate is pinned. `net.pinning` enforces them."""

import hashlib
import re


def fingerprint_of(der: bytes) -> str:
    """Returns the fingerprint of a certificate, as 64 hexadecimal digits in lower case."""
    return hashlib.sha256(der).hexdigest()


def parse_fingerprint(text: str) -> str | None:
    """Returns the form of `fingerprint_of` for those that browsers and `openssl x509` show, or None."""
    digits = re.sub(r"\Asha256(:| fingerprint=)|[: ]", "", text.lower())
    return digits if re.fullmatch("[0-9a-f]{64}", digits) else None
