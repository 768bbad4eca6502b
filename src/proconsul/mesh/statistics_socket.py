"""Names the socket at which an Envoy serves `GET /stats`, and nothing else, to its agent.

Envoy sends a secret in its xDS stream, and demands the same in each request. The socket is abstract, so the
two users need no common directory. Its name is a digest of the secret, so a proxy cannot make the agent
connect to another program, or to the Envoy of another service.

See docs/design/envoy.md.
"""

import hashlib

SECRET_HEADER = "x-proconsul-statistics"


def socket_name(secret: str) -> str:
    """Returns the name of the abstract socket, without the leading `@` or NUL."""
    digest = hashlib.sha256(secret.encode(errors="replace")).hexdigest()
    return f"proconsul-statistics-{digest[:32]}"
