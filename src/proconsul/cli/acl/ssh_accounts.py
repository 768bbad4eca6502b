"""The part of `people add` and `people remove` that concerns an SSH account on this machine."""

import time
from collections.abc import Callable, Iterator
from contextlib import suppress

from proconsul.cli.command import err, out_result
from proconsul.client import Client
from proconsul.config.goflags import Parsed, string_flag
from proconsul.domain.acl import oidc
from proconsul.host.ssh_accounts.account import LOOPBACK, SshAccount, all_accounts
from proconsul.runtime import text_file
from proconsul.util.command_errors import (
    CommandError,
    UsageError,
    error_prefix,
    file_errors,
    os_reason,
)
lazy from proconsul.host.ssh_accounts import lifecycle, sshd

SSH_FLAGS = (
    string_flag(
        "ssh-key",
        "A file with her public SSH keys, or - for standard input. She gets an account without a shell"
        " on this machine, which keeps her token. It needs root.",
    ),
    string_flag("ssh-user", "The name of that account. Default: her name, up to an @."),
    string_flag(
        "sign-in",
        "With -ssh-key: the auth method at which she signs in. She gets no token, and -expires applies"
        " to her keys.",
    ),
)


def wants_account(parsed: Parsed) -> bool:
    """Returns True for -ssh-key. Raises `UsageError` for flags that do not fit together."""
    if "ssh-key" not in parsed.given:
        if unused := parsed.given.keys() & {"ssh-user", "sign-in"}:
            raise UsageError(f"-{min(unused)} needs -ssh-key")
        return False
    if empty := [flag.name for flag in SSH_FLAGS if parsed.given.get(flag.name) == ""]:
        raise UsageError(f"-{empty[0]} is empty")
    if parsed["sign-in"] and parsed["role"]:
        raise UsageError("With -sign-in, the binding rules of the auth method give her a role")
    return True


def open_account(
    parsed: Parsed,
    client: Client,
    person: str,
    *,
    identity: str,
    expires_ns: int,
    create_token: Callable[[], str],
) -> None:
    """Gives her an account, and prints how she uses it. `create_token` runs once sshd confines her."""
    path = parsed["ssh-key"]
    with file_errors("cannot read -ssh-key", path):
        text = text_file.read_argument(path, lossy=True)
    with error_prefix(f"cannot use {path}"):
        keys = sshd.public_keys(text)
    lifecycle.check_machine()
    method = parsed["sign-in"]
    _check_agent(client, method)
    wanted = SshAccount(parsed["ssh-user"], person, identity, 0, client.settings.address, method)
    try:
        with lifecycle.prepared(wanted, keys) as prepared:
            prepared.open("" if method else create_token(), time.time() + expires_ns / 1e9)
    except OSError as error:
        raise CommandError(f"cannot write {error.filename}: {os_reason(error)}") from None
    account = prepared.account
    document = {"User": account.user, "Port": account.port, "Identity": identity}
    head = f"{person} runs these on her laptop, with the address of this machine as HUB:"
    out_result(parsed, document, f"{head}\n\n{account.usage()}\n")
    err(f"==> She reaches what intentions allow for {identity}.")
    if not prepared.is_reloaded:
        err("==> No running sshd was found. She can log in once you have started or reloaded it.")


def _check_agent(client: Client, method: str) -> None:
    """Her commands get nothing but the address. It also fails for a token that cannot read ACLs."""
    settings = client.settings
    host = settings.address.rpartition(":")[0]
    if settings.scheme != "http" or host not in (LOOPBACK, "localhost"):
        raise CommandError(f"an SSH account needs this machine's agent, with HTTP at {LOOPBACK}")
    primary = client.acl.replication().source_datacenter
    providers = [row.name for row in client.acl.auth_methods(dc=primary) if row.type == oidc.TYPE]
    if method and method not in providers:
        raise CommandError(f"{method} is no auth method of the type oidc")


def note_unchanged_account(person: str) -> None:
    """Warns if she has an account on this machine, because a printed token does not renew it."""
    with suppress(OSError, CommandError):  # Only root may be able to read the accounts.
        for account in all_accounts():
            if account.person == person and account.keys_file.exists():
                err(
                    f"Warning: Her SSH account {account.user} is NOT renewed. For that, repeat this"
                    " with -ssh-key."
                )


def has_account(person: str) -> bool:
    """Returns True if this machine has an account of hers that we can read, whether open or closed."""
    with suppress(OSError, CommandError):
        return any(account.person == person for account in all_accounts())
    return False


def close_account(person: str) -> Iterator[str]:
    """Closes her account if this machine has one, and yields what has happened."""
    try:
        if account := lifecycle.close_account(person):
            yield f"Her SSH account {account.user} on this machine is closed."
    except (OSError, CommandError) as error:
        yield f"Her SSH KEYS may still log in here, but reach nothing ({error}). Repeat this as root."
