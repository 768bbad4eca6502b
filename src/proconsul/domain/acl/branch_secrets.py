"""The secret that a token has in a branch (docs/design/branches.md). It works nowhere else.

The centre replaces the token of a request that it forwards to a branch. A token that is local to the centre,
or grants nothing in the branch, is anonymous there. One whose secret is not a UUID is refused. The centre
does not forward restores, logins, writes of ACLs, or the branch's local tokens. A prepared query in a branch
shows its captured token derived, so an update from the centre has to send the real one again.
"""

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
