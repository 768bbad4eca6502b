"""The names and options that a service may have, both in `services add` and in a `devices` entry."""

import re

from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.mesh.local_listeners import NAME_PORT, OUTBOUND_ONLY
from proconsul.util.refusal import Refusal

PROTOCOLS = ("tcp", "http", "http2", "grpc")
NO_CHECK = "none"
CHECK_PATH = re.compile(r"(/[\w./~%:@+-]{0,255})?", re.ASCII)
TEXT_CHARS_MAX = 512
MANAGED_BY_KEY = "managed-by"
"""It marks the registrations and config entries that proconsul itself maintains."""
RESERVED_META = frozenset({MANAGED_BY_KEY, OUTBOUND_ONLY, NAME_PORT})
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


def name_problem(service: str) -> Refusal | None:
    """Returns why a name cannot be granted, or None.

    A name has 1 to 63 lower-case letters, digits and inner dashes. `consul`, `mesh-gateway` and all names
    that end in `-sidecar-proxy` are reserved. `edge` passes here, and only `check_grantable` refuses it.
    """
    if not _NAME.fullmatch(service):
        return Refusal("must have 1 to 63 lower-case letters, digits and inner dashes")
    if service in ("consul", "mesh-gateway") or service.endswith(SIDECAR_SUFFIX):
        return Refusal("is reserved for servers, gateways or sidecars: choose another")
    return None
