"""Plain TCP streams on the event loop's transports. The listening side is in `net.tcp_server`."""

import asyncio
import os
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import cast, override

from proconsul.net.backlog import SHORT_READ_BYTES, Backlog, Chunker, read_buffer
from proconsul.net.buffer import ReceiveBuffer, StreamError, WaiterSet
from proconsul.net.http_proxy import ProxyError, open_tunnel
from proconsul.net.stream import PeerInfo, Receiver
from proconsul.runtime import portable
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.scheduler import Scheduler, running_scheduler
from proconsul.util.address import HOST_CHARS_MAX, host_port, is_resolvable
from proconsul.util.gourl import Url

READ_HIGH_WATER = 256 * 1024
"""With more unread bytes, we stop reading, so that the kernel slows down the peer."""
READ_LOW_WATER = 64 * 1024
CLOSE_TIMEOUT_S = 5.0
"""How long `aclose` waits until queued bytes are sent."""
UNACKED_S_MAX = 20.0
KEEPALIVE_IDLE_S = 15
KEEPALIVE_INTERVAL_S = 15
KEEPALIVE_COUNT = 4


class ConnectError(StreamError):
    """The connection failed. `refused` is True if the host answered that no process listens there."""

    def __init__(
        self, message: str, *, refused: bool = False, address: str = "", detail: str = ""
    ) -> None:
        """`address` and `detail`, such as "connection refused", are the parts of a message in Go's form."""
        super().__init__(message)
        self.refused = refused
        self.address = address
        self.detail = detail


