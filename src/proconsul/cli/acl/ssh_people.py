"""The part of `people add` that concerns SSH keys, and the takeover of accounts in `sshd` by `setup`."""

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from http import HTTPStatus
from typing import NamedTuple

from proconsul.cli import arrival
from proconsul.cli.acl.colleagues import sharing_identity, sharing_key
from proconsul.cli.acl.identities import ensure_role, restrict_new
from proconsul.cli.acl.viewer import lifetime_ns
from proconsul.cli.command import connect, err, out_result
from proconsul.cli.reports import decode_report
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.domain.acl.people import ssh_user_of
from proconsul.domain.acl.ready_roles import DEFAULT_IDENTITY, dialling_role, identity_of
from proconsul.domain.acl.redirects import CALLBACK_ADDRESS, CALLBACK_PORT
from proconsul.domain.acl.ssh_access import SshAccess, SshChangeReport, SshOutcome
from proconsul.domain.acl.ssh_keys import (
    KEYS_MAX,
    SshKeyError,
    fingerprint,
    is_usable,
    read_public_keys,
)
from proconsul.domain.errors import AclNotFoundError
from proconsul.runtime import text_file
from proconsul.util.address import host_port
from proconsul.util.command_errors import CommandError, UsageError, error_prefix, file_errors
from proconsul.util.defaults import SSH_PORT
from proconsul.util.listing import some_names
from proconsul.util.quoting import shell_word

SSH_FLAGS = (
    strings_flag(
        "ssh-key",
        "A file with the public SSH keys, from OpenSSH or PuTTY, or - for standard input. May be"
        " repeated. They replace the earlier keys.",
    ),
    string_flag(
        "sign-in", "The auth method at which the person must sign in, besides having a key."
    ),
    bool_flag("no-sign-in", "Let the key suffice again."),
)


def is_requested(parsed: Parsed) -> bool:
    """Returns True if a flag concerns SSH."""
    return any(flag.name in parsed.given for flag in SSH_FLAGS)


def set_access(parsed: Parsed, name: str, roles: Sequence[str]) -> int:
    """Stores what the flags name, and prints what to send her. `roles` are those that the flags name."""
    if parsed.given.get("sign-in") == "":  # An unset shell variable must not admit her without one.
        raise UsageError("-sign-in is empty")
    if parsed["sign-in"] and parsed["no-sign-in"]:
        raise UsageError("-sign-in and -no-sign-in exclude each other")
    identity = _only_identity(roles)
    keys = [key for path in parsed["ssh-key"] for key in _read_keys(path)]
    has_expiry = "expires" in parsed.given
    expires_s = round(time.time() + lifetime_ns(parsed["expires"]) / 1e9) if has_expiry else 0
    client = connect(parsed)
    send = partial(
        client.operator.set_ssh_access,
        name=name,
        keys=keys,
        identity=identity,
        expires_s=expires_s,
        auth_method=parsed["sign-in"],
        no_sign_in=parsed["no-sign-in"],
        as_service=parsed["as-service"],
    )
    with error_prefix(f"Error adding {name}"):
        try:
            identity = decode_report(send(dry_run=True).raw, SshChangeReport).access.identity
        except ApiError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            raise CommandError("this agent knows no SSH entrances: first upgrade it") from None
        notes = restrict_new(client, [] if parsed["as-service"] else [identity])
        ensure_role(client, dialling_role(identity))
        document = send().raw
    report = decode_report(document, SshChangeReport)
    lines = command_lines(name, has_sign_in=bool(report.access.auth_method))
    head = (
        f"{name} runs these. Replace ENTRANCE with the host name or address at which {name} reaches an SSH"
        f" entrance,\nand {SSH_PORT} with its port if that differs:"
    )
    out_result(parsed, document, f"{head}\n\n{lines}\n")
    for line in (*_describe(report), *notes, *_likely_slips(client, report.access)):
        err(line)
    kind = arrival.REMOVED_PEOPLE if report.ended_tokens else arrival.MEMBERSHIP
    return arrival.await_on_request(parsed, client, kind)


def command_lines(
    name: str, host: str = "ENTRANCE", port: int = SSH_PORT, *, has_sign_in: bool = False
) -> str:
    """Returns the indented commands for a person's laptop."""
    user = ssh_user_of(name)
    login = shell_word(f"{user}@{host}")
    jump = shell_word(f"{user}@{host_port((host, port))}")
    first = f"ssh -p {port} {login}  # lists each allowed SERVICE.SITE:PORT"
    if has_sign_in:
        callback = f"{CALLBACK_PORT}:{CALLBACK_ADDRESS}"
        first = f"ssh -p {port} -L {callback} {login}  # signs in, and lists each allowed SERVICE.SITE:PORT"
    lines = (
        first,
        f"ssh -N -p {port} -L 5020:SERVICE.SITE:PORT {login}",
        f"ssh -J {jump} USER@ssh.SITE",
    )
    return "\n".join(f"    {line}" for line in lines)


def local_time(unix_s: float) -> str:
    return f"{datetime.fromtimestamp(unix_s).astimezone():%Y-%m-%d %H:%M %Z}"


def _only_identity(roles: Sequence[str]) -> str:
    """Returns "" if no role is named."""
    identities = list(map(identity_of, roles))
    if len(identities) > 1 or "" in identities:
        raise UsageError(
            "SSH keys call as one identity, and have no role: choose it with -identity"
        )
    return next(iter(identities), "")


