"""`login` and `logout`."""

from contextlib import suppress
from pathlib import Path
lazy import secrets
lazy from datetime import datetime

from proconsul.cli import arrival
from proconsul.cli.acl import support as s
from proconsul.cli.command import (
    API_FLAGS,
    NAMESPACED_FLAGS,
    command,
    connect,
    err,
    load_file,
    out,
    pairs,
)
from proconsul.cli.saved_tokens import forget_token, save_token, saved_token, token_path
from proconsul.cli.tokens import with_saved_token
from proconsul.client import Client, calls, models
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.domain.acl.redirects import CALLBACK_ADDRESS, redirect_uri
from proconsul.domain.errors import AclNotFoundError
from proconsul.util.command_errors import CommandError, UsageError, error_prefix, file_errors
lazy from proconsul.cli.acl.browser import Redirects
lazy from proconsul.runtime.atomic_file import write

_CALLBACK_FLAG = "oidc-callback-listen-addr"


@command(
    string_flag(
        "method", "The name of the auth method. For oidc, needed only if there are several"
    ),
    string_flag("type", "The type of the auth method. It is needed only for oidc"),
    string_flag("bearer-token-file", "The file with the JWT, or - for standard input"),
    string_flag("token-sink-file", "The file that gets the SecretID. It is optional for oidc"),
    string_flag(_CALLBACK_FLAG, "Where the provider sends the browser back to", CALLBACK_ADDRESS),
    strings_flag("meta", "A note in the token's description, as key=value. May be repeated"),
    bool_flag("aws-auto-bearer-token", "Not supported"),
    *NAMESPACED_FLAGS,
)
def login(parsed: Parsed) -> None:
    """Signs you in at your identity provider, or exchanges a JWT for an ACL token.

    After -type=oidc, your later commands to the same agent find the token by
    themselves. The browser may be on another machine.

    With -token-sink-file, the SecretID is instead written to that file, which only
    you can read. Other commands take that file as -token-file.

    $ proconsul login -type=oidc
    $ proconsul login -method ci -bearer-token-file job.jwt -token-sink-file job.token
    """
    _refuse_arguments(parsed)
    if parsed["aws-auto-bearer-token"] or parsed["type"] not in ("", "jwt", "kubernetes", "oidc"):
        raise CommandError(
            "Auth methods such as aws-iam are not supported: use jwt, kubernetes or oidc"
        )
    sink = parsed["token-sink-file"]
    if sink and Path(sink).exists() and not Path(sink).is_file():
        raise CommandError(f"-token-sink-file is replaced, so it must be a regular file: {sink}")
    client = connect(parsed, as_root=False)
    token = _sign_in(parsed, client) if parsed["type"] == "oidc" else _log_in(parsed, client)
    try:
        _keep(token, sink, client)
    except CommandError:
        with suppress(CommandError):  # nobody else could ever log this token out
            client.using(token=token.secret_id).acl.logout()
        raise


def _log_in(parsed: Parsed, client: Client) -> models.ACLToken:
    s.require_flags(parsed, "method", "token-sink-file", "bearer-token-file")
    if _CALLBACK_FLAG in parsed.given:
        raise UsageError(f"-{_CALLBACK_FLAG} needs -type=oidc")
    if not (bearer := load_file(parsed["bearer-token-file"]).strip()):
        raise CommandError(f"No bearer token found in {parsed['bearer-token-file']}")
    meta = pairs(parsed["meta"], "meta")
    with error_prefix("Error logging in"):
        return client.acl.login(auth_method=parsed["method"], bearer_token=bearer, meta=meta)


def _sign_in(parsed: Parsed, client: Client) -> models.ACLToken:
    if unused := parsed.given.keys() & {"bearer-token-file", "meta", "datacenter"}:
        raise UsageError(f"-{min(unused)} cannot be used with -type=oidc")
    host, _, port = parsed[_CALLBACK_FLAG].rpartition(":")
    if not (host and port.isdecimal() and 0 < int(port) < 1 << 16):
        raise UsageError(f"-{_CALLBACK_FLAG} must be HOST:PORT")
    return sign_in(client, parsed["method"], f"{host}:{port}", (host, int(port)))


def sign_in(client: Client, method: str, callback: str, listen: tuple[str, int]) -> models.ACLToken:
    """Returns her token. The provider sends her browser to `callback`, which leads to `listen`."""
    nonce = secrets.token_urlsafe()
    back = redirect_uri(callback)
    with error_prefix("Error signing in"):
        begun = client.acl.oidc_auth_url(auth_method=method, redirect_uri=back, client_nonce=nonce)
        redirects = Redirects(begun.auth_url)
        code = redirects.await_code(*listen)
        return client.acl.oidc_callback(
            auth_method=method, state=redirects.state, code=code, client_nonce=nonce
        )


def _keep(token: models.ACLToken, sink: str, client: Client) -> None:
    """Writes the secret to the sink file. Without a sink, it saves the token for later commands."""
    if sink:
        with file_errors("Error writing token to file sink", Path(sink)):
            write(Path(sink), token.secret_id)
        return
    former = saved_token(client.settings, is_quiet=True)
    expiry = datetime.fromisoformat(token.expiration_time or "").astimezone()
    with file_errors("Error saving the token", Path(token_path(client.settings))):
        save_token(client.settings, token.secret_id, int(expiry.timestamp()))
    if former:  # A later `logout` could not end it.
        with suppress(CommandError):
            client.using(token=former).acl.logout()
    out(f"Signed in as the {token.description} until {expiry:%Y-%m-%d %H:%M %Z}.")
    if client.settings.token:
        err("==> Unset CONSUL_HTTP_TOKEN and CONSUL_HTTP_TOKEN_FILE, because commands prefer them.")


@command(arrival.WAIT_FLAG, *API_FLAGS)
def logout(parsed: Parsed) -> int:
    """Deletes the token that the command uses, which must come from a login.

    The token of `login -type=oidc` is removed from this machine even if the servers
    cannot delete it.

    $ proconsul logout
    $ proconsul logout -token-file job.token
    """
    _refuse_arguments(parsed)
    with error_prefix("Error destroying token"):
        client = connect(parsed, as_root=False)
        is_given = client.settings.token or parsed.given.keys() & {"token", "token-file"}
        if not is_given and (signed_in := with_saved_token(client.settings)):
            client = Client(signed_in)
            forget_token(signed_in)
        try:
            kind = s.kind_of_token(parsed, client, calls.acl.own_token())
            client.acl.logout()
        except AclNotFoundError:
            if is_given or not client.settings.token:
                raise
            err("==> The servers do not know your token any more. It is removed from this machine.")
            return 0
    return arrival.await_on_request(parsed, client, kind)


def _refuse_arguments(parsed: Parsed) -> None:
    if parsed.args:
        raise UsageError("Should have no non-flag arguments.")