class TcpStream(asyncio.BufferedProtocol):
    """A TCP connection as a `PushStream`. `connect` and `tcp_server.TcpServer` create it.

    The first methods are those of `asyncio.BufferedProtocol`, which the event loop calls. Received bytes wait
    for the scheduler before they reach the receiver or the buffer.
    """

    def __init__(self, on_connect: Callable[[TcpStream], None] | None = None) -> None:
        self._on_connect = on_connect
        self._transport: asyncio.Transport | None = None
        self._peer = PeerInfo(("", 0))
        self._buffer = ReceiveBuffer(self._consumed)
        self._receiver: Receiver | None = None
        self._chunker: Chunker | None = None
        self._scheduler: Scheduler | None = None
        """None while the stream belongs to no event loop."""
        self._context: Context
        """Bytes that have waited are handled in it, and not in the context of another connection."""
        self._backlog = Backlog()
        self._eof_waits = self._is_queued = self._is_throttled = False
        self._drained = WaiterSet()
        self._gone = WaiterSet()
        self._write_paused = self._read_paused = False
        self._eof_sent = self._closing = self._lost = False
        self._eof_arrived = False
        self.is_held = False
        """True while `hold_open` applies."""
        self._end: str | None = None
        """Why the connection was lost, until that has been reported."""
        self.on_lost: Callable[[], None] | None = None
        """Called once when the connection has ended, or has moved to another event loop."""
        self.bytes_received = 0
        self.bytes_sent = 0

    # -- asyncio.BufferedProtocol

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._scheduler = running_scheduler()
        self._context = copy_context()
        self._read_buffer = read_buffer()
        name = transport.get_extra_info("peername")
        is_tcp = isinstance(name, tuple)  # and not a Unix socket
        self._peer = PeerInfo((str(name[0]), int(name[1])) if is_tcp else ("", 0))
        if is_tcp and (sock := transport.get_extra_info("socket")) is not None:
            _tune(sock)
        if self._on_connect is not None:
            self._on_connect(self)

    @override
    def get_buffer(self, _size_hint: int, /) -> memoryview:
        return self._read_buffer if self._has_time() else self._read_buffer[:SHORT_READ_BYTES]

    @override
    def buffer_updated(self, nbytes: int) -> None:
        self.bytes_received += nbytes
        data = self._read_buffer[:nbytes].tobytes()
        if self._receiver is None and not self._is_throttled and self._has_time():
            self._pass_on(data)  # the buffer needs no chunks
            return
        self._backlog.append(data)
        self._deliver()

    @override
    def eof_received(self) -> bool:
        self._eof_waits = self._eof_arrived = True
        self._gone.wake()
        self._deliver()
        return True  # keeps the other direction open until we close it

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        scheduler = self._scheduler
        self._scheduler = None
        self._lost = True
        self._end = f"connection to {self._name} lost: {exc}" if exc else "stream is closed"
        if exc is None or scheduler is None or scheduler.has_time():
            self._report_end()
        else:  # peers can reset thousands of connections at the same moment
            scheduler.defer(partial(self._context.run, self._report_end), self._flow)

    def _report_end(self) -> None:
        """Reports a lost connection to everything that uses it, unless that has been done."""
        if self._end is None:
            return
        error = StreamError(self._end)
        self._end = None
        # There is a backlog only if a write has failed. A reader may still get it.
        if (rest := self._backlog.take(None)) and self._receiver is None and not self._closing:
            self._buffer.feed(rest)
        if self._eof_waits and self._receiver is None:
            self._buffer.feed_eof()
        self._buffer.fail(error, discard=self._closing)
        self._write_paused = False
        self._drained.wake()
        self._gone.wake()
        if self._receiver is not None:
            self._receiver.connection_lost(error)
        if self.on_lost is not None:
            self.on_lost()
        # They refer to this stream, and cycles are freed late.
        self._receiver = self._chunker = self.on_lost = None

    @override
    def pause_writing(self) -> None:
        self._write_paused = True

    @override
    def resume_writing(self) -> None:
        self._write_paused = False
        self._drained.wake()

    async def flushed(self) -> None:
        """Waits until the kernel has taken everything that was written."""
        while self.write_buffer_size:  # noqa: ASYNC110 - a few bytes of a handshake, soon sent
            await asyncio.sleep(0.001)

    async def move_to(self, loop: EventLoop) -> None:
        """Moves the connection and its buffer to another event loop. Do not read or write in the meantime.

        Raises `StreamError` if the connection has ended.
        """
        if loop.is_here:
            return
        await self.flushed()
        transport = self._transport
        if transport is None or self._lost or self._closing:
            raise StreamError("stream is closed")
        transport.pause_reading()
        # The transport closes its descriptor, and the connection continues with the copy.
        sock = socket.socket(fileno=os.dup(transport.get_extra_info("socket").fileno()))
        self._transport = self._on_connect = self._scheduler = None
        self._is_queued = False
        transport.set_protocol(asyncio.Protocol())
        transport.abort()
        if self.on_lost is not None:
            self.on_lost()
            self.on_lost = None
        in_transit = [sock]
        try:
            await loop.run(self._arrive(in_transit))
        except asyncio.CancelledError:
            # It may have arrived at that moment, but nobody would serve it.
            loop.post(self.abort)
            raise
        finally:
            if in_transit:  # the other loop has not begun, so no transport will close it
                sock.close()

    async def _arrive(self, in_transit: list[socket.socket]) -> None:
        sock = in_transit.pop()
        try:
            _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: self, sock)
        except OSError as error:
            sock.close()
            raise StreamError(f"connection to {self._name} lost: {error}") from error
        self._apply_backpressure()

    # -- Stream

    @property
    def peer(self) -> PeerInfo:
        return self._peer

    @property
    def transport(self) -> asyncio.Transport:
        """The event loop's transport. Do not read or write with it."""
        assert self._transport is not None
        return self._transport

    @property
    def local_address(self) -> tuple[str, int]:
        """The (host, port) of our end."""
        name = self.transport.get_extra_info("sockname")
        return (str(name[0]), int(name[1]))

    async def peek(self) -> int | None:
        """Returns the first byte without consuming it; None if the peer has closed."""
        return await self._buffer.peek()

    async def peek_bytes(self, count: int) -> bytes:
        """Returns `count <= READ_HIGH_WATER` bytes without consuming them; fewer if the peer has closed."""
        return await self._buffer.peek_bytes(count)

    async def read(self, limit: int = 65536) -> bytes:
        return await self._buffer.read(limit)

    async def read_exactly(self, count: int) -> bytes:
        return await self._buffer.read_exactly(count)

    async def write(self, data: bytes) -> None:
        self.write_nowait(data)
        if self._write_paused:
            await self.drain()

    async def write_eof(self) -> None:
        if self._transport is None or self._lost or self._closing:
            raise StreamError("stream is closed")
        if not self._eof_sent:
            self._eof_sent = True
            self._transport.write_eof()

    def hold_open(self, *, is_held: bool) -> None:
        """While the stream is held, it sends no FIN: `aclose` does nothing, and `abort` sends a reset."""
        if is_held == self.is_held:
            return
        self.is_held = is_held
        if not self.transport.is_closing() and (sock := self.transport.get_extra_info("socket")):
            with suppress(OSError):  # the peer may have reset it
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_held, 0))

    async def linger(self, timeout_s: float) -> None:
        """Lets the peer of a held stream read what was sent. The hold ends if the peer closes in time."""
        if not self.is_held:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.bytes_sent and not (self._eof_arrived or self._lost):
                    await self._gone.wait()
        self.hold_open(is_held=not self._eof_arrived)

    async def aclose(self) -> None:
        if self._transport is None or self._lost or self.is_held:
            return
        if not self._closing:
            self._closing = True
            self._buffer.fail(StreamError("stream is closed"), discard=True)
            self._transport.close()
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                while not self._lost:
                    await self._gone.wait()
        except TimeoutError:
            self._transport.abort()

    def abort(self) -> None:
        self._closing = True
        self._buffer.fail(StreamError("stream is closed"), discard=True)
        if self._transport is not None and not self._lost:
            self._transport.abort()

    # -- PushStream

    def attach(self, receiver: Receiver) -> None:
        self._report_end()
        self._receiver = receiver
        self._read_paused = False
        if self._lost:
            self._buffer.hand_over(receiver)
            self._receiver = None
            return
        self._chunker = receiver if isinstance(receiver, Chunker) else None
        self._eof_waits |= self._buffer.ended and not self._closing
        if unread := self._buffer.take_all() + self._backlog.take(None):
            self._backlog.append(unread)
        self._deliver()

    async def read_unhandled(self, handle: Callable[[bytes], bool], limit: int) -> bytes:
        return await self._buffer.read_unhandled(handle, limit)

    def write_nowait(self, data: bytes) -> None:
        if self._transport is None or self._lost or self._closing or self._eof_sent:
            raise StreamError("stream is closed")
        self.bytes_sent += len(data)
        self._transport.write(data)

    @property
    def write_paused(self) -> bool:
        return self._write_paused

    @property
    def write_buffer_size(self) -> int:
        if self._transport is None or self._lost:
            return 0
        return self._transport.get_write_buffer_size()

    async def drain(self) -> None:
        while self._write_paused:
            await self._drained.wait()
        if self._lost:
            raise StreamError("stream is closed")

    def pause_reading(self) -> None:
        if not self._read_paused:
            self._read_paused = True
            self._apply_backpressure()

    def resume_reading(self) -> None:
        if self._read_paused:
            self._read_paused = False
            self._apply_backpressure()

    def on_end(self, callback: Callable[[], None] | None) -> None:
        self._buffer.on_end = callback

    @property
    def _name(self) -> str:
        return host_port(self._peer.address)

    @property
    def _flow(self) -> tuple[str, str]:
        return "tcp", self._peer.address[0]

    def _has_time(self) -> bool:
        return self._scheduler is not None and not self._is_queued and self._scheduler.has_time()

    def _deliver(self, *, has_waited: bool = False) -> None:
        """Passes on the backlog as far as the scheduler has time, and then the end of the stream."""
        backlog = self._backlog
        if self._closing:
            backlog.take(None)
        if has_waited or self._has_time():
            while backlog.size and not (self._read_paused or self._closing):
                self._pass_on(backlog.take(self._chunker))
                if backlog.size and not self._has_time():
                    break
            if self._eof_waits and not backlog.size and not self._read_paused:
                self._pass_on_eof()
        if backlog.size or self._eof_waits or self._is_throttled:
            self._apply_backpressure()

    def _pass_on(self, data: bytes) -> None:
        if self._receiver is not None:
            self._receiver.data_received(data)
            return
        self._buffer.feed(data)
        if self._buffer.size > READ_HIGH_WATER:
            self.pause_reading()

    def _pass_on_eof(self) -> None:
        self._eof_waits = False
        if self._receiver is not None:
            self._receiver.eof_received()
        else:
            self._buffer.feed_eof()

    def _apply_backpressure(self) -> None:
        """Applies backpressure: schedules any backlog, and pauses reading so that no reset overtakes it."""
        transport = self._transport
        scheduler = self._scheduler
        size = self._backlog.size
        if transport is None or scheduler is None or transport.is_closing():
            return
        was_throttled = self._is_throttled
        self._is_throttled = self._read_paused or size > 0
        if self._is_throttled:
            transport.pause_reading()
        elif was_throttled:
            with suppress(RuntimeError):  # after a reset, uvloop closes it without `is_closing`
                transport.resume_reading()
        has_work = not self._read_paused and (size > 0 or self._eof_waits)
        if has_work and not self._is_queued:
            self._is_queued = True
            scheduler.defer(partial(self._context.run, self._continue, scheduler), self._flow)

    def _continue(self, scheduler: Scheduler) -> None:
        if scheduler is not self._scheduler:  # the stream has ended, or moved to another loop
            return
        self._is_queued = False
        try:
            self._deliver(has_waited=True)
        except Exception:
            self.abort()  # as the event loop does after an error in `data_received`
            raise

    def _consumed(self, _count: int) -> None:
        if self._read_paused and self._receiver is None and self._buffer.size < READ_LOW_WATER:
            self.resume_reading()


