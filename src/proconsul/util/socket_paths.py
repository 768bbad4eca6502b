"""The names of the Unix sockets of an agent and of its Envoys (see `host.sockets`)."""

import os
import re

SYSTEM_DIRECTORY = "/var/lib/proconsul-sockets"
"""`setup` creates it. It is not in /run, where only systemd would create it again after a boot."""
HTTP = "proconsul-http.sock"
GRPC = "proconsul-grpc.sock"
ADMIN = "proconsul-admin-{service}.sock"
"""The admin interface of an Envoy that has no unit."""


def is_reserved(path: str) -> bool:
    """Returns True for a socket of an agent or of an admin interface.

    The name decides, because a directory has many paths, such as those through /proc.
    """
    directory, name = os.path.split(os.path.normpath(path))
    if name == "admin.sock":
        return "proconsul-" in directory
    return name in (HTTP, GRPC) or bool(re.fullmatch(ADMIN.format(service=".*"), name))
