"""Opens listening sockets as Go's `net.Listen` does: `0.0.0.0` and `::` each stand for both IPv4 and IPv6.

Unlike in Go, each family has a socket of its own. So an IPv4 peer never appears as `::ffff:10.0.0.1`, which
allowlists, limits and logs would all have to translate.
"""

import asyncio
import errno
import os
from collections.abc import Callable, Collection
from contextlib import ExitStack

from proconsul.util.address import Address

BACKLOG = 1024
PORT_ATTEMPTS = 10
"""How many ports are tried for port 0, until one is free in both families."""
_OTHER_WILDCARD = {"0.0.0.0": "::", "::": "0.0.0.0"}
_NO_FAMILY = (errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EADDRNOTAVAIL)


async def listen_tcp(
    factory: Callable[[], asyncio.BaseProtocol],
    address: Address,
    configured: Collection[Address | str] = (),
) -> list[asyncio.Server]:
    """Returns the listeners for an address, which share one port. Port 0 takes a free one.

    A wildcard leaves out a family that the machine lacks, or that has its own address at this port in
    `configured`. Raises OSError, also if another program has the port in only one family.
    """
    host, port = address
    hosts = [host]
    families = {
        ":" in each[0] for each in configured if isinstance(each, tuple) and each[1] == port
    }
    if (other := _OTHER_WILDCARD.get(host)) and (":" in other) not in families:
        hosts.append(other)
    for _ in range(0 if port else PORT_ATTEMPTS - 1):
        try:
            return await _listen_at_all(factory, hosts, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return await _listen_at_all(factory, hosts, port)


def bound_address(server: asyncio.Server) -> Address:
    """Returns the host and the port of an open TCP listener."""
    name = server.sockets[0].getsockname()
    return str(name[0]), int(name[1])


async def _listen_at_all(
    factory: Callable[[], asyncio.BaseProtocol], hosts: list[str], port: int
) -> list[asyncio.Server]:
    loop = asyncio.get_running_loop()
    servers: list[asyncio.Server] = []
    with ExitStack() as undo:
        for host in hosts:
            try:
                server = await loop.create_server(factory, host, port, backlog=BACKLOG)
            except OSError as error:
                # asyncio reports a missing family without an error number.
                if len(hosts) > 1 and error.errno in (*_NO_FAMILY, None):
                    continue
                raise
            if not server.sockets:  # uvloop skips a socket that it cannot create
                server.close()
                continue
            undo.callback(server.close)
            servers.append(server)
            port = bound_address(server)[1]
        undo.pop_all()
    if not servers:
        raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
    return servers
