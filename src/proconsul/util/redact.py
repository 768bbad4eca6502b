"""Hides text from a request that may be a token in the wrong place, before it is logged."""

from __future__ import annotations

import re

HIDDEN = "<hidden>"
SECRET_CHARS_MIN = 16
"""An unverified datacenter name of this length may be a secret. Configured tokens need not be UUIDs."""
_UUID = re.compile(r"[0-9a-f]{8}(?:(?:-|%2d)[0-9a-f]{4}){4}[0-9a-f]{8}", re.IGNORECASE)


def redact_uuids(text: str) -> str:
    """Hides all UUIDs, because a token's secret looks like any other ID."""
    return _UUID.sub(HIDDEN, text)
