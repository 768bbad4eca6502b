"""Ports of this machine that lead to agents in namespaces."""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Callable

_CHUNK = 256 * 1024


class Publisher:
    """Forwards connections from ports on 127.0.0.1. It has one thread with an event loop."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._servers: list[asyncio.Server] = []
        self._carrying: set[asyncio.Task[None]] = set()
        """The loop holds tasks only weakly, and would lose that of a connection that is half closed."""

    def publish(self, connect: Callable[[], socket.socket]) -> int:
        """Returns a free port. `connect` is called on another thread for each connection to it."""
        loop = self._started()

        async def listen() -> int:
            def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                task = loop.create_task(_carry(reader, writer, connect))
                self._carrying.add(task)
                task.add_done_callback(self._carrying.discard)

            server = await asyncio.start_server(carry, "127.0.0.1", 0)
            self._servers.append(server)
            return int(server.sockets[0].getsockname()[1])

        return asyncio.run_coroutine_threadsafe(listen(), loop).result()

    def close(self) -> None:
        loop = self._loop
        thread = self._thread
        if loop is None or thread is None:
            return

        async def stop() -> None:
            for server in self._servers:
                server.close()
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks, timeout=2.0)

        asyncio.run_coroutine_threadsafe(stop(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
        self._loop = self._thread = None
        self._servers.clear()

    def _started(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(
                target=self._loop.run_forever, name="published-ports", daemon=True
            )
            self._thread.start()
        return self._loop


async def _carry(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    connect: Callable[[], socket.socket],
) -> None:
    try:
        # Within one machine this takes microseconds, or is refused
        target = connect()
    except OSError:
        writer.transport.abort()
        return
    target.setblocking(False)
    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    far_reader, far_writer = await asyncio.open_connection(sock=target)
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(_pump(reader, far_writer))
            group.create_task(_pump(far_reader, writer))
    except* OSError:
        pass
    finally:
        writer.transport.abort()
        far_writer.transport.abort()


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(_CHUNK):
        writer.write(data)
        await writer.drain()
    with contextlib.suppress(OSError):
        writer.write_eof()
