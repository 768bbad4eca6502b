"""Moves the bytes of a call between two sockets, through a pipe and within the kernel (splice(2)).

Between the splicers, the bytes travel in frames. Envoy reports a broken connection to a Unix socket as an
ordinary end of file, so only the empty frame at the end tells a whole transfer from a broken one.

Without that frame, each splicer resets its side, and Envoy passes the reset on. The local hops of calls use
TCP for that reason.

If the site closes before it has sent more than its first TLS flight and an alert, the caller gets a reset,
unless it closes within 3 s. A half-close is not affected, because proxies send it within TLS.

If the relay's gateway is killed, or ends a lease outside the tunnel, the caller still sees an orderly end, as
with direct gateways. Envoy takes a FIN without `close_notify` for an end of file. `SO_LINGER` would turn it
into a reset, but would also discard the end of whole transfers.
"""

import asyncio
import fcntl
import os
import socket
import sys
import termios
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress

from proconsul.mesh.splicer.handshakes import HandshakeProgress
from proconsul.mesh.splicer.protocol import LENGTH_BYTES
from proconsul.mesh.splicer.sockets import BareSocket

RESET_DELAY_S = 0.1
"""Envoy discards unsent data when it gets a reset, so it first gets time to pass on a last short message."""
LINGER_S = 3.0
"""The time in which a caller can read an alert or a banner, and close, before it gets a reset."""
IDLE_PIPES_MAX = 16


class Copier:
    """Lends a pipe only while data is in it, so that an idle call costs two descriptors."""

    def __init__(self) -> None:
        self._idle: list[tuple[int, int]] = []

    def close(self) -> None:
        while self._idle:
            _close_pipe(self._idle.pop())

    async def carry(
        self,
        call: BareSocket,
        carrier: BareSocket,
        wait_for_start: Callable[[], Awaitable[None]] | None = None,
        handshake: HandshakeProgress | None = None,
    ) -> None:
        """Copies until both directions have ended. After any failure, it resets `call`.

        `carrier` leads to the other splicer. Its frames begin when `wait_for_start` has returned.
        With `handshake`, a caller that the site has not accepted gets no FIN unless it closes first.
        """
        async with _reset_on_failure(call), asyncio.TaskGroup() as group:
            sending = group.create_task(self._send_frames(call, carrier, handshake))
            if wait_for_start:
                await wait_for_start()
            # A failed write consumes the socket's error, after which a read would see an orderly
            # end. This runs in the group's own task, so its failure cancels the reader first.
            await self._receive_frames(carrier, call, handshake)
            if handshake and not handshake.is_accepted:
                # After a FIN, Envoy ignores our reset, and keeps the connection until the caller closes.
                await asyncio.wait_for(sending, LINGER_S if handshake.site_bytes else 0)
            call.raw.shutdown(socket.SHUT_WR)
            watching = group.create_task(carrier.wait_readable())
            await asyncio.wait([sending, watching], return_when=asyncio.FIRST_COMPLETED)
            watching.cancel()
            if not sending.done():
                raise ConnectionError("the other splicer has closed before our last frame")

    async def join(self, inner: BareSocket, outer: BareSocket) -> None:
        """Copies without frames until both directions have ended. After any failure, it resets both."""

        async def copy(source: BareSocket, target: BareSocket) -> None:
            while count := await _wait_for_data(source):
                await self.move(source, target, count)
            target.raw.shutdown(socket.SHUT_WR)

        async with _reset_on_failure(inner, outer), asyncio.TaskGroup() as group:
            _ = group.create_task(copy(inner, outer))
            await copy(outer, inner)

    async def _send_frames(
        self, call: BareSocket, carrier: BareSocket, handshake: HandshakeProgress | None
    ) -> None:
        while True:
            count = await _wait_for_data(call)
            if handshake and count:
                handshake.note_caller_data()
            await self.move(call, carrier, count, count.to_bytes(LENGTH_BYTES))
            if not count:
                return

    async def _receive_frames(
        self, carrier: BareSocket, call: BareSocket, handshake: HandshakeProgress | None
    ) -> None:
        while count := int.from_bytes(await carrier.read_exactly(LENGTH_BYTES)):
            if handshake:
                handshake.site_bytes += count
            await self.move(carrier, call, count)

    async def move(
        self, source: BareSocket, target: BareSocket, count: int, header: bytes = b""
    ) -> None:
        """Writes the header, and the next `count` bytes of `source`. Raises `OSError`."""
        while True:
            with self._pipe() as (outlet, inlet):
                # The header shares the pipe, or it would become a packet of its own.
                queued = os.write(inlet, header) if header else 0
                header = b""
                taken = _fill(source, inlet, count) if count else 0
                await _drain(outlet, target, queued + taken)
            count -= taken
            if not count:
                return
            await source.wait_readable()

    @contextmanager
    def _pipe(self) -> Iterator[tuple[int, int]]:
        pipe = self._idle.pop() if self._idle else os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            yield pipe
        except BaseException:
            _close_pipe(pipe)  # It may still hold data, which must not reach another call.
            raise
        if len(self._idle) < IDLE_PIPES_MAX:
            self._idle.append(pipe)
        else:
            _close_pipe(pipe)


@asynccontextmanager
async def _reset_on_failure(*calls: BareSocket) -> AsyncIterator[None]:
    """Resets the calls if the task group within fails. It suppresses only `OSError`."""
    try:
        yield
    except ExceptionGroup as errors:
        await asyncio.sleep(RESET_DELAY_S)  # noqa: ASYNC120 - an eviction resets the call itself
        for call in calls:
            call.reset()
        if errors.split(OSError)[1]:
            raise


async def _wait_for_data(source: BareSocket) -> int:
    """Returns how many bytes can be read, or 0 at an orderly end. Raises `OSError`."""
    while True:
        await source.wait_readable()
        unread = fcntl.ioctl(source.fileno(), termios.FIONREAD, bytes(4))
        with suppress(BlockingIOError):
            return int.from_bytes(unread, sys.byteorder) or len(source.raw.recv(1, socket.MSG_PEEK))


def _fill(source: BareSocket, inlet: int, count: int) -> int:
    try:
        taken = os.splice(source.fileno(), inlet, count, flags=os.SPLICE_F_NONBLOCK)
    except BlockingIOError:
        return 0
    if not taken:
        raise ConnectionError("the connection ended within a frame")
    return taken


async def _drain(outlet: int, target: BareSocket, count: int) -> None:
    while count:
        try:
            count -= os.splice(outlet, target.fileno(), count, flags=os.SPLICE_F_NONBLOCK)
        except BlockingIOError:
            await target.wait_writable()


def _close_pipe(pipe: tuple[int, int]) -> None:
    for descriptor in pipe:
        os.close(descriptor)
