"""Copies bytes between a connection and standard input and output. Each direction ends on its own.

Threads do the blocking reads and writes. The event loop cannot poll a file, and would make a terminal
non-blocking for all processes that share it.
"""

import asyncio
import os
import select
import socket
import stat
from collections.abc import Callable
from contextlib import suppress

from proconsul.net.stream import PushStream
from proconsul.runtime.workers import WorkerPool

CHUNK_BYTES = 256 * 1024
FLUSH_POLL_S = 0.01


async def send_input(descriptor: int, stream: PushStream, observe: Callable[[bytes], None]) -> None:
    """Sends the input, which `observe` also gets, but not its end. Raises `StreamError` and OSError."""
    reader = WorkerPool("input")
    while data := await reader.run(_read, descriptor):
        observe(data)
        await stream.write(data)


async def end_input(stream: PushStream) -> None:
    """Closes our side, and waits until all is sent. Raises `StreamError`."""
    await stream.write_eof()
    while stream.write_buffer_size:  # noqa: ASYNC110 - transports have no event for this
        await asyncio.sleep(FLUSH_POLL_S)


async def write_output(
    first: bytes, stream: PushStream, descriptor: int, observe: Callable[[bytes], None]
) -> None:
    """Writes `first` and the rest of the stream, which `observe` also gets, and closes the output.

    Raises `StreamError` and OSError.
    """
    data = first
    writer = WorkerPool("output")
    while data:
        observe(data)
        while data:
            data = await writer.run(_write, descriptor, data)
        data = await stream.read(CHUNK_BYTES)
    _end_output(descriptor)


def _end_output(descriptor: int) -> None:
    """The descriptor stays open, so that no socket gets its number."""
    if stat.S_ISSOCK(os.fstat(descriptor).st_mode):  # The input may be the same socket.
        with socket.socket(fileno=os.dup(descriptor)) as duplicate, suppress(OSError):
            duplicate.shutdown(socket.SHUT_WR)
    with open(os.devnull, "wb") as nothing:
        os.dup2(nothing.fileno(), descriptor)


def _read(descriptor: int) -> bytes:
    select.select([descriptor], [], [])  # Another process may have made it non-blocking.
    return os.read(descriptor, CHUNK_BYTES)


def _write(descriptor: int, data: bytes) -> bytes:
    """Returns the bytes that are left."""
    select.select([], [descriptor], [])
    return data[os.write(descriptor, data) :]
