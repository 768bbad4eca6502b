"""Reads the token of a running `connect dial` or `connect proxy` again, which a sign-in may have replaced."""

import os

from proconsul.cli.command import connect
from proconsul.config.goflags import Parsed


def renewed_token(parsed: Parsed, *, as_root: bool = True) -> str:
    """Returns the token that the command would use if it were started now. Raises `CommandError`.

    It is empty if the token came from standard input or a pipe, where reading again could block.
    """
    path = parsed.given.get("token-file") or os.environ.get("CONSUL_HTTP_TOKEN_FILE")
    if path and not os.path.isfile(path):
        return ""
    return connect(parsed, as_root=as_root).settings.token
