"""The kinds of Unix users, by the ranges of their IDs (login.defs(5), and systemd's UIDS-GIDS.md)."""

import pwd
import re
from contextlib import suppress
from pathlib import Path

from proconsul.host import system as host

LOGIN_DEFS = Path("/etc/login.defs")
DYNAMIC_USERS = range(61184, 65520)
"""systemd gives these to the units with `DynamicUser`, such as our sidecars."""
NOBODY = 65534


def login_users() -> range:
    """Returns the IDs from `UID_MIN` to `UID_MAX`. Root is never among them."""
    settings = dict(re.findall(r"(?m)^\s*(UID_MIN|UID_MAX)\s+(\d+)", host.read(LOGIN_DEFS)))
    first = max(int(settings.get("UID_MIN", 1000)), 1)
    return range(first, max(int(settings.get("UID_MAX", 60000)), first) + 1)


def system_users() -> range:
    """Returns the IDs of root, and of the users that packages create."""
    return range(login_users().start)


def only(user: int) -> range:
    """Returns the range of a single ID."""
    return range(user, user + 1)


def id_of(name: str) -> int | None:
    """Returns the ID for a user's name or number, or None if there is no such user."""
    if re.fullmatch("[0-9]{1,10}", name):
        return int(name) if int(name) < (1 << 32) - 1 else None
    with suppress(KeyError, ValueError):
        return pwd.getpwnam(name).pw_uid
    return None


def name_of(user: int) -> str:
    """Returns the name of a user, or else its number."""
    with suppress(KeyError):
        return pwd.getpwuid(user).pw_name
    return str(user)
