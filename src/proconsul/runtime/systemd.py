"""Reports the state of the service to systemd, for units with `Type=notify` like Consul's (sd_notify(3))."""

from __future__ import annotations

import os
import socket

READY = b"READY=1"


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
