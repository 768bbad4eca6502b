"""The names of the Unix sockets of an agent and of its Envoys (ADR 47)."""

from __future__ import annotations

import os
import re
from functools import cache

SYSTEM_DIRECTORY = "/var/lib/proconsul-sockets"
"""`setup` creates it. It is not in /run, where only systemd would create it again after a boot."""
HTTP = "proconsul-http.sock"
GRPC = "proconsul-grpc.sock"
ADMIN = "proconsul-admin-{service}.sock"
"""The admin interface of an Envoy that has no unit."""
PATH_BYTES_MAX = 107
_DESCRIPTOR_BYTES_MAX = len("/proc/self/fd/99999/")


def is_reserved(path: str) -> bool:
    """Returns True for a socket of an agent or of an admin interface.

    The name decides, because a directory has many paths, such as those through /proc.
    """
    directory, name = os.path.split(os.path.normpath(path))
    if name == "admin.sock":
        return "proconsul-" in directory
    return name in (HTTP, GRPC) or bool(re.fullmatch(ADMIN.format(service=".*"), name))


def shorten(path: str) -> str:
    """Returns a path to the same socket that fits into a socket address. Raises `OSError`.

    A long path is replaced by one through /proc, which is valid in this process and after its exec.
    """
    encoded = os.fsencode(path)
    if len(encoded) <= PATH_BYTES_MAX:
        return path
    # The highest possible directory is the least likely to be replaced while the process runs.
    split = encoded.find(b"/", _DESCRIPTOR_BYTES_MAX - PATH_BYTES_MAX - 1)
    if split < 0:
        return path
    return f"/proc/self/fd/{_open_directory(encoded[:split])}{os.fsdecode(encoded[split:])}"


@cache
def _open_directory(path: bytes) -> int:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    os.set_inheritable(descriptor, True)
    return descriptor
