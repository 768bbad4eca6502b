"""`login` and `logout`."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from proconsul.cli import arrival
from proconsul.cli.acl import support as s
from proconsul.cli.command import (
    API_FLAGS,
    NAMESPACED_FLAGS,
    command,
    connect,
    load_file,
    pairs,
)
from proconsul.client import calls
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix, file_errors


@command(
    string_flag("method", "The name of the auth method"),
    string_flag("type", "The type of the auth method, which need not be given"),
    string_flag("bearer-token-file", "The file with the JWT, or - for standard input"),
    string_flag("token-sink-file", "The file that gets the SecretID"),
    strings_flag("meta", "A note in the token's description, as key=value. May be repeated"),
    bool_flag("aws-auto-bearer-token", "Not supported"),
    *NAMESPACED_FLAGS,
)
def login(parsed: Parsed) -> None:
    """Exchanges a JWT for an ACL token, and writes its SecretID to a file that only
    you can read. Other commands take that file as -token-file.

    $ proconsul login -method ci -bearer-token-file job.jwt -token-sink-file job.token
    """
    from proconsul.runtime.atomic_file import write

    _refuse_arguments(parsed)
    if parsed["aws-auto-bearer-token"] or parsed["type"] not in ("", "jwt", "kubernetes"):
        raise CommandError(
            "Auth methods such as aws-iam and oidc are not supported: use jwt or kubernetes"
        )
    s.require_flags(parsed, "method", "token-sink-file", "bearer-token-file")
    if not (bearer := load_file(parsed["bearer-token-file"]).strip()):
        raise CommandError(f"No bearer token found in {parsed['bearer-token-file']}")
    sink = Path(parsed["token-sink-file"])
    if sink.exists() and not sink.is_file():
        raise CommandError(f"-token-sink-file is replaced, so it must be a regular file: {sink}")
    meta = pairs(parsed["meta"], "meta")
    client = connect(parsed, as_root=False)
    with error_prefix("Error logging in"):
        token = client.acl.login(auth_method=parsed["method"], bearer_token=bearer, meta=meta)
    try:
        with file_errors("Error writing token to file sink", sink):
            write(sink, token.secret_id)
    except CommandError:
        with suppress(CommandError):  # nobody else could ever log this token out
            client.using(token=token.secret_id).acl.logout()
        raise


@command(arrival.WAIT_FLAG, *API_FLAGS)
def logout(parsed: Parsed) -> int:
    """Deletes the token that the command uses, which must come from a login.

    $ proconsul logout -token-file job.token
    """
    _refuse_arguments(parsed)
    with error_prefix("Error destroying token"):
        client = connect(parsed, as_root=False)
        kind = s.kind_of_token(parsed, client, calls.acl.own_token())
        client.acl.logout()
    return arrival.await_on_request(parsed, client, kind)


def _refuse_arguments(parsed: Parsed) -> None:
    if parsed.args:
        raise UsageError("Should have no non-flag arguments.")
