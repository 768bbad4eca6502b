"""Reports the state of the service to systemd, for units with `Type=notify` like Consul's (sd_notify(3))."""

import os
import socket
from typing import TextIO

READY = b"READY=1"
ALIVE = b"WATCHDOG=1"


def is_supervised() -> bool:
    """Returns True in a unit with `Type=notify`. Terminals can inherit systemd's other variables."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def notify(state: bytes) -> None:
    """Sends the state if a service manager expects it. Never raises and never waits."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    address = f"\0{path[1:]}" if path.startswith("@") else path
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
            connection.setblocking(False)
            connection.sendto(state, address)
    except OSError:  # systemd then applies its own time limit, as without this message
        return


def is_journal(stream: TextIO) -> bool:
    """Returns True if the stream leads to the journal (`$JOURNAL_STREAM` in systemd.exec(5))."""
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def with_priority(priority: int, text: str) -> str:
    """Marks each line with a priority of syslog, which the journal takes off again (sd-daemon(3))."""
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))
