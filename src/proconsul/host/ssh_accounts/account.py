"""Reads what release 0.5.0 has stored about a person's SSH account.

    /var/lib/proconsul-people/USER    her home directory, in which only root can write
        account.json                  `AccountRecord`
        authorized_keys               missing if the account was closed
        locked_keys                   that file, once we have locked the account
        private/token                 only her user can open this directory
    /etc/ssh/sshd_config.d/0-proconsul-USER.conf

An account is found by its directory, so that it can be locked even if its record is damaged.
"""

import calendar
import os
import pwd
import re
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec

from proconsul.host import system as host
from proconsul.host.privileges import as_user
from proconsul.util.command_errors import CommandError, error_prefix

HOMES = Path("/var/lib/proconsul-people")
SSHD_DIRECTORY = Path("/etc/ssh/sshd_config.d")
NO_SHELL = "/usr/sbin/nologin"
_USER_NAME = re.compile(r"[a-z][a-z0-9_-]{0,31}")
_KEY_LINE = re.compile(
    r'restrict,.*,expiry-time="(?P<expiry>\d{12})",command=".*" (?P<key>\S+ \S+).*'
)
_KEY_GRACE_S = 24 * 3600
"""The date of a key is in UTC, and by this much later than the end of her access."""


class AccountRecord(msgspec.Struct, frozen=True):
    """The fields of `account.json` that still matter."""

    person: str
    identity: str
    """The name as which she dials."""
    agent: str
    """The address of the agent's HTTP API."""
    auth_method: str = ""
    """If set, she has got her token by signing in there."""


class StoredKeys(NamedTuple):
    """The times are in Unix seconds."""

    text: str
    """One line for each public key, without options."""
    expires_s: int
    granted_s: int
    """When `people add` has last written the keys."""


@dataclass(frozen=True, slots=True)
class OldAccount:
    """The methods raise `CommandError` and `OSError`."""

    user: str

    @property
    def home(self) -> Path:
        return HOMES / self.user

    @property
    def open_keys_file(self) -> Path:
        return self.home / "authorized_keys"

    @property
    def locked_keys_file(self) -> Path:
        return self.home / "locked_keys"

    @property
    def sshd_file(self) -> Path:
        return SSHD_DIRECTORY / f"0-proconsul-{self.user}.conf"

    def keys_file(self) -> Path | None:
        """Returns None if the account was closed."""
        return next(filter(Path.exists, (self.open_keys_file, self.locked_keys_file)), None)

    def unix_user(self) -> pwd.struct_passwd | None:
        """Returns None if her user is gone, or if somebody else now has its name."""
        with suppress(KeyError):
            found = pwd.getpwnam(self.user)
            if found.pw_dir == str(self.home) and found.pw_uid != 0:
                return found
        return None

    def is_locked(self) -> bool:
        user = self.unix_user()
        return not self.open_keys_file.exists() and (user is None or user.pw_shell == NO_SHELL)

    def record(self) -> AccountRecord:
        path = self.home / "account.json"
        with error_prefix(f"{path} is damaged", msgspec.DecodeError):
            return msgspec.json.decode(host.read(path), type=AccountRecord)

    def keys(self) -> StoredKeys | None:
        """Returns None if the account was closed. Lines that `people add` has not written are left out."""
        if (path := self.keys_file()) is None:
            return None
        lines = list(filter(None, map(_KEY_LINE.fullmatch, host.read(path).splitlines())))
        if not lines:
            raise CommandError(f"{path} is damaged: it has no key that `people add` has written")
        with error_prefix(f"{path} is damaged", ValueError):
            expiry = time.strptime(min(line["expiry"] for line in lines), "%Y%m%d%H%M")
        return StoredKeys(
            text="".join(f"{line['key']}\n" for line in lines),
            expires_s=calendar.timegm(expiry) - _KEY_GRACE_S,
            granted_s=int(path.stat().st_mtime),
        )

    def token(self) -> str:
        """Returns the secret, or "". Her user owns the directory, and could have put a link there."""
        directory = self.home / "private"
        if not directory.exists():
            return ""
        owner = directory.stat()
        with as_user(owner.st_uid, owner.st_gid):
            return host.read(directory / "token").strip()


def all_accounts() -> tuple[OldAccount, ...]:
    """Returns the accounts of this machine, including closed ones."""
    homes = (path for path in sorted(HOMES.glob("*")) if path.is_dir(follow_symlinks=False))
    return tuple(OldAccount(path.name) for path in homes if _USER_NAME.fullmatch(path.name))


def accounts_of(directory: Path | None, http_port: int) -> tuple[OldAccount, ...]:
    """Returns the accounts of one agent. With `-dir`, it may be one of several on this machine."""
    if directory is None:
        return all_accounts()
    if not os.access(HOMES, os.W_OK):
        return ()
    return tuple(account for account in all_accounts() if _uses_port(account, http_port))


def _uses_port(account: OldAccount, http_port: int) -> bool:
    with suppress(CommandError, OSError):
        return account.record().agent.endswith(f":{http_port}")
    return False
