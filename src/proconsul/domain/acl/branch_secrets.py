"""The secret that a token has in a branch (docs/design/branches.md). It works nowhere else."""

from __future__ import annotations

import hmac
import uuid

from proconsul.util.defaults import ANONYMOUS_SECRET

PUBLIC_SECRETS = ("", ANONYMOUS_SECRET)
"""Both stand for the anonymous token, in every datacenter."""


def derive_secret(secret: str, datacenter: str, incarnation: int) -> str:
    """Returns a UUID made of HMAC-SHA256 (RFC 2104) of a branch's identity, with `secret` as the key.

    The branch can test guesses of `secret` against the result, so only random secrets may be passed.
    """
    if secret in PUBLIC_SECRETS:
        return secret
    identity = f"proconsul branch token {datacenter} {incarnation}"
    digest = hmac.digest(secret.encode(), identity.encode(), "sha256")
    return str(uuid.UUID(bytes=digest[:16], version=4))
