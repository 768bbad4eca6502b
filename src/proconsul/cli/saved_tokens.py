"""Keeps the token of `login -type=oidc` for later commands, in a file that only its user can read.

Each file is named after this machine and the agent's address, and its token is sent only to that address.
The name includes the machine because several machines may share a home directory, and `127.0.0.1` is a
different agent on each of them.
"""

import os
import sys
import time
from contextlib import suppress
from urllib.parse import quote
lazy from pathlib import Path

from proconsul.client import ConnectionSettings
lazy from proconsul.runtime.atomic_file import replace


def token_path(settings: ConnectionSettings) -> str:
    """Returns the file for the token that this agent has issued."""
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    name = quote(f"{os.uname().nodename} {settings.scheme}://{settings.address}", safe="")
    return os.path.join(state, "proconsul", "tokens", name)


def save_token(settings: ConnectionSettings, secret: str, expires_s: int) -> None:
    """Replaces the token for this agent. `expires_s` is Unix time. Raises OSError."""
    path = Path(token_path(settings))
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    replace(path, f"{secret} {expires_s}\n")


def saved_token(settings: ConnectionSettings, *, is_quiet: bool = False) -> str:
    """Returns the token for this agent, or "". An expired one is reported once, and forgotten.

    A file that another user owns or can open is skipped. So `sudo` never acts as the person who ran it.
    """
    try:
        descriptor = os.open(token_path(settings), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        with open(descriptor, encoding="ascii") as file:
            status = os.fstat(descriptor)
            if status.st_uid != os.geteuid() or status.st_mode & 0o077:
                return ""
            secret, expiry = file.read().split()
        if time.time() < int(expiry):
            return secret
    except OSError, ValueError:
        return ""
    forget_token(settings)
    if not is_quiet:
        sys.stderr.write("==> Your sign-in has expired: run `proconsul login -type=oidc`.\n")
    return ""


def forget_token(settings: ConnectionSettings) -> None:
    """Deletes the file for this agent, if there is one."""
    with suppress(OSError):
        os.unlink(token_path(settings))
