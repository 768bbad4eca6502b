"""The names by which the external services of a machine share one Envoy (docs/design/envoy.md).

Each service keeps its sidecar's registration and its token. A sidecar is a *member* of the shared Envoy if
its definition in the agent's files has the digest of that Envoy's secret.
"""

import hashlib

SHARED_ID = "_external"
"""The ID with which the shared Envoy connects, and the instance of its unit. No added service can have it."""
SHARED_UNIT = f"proconsul-sidecar@{SHARED_ID}"
SECRET_DIGEST = "shared_envoy"
"""The key in the `config` of a member."""
SEPARATOR = "@"


def digest_of_secret(secret: str) -> str:
    """Returns the value of `SECRET_DIGEST`. The catalog shows it, so the secret must be random."""
    return hashlib.sha256(secret.encode(errors="replace")).hexdigest()


def qualified(name: str, proxy_id: str) -> str:
    """Returns the name of a member's resource or statistic, such as `local_app@plc-sidecar-proxy`."""
    return f"{name}{SEPARATOR}{proxy_id}"


def member_of(name: str) -> str:
    """Returns the proxy ID in a `qualified` name."""
    return name.rpartition(SEPARATOR)[2]
