"""`people ssh-command`: the only command that sshd runs for a person's account.

Her request is untrusted. It is matched against three forms, and never reaches a shell or a parser of flags.
"""

import asyncio
import logging
import os
import select
import signal
import threading
from contextlib import suppress

from proconsul.cli.command import command, err, out
from proconsul.cli.tokens import with_guarded_token
from proconsul.client import Client, ConnectionSettings
from proconsul.config.goflags import Parsed
from proconsul.domain.acl.people import description_of
from proconsul.domain.errors import AclNotFoundError
from proconsul.host.ssh_accounts.account import (
    FORWARD,
    LOGIN,
    LOOPBACK,
    USER_NAME,
    SshAccount,
    parse_request,
    read_account,
)
from proconsul.mesh.builtin_proxy.dialer import CONNECT_TIMEOUT_S
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.mesh.builtin_proxy.single_call import SingleCall
from proconsul.runtime import text_file
from proconsul.util.command_errors import CommandError, UsageError, error_prefix, file_errors
lazy from proconsul.cli.acl.login import CALLBACK_ADDRESS, sign_in
lazy from proconsul.host.system import check_port
lazy from proconsul.mesh.builtin_proxy import process
lazy from proconsul.mesh.builtin_proxy.config import ProxyConfig, UpstreamListener
lazy from proconsul.runtime.atomic_file import replace
lazy from proconsul.settings.telemetry import Logging
lazy from proconsul.telemetry import logs

_INPUT, _OUTPUT, _ERRORS = range(3)
_REQUEST_S = 30.0


@command(usage="USER PORT")
def run(parsed: Parsed) -> None:
    """Serves one SSH session of an account that `people add -ssh-key` has made. sshd runs it, and
    passes her request in SSH_ORIGINAL_COMMAND. `SERVICE[.DATACENTER]` connects the session to that
    service. `forward SERVICE[.DATACENTER]` listens for calls to it at her port. `login` signs her
    in. It refuses everything else.

    $ proconsul people ssh-command ada 61001
    """
    match parsed.args:
        case [user, port] if USER_NAME.fullmatch(user):
            account = read_account(user)
        case _:
            raise UsageError("Name the user and her port, as the file in sshd_config.d does")
    if str(account.port) != port or not _is_current(account):
        raise CommandError("This account was closed, or its keys have changed. Connect again.")
    request = parse_request(os.environ.get("SSH_ORIGINAL_COMMAND", ""))
    if request is None:
        raise CommandError(f"This account has no shell. It takes only:\n\n{account.usage()}\n")
    if request.action == LOGIN:
        _log_in(account)
        return
    try:
        callee = CalledService.parse(request.target)
    except ValueError as error:
        raise CommandError(str(error)) from None
    if request.action == FORWARD:
        _forward(account, callee)
    else:
        _dial(account, callee)


def _is_current(account: SshAccount) -> bool:
    """Returns False if the key with which this connection has logged in may have been withdrawn."""
    return account.keys_file.exists() and read_account(account.user).port == account.port


def _secret(account: SshAccount) -> str:
    """Returns her token, or "". A session never gets the token that belongs to later keys."""
    with suppress(OSError):
        secret = text_file.read(account.token_file).strip()
        return secret if _is_current(account) else ""
    return ""


def _settings(account: SshAccount, secret: str) -> ConnectionSettings:
    return with_guarded_token(ConnectionSettings(account.agent, "http", secret))


def _own_settings(account: SshAccount) -> ConnectionSettings:
    """Raises `CommandError` unless she has a valid token. Without one, the agent would use its default."""
    settings = _settings(account, _secret(account))
    with error_prefix("Cannot check your token"), suppress(AclNotFoundError):
        client = Client(settings._replace(timeout_s=_REQUEST_S))
        owner = settings.token and client.acl.own_token(stale=True).description
        if owner == description_of(account.person):
            return settings
    if account.auth_method:
        raise CommandError(f"You are not signed in. Run the first of these:\n\n{account.usage()}\n")
    raise CommandError(
        f"The access of {account.person} has ended. Ask an administrator to renew it."
    )


def _dial(account: SshAccount, callee: CalledService) -> None:
    logging.getLogger("proconsul").addHandler(logging.NullHandler())
    call = SingleCall(
        account.identity, _own_settings(account), (_INPUT, _OUTPUT), err, lambda: _secret(account)
    )
    # sshd passes the end of the output on only when the stream for errors has ended, too.
    call.output_ended = lambda: _close(_ERRORS)
    asyncio.run(call.run(callee, CONNECT_TIMEOUT_S))


def _close(descriptor: int) -> None:
    with open(os.devnull, "wb") as nothing:
        os.dup2(nothing.fileno(), descriptor)


def _forward(account: SshAccount, callee: CalledService) -> None:
    """The proxy admits only her own Unix user, as which sshd connects for her."""
    address = LOOPBACK, account.port
    check_port(
        address,
        "End your other `forward`, or wait a minute after a lost connection. If it stays taken,"
        " tell an administrator",
    )
    _end_with_session()
    settings = _own_settings(account)
    call = SingleCall(account.identity, settings, (_INPUT, _OUTPUT))
    if denial := asyncio.run(call.foresee_denial(callee)):
        err(f"Warning: {denial.reason}")
    upstream = UpstreamListener(
        address, callee.name, datacenter=callee.datacenter, is_pinned=callee.is_pinned
    )
    logs.setup(Logging("WARN"))
    # sshd does not tell us where her -L points, and her port changes with her keys.
    target = ".".join(filter(None, (callee.name, callee.datacenter)))
    ready = f"Ready: -L PORT:{LOOPBACK}:{account.port} leads to {target}. Ctrl-C ends it."
    serving = process.run(
        ProxyConfig(account.identity, None, (upstream,)),
        settings,
        definition=None,
        pprof=None,
        read_secret=lambda: _secret(account),
        started=lambda: out(ready),
    )
    with suppress(asyncio.CancelledError):  # by a signal
        asyncio.run(serving)


def _end_with_session() -> None:
    """Without a terminal, sshd sends no signal when the session ends. It only closes our output."""

    def watch() -> None:
        poller = select.poll()
        poller.register(_OUTPUT, 0)  # Errors and hang-ups are always reported.
        poller.poll()
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, daemon=True).start()


def _log_in(account: SshAccount) -> None:
    """Her browser brings the code through her own port, so that no other port of the machine is used."""
    if not account.auth_method:
        raise CommandError("This account has a token from an administrator, and needs no sign-in.")
    _end_with_session()
    client = Client(_settings(account, "")._replace(timeout_s=_REQUEST_S))
    token = sign_in(client, account.auth_method, CALLBACK_ADDRESS, (LOOPBACK, account.port))
    is_hers = token.description == description_of(account.person) and _is_current(account)
    unused = _secret(account) if is_hers else token.secret_id
    if is_hers:
        with file_errors("Cannot save the token", account.token_file):
            replace(account.token_file, token.secret_id)
    if unused:
        with suppress(CommandError):
            Client(_settings(account, unused)._replace(timeout_s=_REQUEST_S)).acl.logout()
    if not is_hers:
        raise CommandError(
            f"You have signed in as the {token.description}, but this account is for {account.person}."
        )
    out(f"Signed in as {account.person} until {token.expiration_time}.")
