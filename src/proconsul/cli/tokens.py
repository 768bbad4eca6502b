"""Finds root's token on a machine that `setup` has set up, and notices a missing token."""

from __future__ import annotations

import os

from proconsul.cli.client import ApiError, Client, ConnectionSettings
from proconsul.util.defaults import AGENT_USER, CONFIG_DIRECTORY, MANAGEMENT_TOKEN_FILE

ROOT_TOKEN_FILE = f"{CONFIG_DIRECTORY}/{MANAGEMENT_TOKEN_FILE}"


def with_root_token(settings: ConnectionSettings) -> ConnectionSettings:
    """Adds the machine's management token if root calls the machine's own agent."""
    host, _, port = settings.address.rpartition(":")
    if os.geteuid() or host not in ("127.0.0.1", "localhost") or not port.isdecimal():
        return settings
    try:
        with open(ROOT_TOKEN_FILE, encoding="utf-8") as file:
            guarded = settings._replace(token=file.read().strip(), listening_user=AGENT_USER)
    except (OSError, ValueError):
        return settings
    return guarded if guarded.has_expected_listener() else settings


def lacks_token(client: Client) -> bool:
    """Returns True if no token was given, and ACLs restrict such requests."""
    try:
        if not client.settings.token:
            client.get("/v1/agent/self")
    except ApiError as error:
        return error.status == 403
    return False
