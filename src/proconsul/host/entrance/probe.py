"""Checks that the SSH entrance of this machine works, for `setup` and `status`."""

import socket
import time
from typing import NamedTuple

from proconsul.client import ApiError
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.entrance import host_key
from proconsul.host.installed import Installed
from proconsul.util.command_errors import CommandError, os_reason

TIMEOUT_S = 3.0
_LOOPBACK = "127.0.0.1"
_BANNER = b"SSH-2.0-proconsul"


class EntranceProbe(NamedTuple):
    """What a working entrance has shown."""

    port: int
    fingerprint: str
    people: int
    """How many people have keys that have not expired."""


class SilentEntranceError(CommandError):
    """The entrance does not respond at its port."""


class RefusedEntranceError(CommandError):
    """The servers refuse the entrance's token, so it admits nobody."""


def probe_entrance(machine: Installed, port: int) -> EntranceProbe:
    """Raises the errors above, and another `CommandError` or an `OSError` if a part cannot be checked."""
    fingerprint = host_key.fingerprint(texts.ssh_host_key_file(machine.directory))
    _check_banner(port)
    if not (token := host.read(machine.folder / texts.SSH_TOKEN_FILE).strip()):
        raise RefusedEntranceError("its token is missing")
    try:
        roster = machine.client(token, TIMEOUT_S).entrance.people(stale=True)
    except ApiError as error:
        if error.status == 403:
            raise RefusedEntranceError(f"the servers refuse its token: {error.body}") from None
        raise
    now_s = time.time()
    return EntranceProbe(port, fingerprint, sum(row.expires_s > now_s for row in roster.people))


def _check_banner(port: int) -> None:
    try:
        with socket.create_connection((_LOOPBACK, port), TIMEOUT_S) as connection:
            banner = connection.recv(len(_BANNER))
    except OSError as error:
        raise SilentEntranceError(f"nothing responds at port {port}: {os_reason(error)}") from None
    if banner != _BANNER:
        raise SilentEntranceError(
            f"it does not greet at port {port}, which another program may have"
        )
