"""Hides text that may be a secret, before it is logged."""

import re

HIDDEN = "<hidden>"
SECRET_CHARS_MIN = 16
"""An unverified datacenter name of this length may be a secret. Configured tokens need not be UUIDs."""
_UUID = re.compile(r"[0-9a-f]{8}(?:(?:-|%2d)[0-9a-f]{4}){4}[0-9a-f]{8}", re.IGNORECASE)
_KEY_LIKE = re.compile(r"[A-Za-z0-9+/]{20,}={1,2}|[A-Za-z0-9+]{24,}|proconsul1_\S+")
_URL_PASSWORD = re.compile(r"(://[^\s/:]*:)[^\s/]+(?=@)")
_ARGUMENT = re.compile(r"((?:token|secret|password|api[-_]?key)=)[^\s&\"']+", re.IGNORECASE)


def redact_credentials(text: str) -> str:
    """Hides the passwords in URLs, and the values of parameters and flags such as `token=`."""
    return _ARGUMENT.sub(rf"\1{HIDDEN}", redact_password(text))


def redact_password(text: str) -> str:
    """Hides only the passwords in URLs."""
    return _URL_PASSWORD.sub(rf"\1{HIDDEN}", text)


def redact_keys(text: str) -> str:
    """Hides UUIDs, invitations, and the long words that generated keys and secrets consist of."""
    return _KEY_LIKE.sub(HIDDEN, redact_uuids(text))


def redact_uuids(text: str) -> str:
    """Hides all UUIDs, because a token's secret looks like any other ID."""
    return _UUID.sub(HIDDEN, text)
