"""Locks and removes the old SSH accounts. The functions raise `CommandError` and `OSError`.

`ssh -N` runs no command, so it would still work in these accounts. The lock does not depend on sshd's
configuration: the keys are renamed, and the Unix user expires, so that sshd also refuses a key from any other
source. Each step can be repeated.
"""

import os
import pwd
import shutil
import signal
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import override

from proconsul.host import system as host
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.firewall import tables
from proconsul.host.ssh_accounts.account import NO_SHELL, OldAccount, all_accounts
from proconsul.runtime import atomic_file, portable
from proconsul.util.command_errors import CommandError

PROCESSES = Path(portable.PROC)
EXIT_S = 10.0
POLL_S = 0.1


def lock_all() -> None:
    """Locks the accounts of this machine. The package and the agent's unit call it after an upgrade."""
    lock(all_accounts())


def lock(accounts: Iterable[OldAccount]) -> None:
    """Refuses further logins, and ends the open sessions. It tries every account before it raises."""
    reasons = []
    is_changed = False
    for account in accounts:
        try:
            _lock_account(account)
            is_changed = True
        except (CommandError, OSError) as error:
            reasons.append(f"cannot lock the SSH account {account.user}: {tables.reason_of(error)}")
    if reasons:
        raise CommandError("; ".join(reasons))
    if is_changed and not any(map(is_usable, all_accounts())):
        tables.remove(tables.PEOPLE)  # It has reserved a port for each account's sessions.


def is_usable(account: OldAccount) -> bool:
    """Returns True if she may still log in, or has a session."""
    return not account.is_locked() or any(_processes(account))


def _lock_account(account: OldAccount) -> None:
    if account.open_keys_file.exists():
        account.open_keys_file.replace(account.locked_keys_file)
        atomic_file.sync_directory(account.home)
    if not account.is_locked():
        # sshd ignores a locked password for keys if it uses PAM, but never an expired account.
        host.run("usermod", "--expiredate=1970-01-02", f"--shell={NO_SHELL}", account.user)
        time.sleep(POLL_S)  # A login that has just passed these checks has yet to take her ID.
    deadline = time.monotonic() + EXIT_S
    while processes := list(_processes(account)):
        if time.monotonic() >= deadline:
            raise CommandError(f"its process {processes[0]} does not exit")
        for pid in processes:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(POLL_S)


def _processes(account: OldAccount) -> Iterator[int]:
    """Yields the live processes of her user, among them the part of sshd that serves her connection.

    Her numeric ID may also be that of another user, or of a user in a container. Their processes are spared.
    """
    user = account.unix_user()
    if user is None or any(row.pw_uid == user.pw_uid and row != user for row in pwd.getpwall()):
        return
    for path in PROCESSES.glob("[0-9]*/status"):
        with suppress(FileNotFoundError, ProcessLookupError):
            lines = (line.partition(":") for line in os.fsdecode(path.read_bytes()).split("\n"))
            status = {name: values.split() for name, _, values in lines}
            is_in_container = len(status.get("NSpid", ())) > 1
            is_alive = status["State"][0] not in "ZX"
            if status["Uid"][0] == str(user.pw_uid) and is_alive and not is_in_container:
                yield int(path.parent.name)


def remove(account: OldAccount) -> None:
    """Deletes the user and the files of a locked account. Its directory goes last, for a repeated run."""
    if account.unix_user():
        host.run("userdel", account.user)
    account.sshd_file.unlink(missing_ok=True)
    account.locked_keys_file.unlink(missing_ok=True)
    shutil.rmtree(account.home)
    with suppress(OSError):
        account.home.parent.rmdir()


@dataclass(frozen=True)
class LockAccounts(HostAction):
    accounts: tuple[OldAccount, ...]

    @override
    def describe(self) -> str:
        return f"Lock the SSH accounts {', '.join(row.user for row in self.accounts)}, and end their sessions"

    @override
    def apply(self, executor: Executor) -> None:
        lock(self.accounts)


@dataclass(frozen=True)
class RemoveAccount(HostAction):
    account: OldAccount

    @override
    def describe(self) -> str:
        return f"Remove the SSH account {self.account.user}"

    @override
    def apply(self, executor: Executor) -> None:
        remove(self.account)
