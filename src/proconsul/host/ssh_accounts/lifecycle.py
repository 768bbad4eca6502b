"""Opens and closes the SSH accounts of this machine. Functions raise `CommandError` and `OSError`.

A closed account keeps its Unix user and its record. Otherwise a connection that is still open could get
the user ID or the port of the next person.
"""

import os
import pwd
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import replace
from typing import NamedTuple

import msgspec

from proconsul.host import system, unit_access
from proconsul.host.privileges import as_user
from proconsul.host.ssh_accounts import account as accounts
from proconsul.host.ssh_accounts import ports, sshd
from proconsul.host.ssh_accounts.account import LOOPBACK, USER_NAME, SshAccount, all_accounts
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError, error_prefix

FIRST_PORT = 61001
"""Linux gives programs no port above 60999 unless they ask for it."""
_USER_OPTIONS = (
    "--user-group", "--no-create-home", "--shell=/bin/sh", "--password=*",
    "--expiredate=", "--key=PASS_MAX_DAYS=-1",
)  # fmt: skip
"""She is a login user, because the firewall lets system users call every upstream and application.

sshd runs a forced command with the login shell. No password matches `*`, and unlike the default `!`, it does
not lock the keys out. Nor may its age.
"""


class PreparedAccount(NamedTuple):
    """An account that sshd confines."""

    account: SshAccount
    keys: Sequence[str]
    is_reloaded: bool
    """False if no running sshd was found."""

    def open(self, secret: str, until_s: float) -> None:
        """Admits her keys. Without a secret, she keeps her token only if it came from a sign-in."""
        account = self.account
        former = accounts.read_account(account.user)
        if secret or former.auth_method != account.auth_method:
            _replace_token(account, secret)
        _save(account)
        text = sshd.authorized_keys(account, system.program(), self.keys, until_s)
        atomic_file.replace(account.keys_file, text, 0o644)


def check_machine() -> None:
    """Raises `CommandError` unless this process can make accounts, and their users can run our command."""
    if os.geteuid() != 0:
        raise CommandError("only root can make an SSH account: use sudo")
    sshd.find_sshd()
    program = system.program()
    if not re.fullmatch(r"[\w/.+-]+", program):
        raise CommandError(
            f"sshd cannot run {program}: install it at a path without such characters"
        )
    if refusal := unit_access.why_private(program):
        raise CommandError(f"{refusal}. Install proconsul where every user can read it")


@contextmanager
def prepared(wanted: SshAccount, keys: Sequence[str]) -> Iterator[PreparedAccount]:
    """Creates or updates the account under a lock. It chooses the port, and the user if that is empty."""
    with system.locked(accounts.HOMES):
        accounts.HOMES.chmod(0o755)
        known = all_accounts()
        former = next((row for row in known if row.person == wanted.person), None)
        account = replace(wanted, user=_user_name(wanted, former, known))
        if former and _keeps_all_keys(former, keys):
            account = replace(account, port=former.port, former_ports=former.former_ports)
        else:
            retired = (*former.former_ports, former.port) if former else ()
            account = replace(account, port=_next_port(known), former_ports=retired)
            if former:  # Her former keys must never log in with the new port.
                _close(former)
            _save(account)
        _create_user(account)
        with error_prefix("nftables must reserve her port, so install it", CommandError, OSError):
            ports.reserve_ports()
        yield PreparedAccount(account, keys, sshd.confine(account, system.program()))


def close_account(person: str) -> SshAccount | None:
    """Deletes her keys and her token. Returns her account, or None if this machine has no open one."""
    for account in all_accounts():
        if account.person == person and account.keys_file.exists():
            _close(account)
            return account
    return None


def _close(account: SshAccount) -> None:
    account.keys_file.unlink(missing_ok=True)
    if account.token_file.parent.exists():
        _replace_token(account, "")


def _user_name(wanted: SshAccount, former: SshAccount | None, known: Sequence[SshAccount]) -> str:
    """Returns the name of her Unix user. It is never that of somebody else, or of an ordinary account."""
    if former and wanted.user not in ("", former.user):
        raise CommandError(f"she already has the SSH account {former.user}: leave -ssh-user out")
    derived = re.sub(r"[^a-z0-9_-]", "-", wanted.person.partition("@")[0])
    name = former.user if former else wanted.user or derived
    advice = "Choose another name with -ssh-user"
    if not USER_NAME.fullmatch(name):
        raise CommandError(
            f"a user has up to 32 lowercase letters, digits, - and _, and begins with a letter. {advice}"
        )
    if not former and any(row.user == name for row in known):
        raise CommandError(f"the SSH account {name} belongs to another person. {advice}")
    with suppress(KeyError):
        if pwd.getpwnam(name).pw_dir != str(accounts.HOMES / name):
            raise CommandError(f"this machine already has an ordinary user {name}. {advice}")
    return name


def _keeps_all_keys(account: SshAccount, keys: Sequence[str]) -> bool:
    lines = system.read(account.keys_file).splitlines()
    return bool(lines) and all(" ".join(line.split()[-2:]) in keys for line in lines)


def _next_port(known: Sequence[SshAccount]) -> int:
    """Skips the ports at which a program listens, because the firewall would cut it off."""
    for port in range(max((row.port + 1 for row in known), default=FIRST_PORT), 1 << 16):
        with suppress(CommandError):
            system.check_port((LOOPBACK, port))
            return port
    raise CommandError("all ports for SSH accounts have been given out: use another machine")


def _save(account: SshAccount) -> None:
    account.home.mkdir(exist_ok=True)
    account.home.chmod(0o755)
    atomic_file.replace(account.record_file, msgspec.json.encode(account).decode() + "\n", 0o644)


def _create_user(account: SshAccount) -> None:
    try:
        user = pwd.getpwnam(account.user)
    except KeyError:
        system.run("useradd", *_USER_OPTIONS, f"--home-dir={account.home}", account.user)
        user = pwd.getpwnam(account.user)
    account.token_file.parent.mkdir(0o700, exist_ok=True)
    os.chown(account.token_file.parent, user.pw_uid, user.pw_gid)


def _replace_token(account: SshAccount, secret: str) -> None:
    owner = account.token_file.parent.stat()
    with as_user(owner.st_uid, owner.st_gid):
        atomic_file.replace(account.token_file, secret)
