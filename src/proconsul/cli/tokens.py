"""Finds the token of a sign-in, or root's on a machine that `setup` has made, and notices a missing token."""

import os

from proconsul.cli.saved_tokens import saved_token
from proconsul.client import ApiError, Client, ConnectionSettings
from proconsul.runtime import text_file
from proconsul.util import socket_paths
from proconsul.util.defaults import AGENT_USER, CONFIG_DIRECTORY, HTTP_PORT, MANAGEMENT_TOKEN_FILE


def with_saved_token(settings: ConnectionSettings) -> ConnectionSettings | None:
    """Adds the token that the user got by a sign-in at this address. Returns None if there is none."""
    secret = saved_token(settings)
    return with_guarded_token(settings._replace(token=secret)) if secret else None


def with_root_token(
    settings: ConnectionSettings, name: str = MANAGEMENT_TOKEN_FILE
) -> ConnectionSettings:
    """Adds a token of the machine, by default the management token, if root calls the machine's own agent."""
    path = f"{CONFIG_DIRECTORY}/{name}"
    host, _, port = settings.address.rpartition(":")
    if os.geteuid() or host not in ("127.0.0.1", "localhost") or not port.isdecimal():
        return settings
    try:
        # Another owner could link the file to any secret of root's, which the agent would then get.
        if os.stat(CONFIG_DIRECTORY).st_uid or os.lstat(os.path.dirname(path)).st_uid:
            return settings
        guarded = settings._replace(token=text_file.read(path).strip(), listening_user=AGENT_USER)
    except OSError:
        return settings
    return guarded if guarded.has_expected_listener() else settings


def with_guarded_token(settings: ConnectionSettings) -> ConnectionSettings:
    """On a machine that `setup` has made, lets only the agent's user get a token at the usual port."""
    is_usual = settings.address in (f"127.0.0.1:{HTTP_PORT}", f"localhost:{HTTP_PORT}")
    if settings.token and is_usual and os.path.isdir(socket_paths.SYSTEM_DIRECTORY):
        return settings._replace(listening_user=AGENT_USER)
    return settings


def lacks_token(client: Client) -> bool:
    """Returns True if no token was given, and ACLs restrict such requests."""
    try:
        if not client.settings.token:
            client.agent.info()
    except ApiError as error:
        return error.status == 403
    return False