def _read_keys(path: str) -> tuple[str, ...]:
    if not path:
        raise UsageError("-ssh-key is empty")
    with file_errors("cannot read -ssh-key", path):
        text = text_file.read_argument(path, lossy=True)
    with error_prefix(f"cannot use {path}", SshKeyError):
        return read_public_keys(text)


def _describe(report: SshChangeReport) -> Iterator[str]:
    """Yields all her settings, also those that she has kept, and what has ended."""
    access = report.access
    name = shell_word(access.name)
    yield f"==> {access.name} reaches what intentions allow for {access.identity}."
    for key in access.keys:
        yield f"==> Key: {fingerprint(key)}"
    for key in report.earlier.keys if report.earlier else ():
        if key not in access.keys:
            yield f"==> The earlier key {fingerprint(key)} has ended, with its sessions."
    if access.auth_method:
        role = dialling_role(access.identity).name
        yield (
            f"==> {access.name} must sign in. A binding rule of {access.auth_method} must grant the role"
            f" {role}."
        )
    if report.ended_tokens:
        yield f"==> The earlier tokens ({report.ended_tokens}) have ended, because the identity has changed."
    if report.kept_tokens:
        yield (
            f"Warning: The earlier tokens ({report.kept_tokens}) are unchanged, and work without a key."
            " To renew them, give -role."
        )
    yield (
        f"==> The keys last until {local_time(access.expires_s)}. To end the access earlier, run"
        f" `proconsul people remove {name}`."
    )
    if report.entrances:
        yield f"==> The entrances: {some_names(report.entrances, arrival.NAMES_MAX)}."
    else:
        yield "Warning: There is no entrance yet. Set one up with `proconsul setup -role ssh`."


def _likely_slips(client: Client, access: SshAccess) -> Iterator[str]:
    """Yields what a mistyped or missing option, or the wrong file, has probably caused."""
    identity = access.identity
    if _lacks_intention(client, identity):
        yield (
            f"Warning: Your token sees no intention that allows {identity} by name. Check -identity, or run"
            f" `proconsul intention create {identity} dc:SITE/SERVICE`."
        )
    if aliases := sharing_key(client, access):
        yield (
            f"Warning: This key also admits {some_names(aliases, arrival.NAMES_MAX)}. Whoever has it can"
            " enter under each of these names, and a removal ends only one."
        )
    if colleagues := sharing_identity(client, access.name, [dialling_role(identity).name]):
        yield (
            f"==> {access.name} shares an identity with {some_names(colleagues, arrival.NAMES_MAX)}."
            f" Removing {access.name} closes their open connections once, too. `-identity NAME` gives a"
            " separate one."
        )


def _lacks_intention(client: Client, identity: str) -> bool:
    """Returns False after an error, because her access is stored already."""
    with suppress(CommandError):
        intentions = client.intention.list()
        return not any(row.source_name == identity and row.action != "deny" for row in intentions)
    return False


class AccountTakeover(NamedTuple):
    """What has become of an account."""

    access: SshAccess | None
    """None if she has got no access by it."""
    reason: str = ""
    """Why not. With an access, it may say what was left out."""


def take_over(
    client: Client,
    *,
    name: str,
    key_file_text: str,
    identity: str,
    expires_s: int,
    auth_method: str,
    token_secret: str,
    granted_s: int,
) -> AccountTakeover:
    """Stores the keys of an account from `granted_s`, unless its access has ended. It may be repeated.

    `key_file_text` has lines of `TYPE BASE64`. An account without an `auth_method` has a token, which is then
    deleted. Raises `CommandError` if the servers cannot decide, or refuse the change.
    """
    all_keys = list(filter(None, key_file_text.splitlines()))
    keys = list(filter(is_usable, all_keys))
    if not 0 < len(keys) <= KEYS_MAX:
        return AccountTakeover(
            None, f"the account has {len(keys)} usable keys, and needs 1 to {KEYS_MAX}"
        )
    if expires_s <= time.time():
        return AccountTakeover(None, "the access has expired")
    send = partial(
        client.operator.set_ssh_access,
        name=name,
        keys=keys,
        identity=identity or DEFAULT_IDENTITY,
        expires_s=expires_s,
        auth_method=auth_method,
        as_service=True,  # Her account has passed that check, or was exempt from it.
        granted_s=max(granted_s, 1),
    )
    report = decode_report(send(dry_run=True).raw, SshChangeReport)
    accessor = _accessor_of(client, token_secret)
    if report.outcome == SshOutcome.STORED:
        if not (auth_method or accessor):
            return AccountTakeover(None, "the token has expired or was deleted")
        report = decode_report(send().raw, SshChangeReport)
    if report.outcome == SshOutcome.REMOVED:
        return AccountTakeover(None, "this person was removed")
    if accessor:
        client.acl.delete_token(accessor)
    if set(report.access.keys) != set(keys):
        return AccountTakeover(None, "this person has got other keys since, which stay")
    weak = ", ".join(fingerprint(key) for key in all_keys if key not in keys)
    return AccountTakeover(
        report.access, weak and f"these keys are too weak, and were left out: {weak}"
    )


def _accessor_of(client: Client, secret: str) -> str:
    """Returns "" unless the primary accepts this token."""
    if not secret:
        return ""
    primary = client.acl.replication().source_datacenter
    try:
        return client.using(token=secret).acl.own_token(dc=primary).accessor_id
    except AclNotFoundError:
        return ""
