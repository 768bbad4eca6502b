"""Confines an account in OpenSSH's server, as sshd_config(5) and sshd(8) describe it.

Only the block that restricts the account names the file with its keys, and it has no password. So an sshd
that has not read the block admits nobody.
"""

import os
import re
import shutil
import signal
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_ssh_public_key

from proconsul.host import system
from proconsul.host.ssh_accounts.account import LOOPBACK, SshAccount
from proconsul.runtime import atomic_file, portable
from proconsul.util.command_errors import CommandError

CONFIG_DIRECTORY = Path("/etc/ssh/sshd_config.d")
KEY_GRACE_S = 24 * 3600
"""A key outlasts its token by this time, because sshd reads the date in a time zone that we do not know."""
_KEY = re.compile(r"((?:ssh-|ecdsa-|sk-)[a-z0-9@.-]+)\s+([A-Za-z0-9+/]+=*)(?:\s.*)?")
_ANY_CLIENT = "host=client.example,addr=192.0.2.1"


def public_keys(text: str) -> list[str]:
    """Returns the keys of a file such as `id_ed25519.pub`, without their comments. Raises `CommandError`."""
    keys = []
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        found = _KEY.fullmatch(line)
        if not (found and _is_plain_key(found[1], found[2])):
            raise CommandError(
                f"line {number} is not a public key of OpenSSH. Give a file such as id_ed25519.pub,"
                " without options. `ssh-keygen -i` converts the format of PuTTY"
            )
        keys.append(f"{found[1]} {found[2]}")
    if not keys:
        raise CommandError("the file has no key")
    return keys


def _is_plain_key(kind: str, data: str) -> bool:
    try:
        load_ssh_public_key(f"{kind} {data}".encode())
    except ValueError, UnsupportedAlgorithm:
        return False
    return "-cert-" not in kind


def forced_command(account: SshAccount, program: str) -> str:
    """Returns the line that her login shell runs. It passes on no variable but her request."""
    request = 'SSH_ORIGINAL_COMMAND="$SSH_ORIGINAL_COMMAND"'
    return (
        f"exec /usr/bin/env -i {request} {program} people ssh-command {account.user} {account.port}"
    )


def restrictions(account: SshAccount, program: str) -> dict[str, str]:
    """Returns the settings of her block, spelt as `sshd -T` prints their values."""
    return {
        "AuthenticationMethods": "publickey",
        "PubkeyAuthentication": "yes",
        "AuthorizedKeysFile": str(account.keys_file),
        # A directory or a CA of the operator may know somebody else by her user name.
        "AuthorizedKeysCommand": "none",
        "TrustedUserCAKeys": "none",
        "ForceCommand": forced_command(account, program),
        "AllowTcpForwarding": "local",
        "PermitOpen": f"{LOOPBACK}:{account.port}",
        "PermitListen": "none",
        "AllowStreamLocalForwarding": "no",
        "AllowAgentForwarding": "no",
        "X11Forwarding": "no",
        "PermitTunnel": "no",
        "PermitTTY": "no",
        "PermitUserRC": "no",
        # The list cannot be empty. It replaces the global one, which could let LD_PRELOAD reach her shell.
        "AcceptEnv": "PROCONSUL_UNUSED",
        # After a lost connection, her port is free again within a minute.
        "ClientAliveInterval": "15",
        "ClientAliveCountMax": "3",
    }


def authorized_keys(account: SshAccount, program: str, keys: Iterable[str], until_s: float) -> str:
    """Returns the file of her keys. Its options still hold if another block overrides hers.

    `permitlisten` cannot be `none` here, so it names a port that sshd opens only for root.
    """
    command = forced_command(account, program).replace('"', '\\"')
    expiry = time.strftime("%Y%m%d%H%M", time.gmtime(until_s + KEY_GRACE_S))
    options = (
        f'restrict,port-forwarding,permitopen="{LOOPBACK}:{account.port}",'
        f'permitlisten="{LOOPBACK}:1",expiry-time="{expiry}",command="{command}"'
    )
    return "".join(f"{options} {key}\n" for key in keys)


def find_sshd() -> str:
    """Returns the path of the server. Raises `CommandError`."""
    if path := shutil.which("sshd", path=f"{os.environ.get('PATH', '')}:/usr/sbin"):
        return path
    raise CommandError("this machine has no sshd: install OpenSSH's server")


def confine(account: SshAccount, program: str) -> bool:
    """Writes her block, checks that it applies, and reloads sshd. Raises `CommandError` and `OSError`.

    Returns False if no running sshd was found.
    """
    wanted = restrictions(account, program)
    # The first value of a setting wins, so the file must come before the operator's, even before `00-`.
    # The check below would miss a block of theirs that is only for some addresses.
    path = CONFIG_DIRECTORY / f"0-proconsul-{account.user}.conf"
    lines = (f"    {name} {value}\n" for name, value in wanted.items())
    head = f"# Written by `proconsul people add`.\nMatch User {account.user}\n"
    atomic_file.write(path, head + "".join(lines), 0o644)
    try:
        effective = _effective_settings(account.user)
        if differing := [name for name in wanted if effective.get(name.lower()) != wanted[name]]:
            raise CommandError(
                f"sshd would not apply {', '.join(differing)} of {path}. It must be OpenSSH 8.4 or later,"
                f" and sshd_config must begin with `Include {CONFIG_DIRECTORY}/*.conf`"
            )
    except BaseException:
        path.unlink()  # A file that sshd rejects would keep it from starting.
        raise
    return _reload(Path(effective.get("pidfile", "")))


def _effective_settings(user: str) -> dict[str, str]:
    """A setting with several values has several lines, which are joined."""
    settings: dict[str, str] = {}
    for line in system.run(find_sshd(), "-T", "-C", f"user={user},{_ANY_CLIENT}").splitlines():
        name, _, value = line.partition(" ")
        settings[name.lower()] = f"{settings.get(name.lower(), '')} {value}".strip()
    return settings


def _reload(pid_file: Path) -> bool:
    """Open connections stay. The name is checked because a stale ID may belong to another process."""
    with suppress(OSError, ValueError):
        pid = int(pid_file.read_bytes())
        if Path(portable.PROC, str(pid), "comm").read_bytes() == b"sshd\n":
            os.kill(pid, signal.SIGHUP)
            return True
    return False
