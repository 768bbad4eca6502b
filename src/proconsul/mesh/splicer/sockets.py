"""Sockets without buffers in user space, so that the kernel can take over after a few bytes (splice(2))."""

import asyncio
import errno
import logging
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

from proconsul.runtime.scope import TaskScope

log = logging.getLogger("proconsul.splicer")

type SocketAddress = str | tuple[str, int]
"""The path of a Unix socket, or a host and a port."""
BUFFER_BYTES = 128 * 1024
"""Linux doubles it. Without a limit, a stalled call would hold megabytes in each loopback connection."""
TCP_NOTSENT_LOWAT = 25
"""Linux's number. `socket` lacks it in builds for old kernels, such as that of conda-forge."""
ACCEPTS_PER_EVENT_MAX = 16
ACCEPT_PAUSE_S = 1.0


class BareSocket:
    """One task may read while another writes. Methods raise `OSError`, also if a third task closes it."""

    def __init__(self, raw: socket.socket) -> None:
        raw.setblocking(False)
        if raw.family != socket.AF_UNIX:
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.raw = raw
        self._loop = asyncio.get_running_loop()
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()

    def fileno(self) -> int:
        if (descriptor := self.raw.fileno()) < 0:
            raise OSError(errno.EBADF, "the socket is closed")
        return descriptor

    async def wait_readable(self) -> None:
        """Always lets other tasks run, so that no connection can occupy the loop."""
        self._loop.add_reader(self.fileno(), self._readable.set)
        await self._wait(self._readable, self._loop.remove_reader)

    async def wait_writable(self) -> None:
        self._loop.add_writer(self.fileno(), self._writable.set)
        await self._wait(self._writable, self._loop.remove_writer)

    async def _wait(self, event: asyncio.Event, remove: Callable[[int], bool]) -> None:
        event.clear()
        try:
            await event.wait()
        finally:
            with suppress(OSError):
                remove(self.fileno())

    async def read(self, limit: int, flags: int = 0) -> bytes:
        """Returns at least one byte. The end of the stream is a `ConnectionError`."""
        while True:
            await self.wait_readable()
            with suppress(BlockingIOError):
                if data := self.raw.recv(limit, flags):
                    return data
                raise ConnectionError("the connection was closed")

    async def read_exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            data += await self.read(count - len(data))
        return data

    def send(self, message: bytes) -> None:
        """Sends a few bytes without waiting. It fails if the peer has left a whole buffer unread."""
        self.raw.sendall(message)

    def close(self) -> None:
        with suppress(OSError):
            self._loop.remove_reader(self.fileno())
            self._loop.remove_writer(self.fileno())
        self.raw.close()
        self._readable.set()
        self._writable.set()

    def reset(self) -> None:
        """Closes a TCP connection so that the peer gets an error instead of an end of file."""
        with suppress(OSError):
            self.raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()


class BareListener:
    """Runs `serve` for each connection, and then closes that. Connections outlive the acceptor."""

    def __init__(
        self,
        scope: TaskScope,
        address: SocketAddress,
        serve: Callable[[BareSocket], Awaitable[None]],
    ) -> None:
        """Raises `OSError` if the address is in use."""
        if isinstance(address, str):
            with suppress(FileNotFoundError):
                os.unlink(address)
        raw = socket.create_server(address, family=_family(address), backlog=socket.SOMAXCONN)
        _limit_buffers(raw)
        self._listener = BareSocket(raw)
        self._address = address
        self._scope = scope
        self._serve = serve
        self._task = scope.spawn("accept", self._accept())

    def close(self) -> None:
        self._task.cancel()
        self._listener.close()
        if isinstance(self._address, str):
            with suppress(FileNotFoundError):
                os.unlink(self._address)

    async def _accept(self) -> None:
        while True:
            await self._listener.wait_readable()
            try:
                for _number in range(ACCEPTS_PER_EVENT_MAX):
                    raw, _address = self._listener.raw.accept()
                    _ = self._scope.spawn("serve", self._run(BareSocket(raw)))
            except BlockingIOError, ConnectionError:
                continue
            except OSError as error:
                log.warning("cannot accept a connection: %s", error)
                await asyncio.sleep(ACCEPT_PAUSE_S)

    async def _run(self, connection: BareSocket) -> None:
        with closing(connection), suppress(OSError):
            await self._serve(connection)


async def connect(address: SocketAddress) -> BareSocket:
    """Returns a new connection. Raises `OSError`."""
    connection = BareSocket(socket.socket(_family(address)))
    try:
        _limit_buffers(connection.raw)
        await asyncio.get_running_loop().sock_connect(connection.raw, address)
    except BaseException:
        connection.close()
        raise
    return connection


def _family(address: SocketAddress) -> socket.AddressFamily:
    return socket.AF_UNIX if isinstance(address, str) else socket.AF_INET


def _limit_buffers(raw: socket.socket) -> None:
    for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
        raw.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)
