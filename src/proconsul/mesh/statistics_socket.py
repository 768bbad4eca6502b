"""Names the socket at which an Envoy serves `GET /stats`, and nothing else, to its agent.

Envoy sends a secret in its xDS stream, and demands the same in each request. The socket is abstract, so the
two users need no common directory. Its name is a digest of the secret, so a proxy cannot make the agent
connect to another program, or to the Envoy of another service.

The agent must not get the whole admin interface, which can stop Envoy. Envoy's load reports would not do
either, since they have no latency. The socket works only on Linux, and within one network namespace.

With `-bootstrap`, the secret is derived from the token. A local user can then occupy the socket while Envoy
is stopped, and learn the secret.

See docs/design/envoy.md.
"""

import hashlib

SECRET_HEADER = "x-proconsul-statistics"


def socket_name(secret: str) -> str:
    """Returns the name of the abstract socket, without the leading `@` or NUL."""
    digest = hashlib.sha256(secret.encode(errors="replace")).hexdigest()
    return f"proconsul-statistics-{digest[:32]}"