def _tune(sock: socket.socket) -> None:
    """Turns off Nagle's delay, and turns on probes that detect a vanished peer."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    portable.enable_keepalive(sock, KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_COUNT)


async def connect(
    address: tuple[str, int],
    deadline: float,
    local_address: tuple[str, int] | None = None,
    unacked_s_max: float = UNACKED_S_MAX,
    *,
    proxy: Url | None = None,
) -> TcpStream:
    """Connects to (host, port) before `deadline` (event loop's clock). Raises `ConnectError`.

    The connection fails if sent data are not acknowledged within `unacked_s_max` (RFC 5482).
    With `proxy`, that HTTP proxy resolves the host and connects to it.
    """
    loop = asyncio.get_running_loop()
    host, port = address
    if not is_resolvable(host):
        raise ConnectError(f"dial tcp: lookup {host[:HOST_CHARS_MAX]}: no such host")
    try:
        stream = TcpStream()
        if proxy is None:
            async with asyncio.timeout_at(deadline):
                transport, _ = await loop.create_connection(
                    lambda: stream, host, port, local_addr=local_address
                )
        else:
            tunnel = await open_tunnel(proxy, address, deadline)
            transport, _ = await loop.create_connection(lambda: stream, sock=tunnel)
        if (sock := transport.get_extra_info("socket")) is not None:
            portable.set_user_timeout(sock, unacked_s_max)
    except ProxyError as error:
        raise ConnectError(str(error)) from error
    except TimeoutError:
        target = host_port((host, port))
        message = f"dial tcp {target}: i/o timeout"
        raise ConnectError(message, address=target, detail="i/o timeout") from None
    except OSError as error:
        target = host_port((host, port))
        detail = (error.strerror or str(error)).lower()
        raise ConnectError(
            f"dial tcp {target}: connect: {detail}",
            refused=isinstance(error, ConnectionRefusedError),
            address=target,
            detail=detail,
        ) from error
    return stream
