"""Requests to the admin interface of an Envoy whose user is less trusted than the caller.

The docstring of `host.sockets` has the design.
"""

import asyncio
import os
import socket

from proconsul.net.http.client import send_request
from proconsul.runtime import portable

RESPONSE_BYTES_MAX = 16 << 20


def request(address: str, method: str, target: str, timeout_s: float) -> bytes:
    """Returns the body of the response. `address` is HOST:PORT or unix://PATH.

    The total time and size are limited. Raises `OSError`, `ValueError`.
    """
    return asyncio.run(asyncio.wait_for(_exchange(address, method, target), timeout_s))


async def _exchange(address: str, method: str, target: str) -> bytes:
    if path := address.partition("unix://")[2]:
        reader, writer = await asyncio.open_unix_connection(portable.shorten_socket_path(path))
    else:
        host, _, port = address.rpartition(":")
        if not port.isdecimal() or int(port) >= 1 << 16:
            raise ValueError("the address is neither HOST:PORT nor unix://PATH")
        reader, writer = await asyncio.open_connection(host.strip("[]"), int(port))
    try:
        if path:
            _check_owner(path, writer.get_extra_info("socket"))
        response = await send_request(
            reader,
            writer,
            method=method,
            target=target,
            headers={"Host": ["localhost"]},
            body=(),
            body_bytes_max=RESPONSE_BYTES_MAX,
        )
    finally:
        writer.transport.abort()
    if response.status != 200:
        raise ValueError(f"it responded with the status {response.status}")
    return response.body


def _check_owner(path: str, connection: socket.socket) -> None:
    """The owner of the directory could replace its socket by a link to that of another Envoy."""
    listening_user = portable.peer_uid(connection)
    if os.stat(os.path.dirname(path) or ".").st_uid not in (0, os.geteuid(), listening_user):
        raise PermissionError("another user than the owner of its directory listens there")
