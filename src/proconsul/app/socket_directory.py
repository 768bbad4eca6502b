"""Prepares `unix_sockets.directory`, where no other user can take the agent's place.

The docstring of `host.sockets` has the design.
"""

import os
import stat
from pathlib import Path

from proconsul.runtime import portable
from proconsul.util.errors import ConfigError

SOCKET_MODE = "666"
"""The permissions of the directory decide who may connect."""


def prepare_socket(directory: str, name: str) -> str:
    """Returns the address at which to listen, and creates a missing directory. Raises `ConfigError`."""
    try:
        Path(directory).mkdir(mode=0o700, exist_ok=True)
        found = os.stat(directory)
        address = portable.shorten_socket_path(os.path.join(directory, name))
    except OSError as error:
        raise ConfigError(
            f"unix_sockets.directory: cannot use {directory}: {error.strerror}. Create it for the"
            " agent's user, or run `proconsul setup` again"
        ) from None
    if found.st_uid != os.geteuid() or found.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
        raise ConfigError(
            f"unix_sockets.directory: another user can replace the sockets in {directory}. Run the"
            " agent as its owner, and apply chmod go-w"
        )
    return address
