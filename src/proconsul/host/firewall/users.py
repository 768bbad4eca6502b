"""The kinds of Unix users, by the ranges of their IDs (login.defs(5), and systemd's UIDS-GIDS.md)."""

import pwd
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from proconsul.host import system as host
from proconsul.host import texts

LOGIN_DEFS = Path("/etc/login.defs")
DYNAMIC_USERS = range(61184, 65520)
"""systemd gives these to the units with `DynamicUser`, such as our sidecars."""
UNTRUSTED_SYSTEM_USERS = ("nobody", texts.SSH_USER)
"""These count as login users, whatever their IDs are. The SSH entrance must not call as a local service."""
_SYSTEM_ID_MAX = 60000
"""The IDs of systemd-homed and of containers lie above this."""


@dataclass(frozen=True, slots=True)
class UserIds:
    """A set of user IDs."""

    ranges: tuple[range, ...] = ()
    """They ascend, are not empty, and neither overlap nor touch."""

    @classmethod
    def of(cls, members: Iterable[int | range]) -> UserIds:
        """Returns the set of these IDs and ranges."""
        spans = (range(row, row + 1) if isinstance(row, int) else row for row in members)
        merged: list[range] = []
        for span in sorted(filter(None, spans), key=lambda span: span.start):
            if merged and span.start <= merged[-1].stop:
                merged[-1] = range(merged[-1].start, max(merged[-1].stop, span.stop))
            else:
                merged.append(span)
        return cls(tuple(merged))

    def __or__(self, other: UserIds) -> UserIds:
        return UserIds.of((*self.ranges, *other.ranges))

    def __contains__(self, user: int) -> bool:
        return any(user in span for span in self.ranges)

    def without(self, user: int) -> UserIds:
        """Returns the set of all other IDs."""
        below = (range(span.start, min(span.stop, user)) for span in self.ranges)
        above = (range(max(span.start, user + 1), span.stop) for span in self.ranges)
        return UserIds.of((*below, *above))


def _login_settings() -> dict[str, int]:
    pattern = r"(?m)^\s*(UID_MIN|UID_MAX|SYS_UID_MAX)\s+(\d+)"
    return {key: int(value) for key, value in re.findall(pattern, host.read(LOGIN_DEFS))}


def login_users() -> range:
    """Returns the IDs from `UID_MIN` to `UID_MAX`, which `useradd` gives out. Root is never among them."""
    settings = _login_settings()
    first = max(settings.get("UID_MIN", 1000), 1)
    return range(first, max(settings.get("UID_MAX", 60000), first) + 1)


def system_users() -> UserIds:
    """Returns the users as whom only root starts programs: root, those of packages, and `DynamicUser`.

    Our agent and our gateway are among them, also if an operator has created their users with other IDs.
    """
    limit = _login_settings().get("SYS_UID_MAX", _SYSTEM_ID_MAX)
    last = min(login_users().start - 1, limit, _SYSTEM_ID_MAX)
    found = UserIds.of((range(last + 1), DYNAMIC_USERS)) | named((texts.USER, texts.GATEWAY_USER))
    for user in filter(None, map(id_of, UNTRUSTED_SYSTEM_USERS)):
        found = found.without(user)
    return found


def named(names: Iterable[str]) -> UserIds:
    """Returns the IDs for names and numbers. A name that no user has is left out."""
    return UserIds.of(user for user in map(id_of, names) if user is not None)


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
