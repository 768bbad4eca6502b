"""The sockets of the DNS server. They pass questions to a handler and send its answers.

Datagrams are read from the socket in batches, which is several times faster than a transport of the event
loop. If the socket is bound to all addresses, an answer is sent from the address that got the question
(`IP_PKTINFO`), since resolvers ignore others. The limits for TCP are those of miekg/dns.
"""

import asyncio
import logging
import socket
import struct
from collections import Counter
from collections.abc import Callable, Collection, Coroutine
from contextlib import ExitStack, closing
from functools import partial
from typing import Any, cast, override

from proconsul.net.dual_stack import bound_address, listen_tcp
from proconsul.runtime import portable
from proconsul.runtime.clients import client
from proconsul.runtime.scheduler import running_scheduler, throttle
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address

log = logging.getLogger("proconsul.dns")

type DnsHandler = Callable[[bytes, str, bool], bytes | Coroutine[Any, Any, bytes | None] | None]
"""(message, client's address, over TCP) -> the answer, None, or a coroutine that returns one of them."""

BATCH = 64
"""Datagrams that are read before the event loop does other work."""

# Limits for datagrams that wait because answering takes long. Further ones are dropped.
QUEUED_BYTES_MAX = 4 << 20
QUEUED_PER_CLIENT_MAX = 1024

_DATAGRAM_BYTES = 1024
"""The memory of a waiting datagram in addition to its size."""

# Limits for questions that wait for an answer or for the scheduler. Further ones are dropped.
TASKS_MAX = 2048
TASKS_PER_CLIENT_MAX = 512

MESSAGE_BYTES_MAX = 65535
RECEIVE_BUFFER_BYTES = 1 << 20

# How long a TCP connection may wait before its first question, and between questions.
FIRST_S = 2.0
IDLE_S = 8.0

STREAM_QUERIES_MAX = 128
"""A TCP connection is closed after this many questions."""

# The size of a stream's read while the loop iteration has time left, and after it has run out.
STREAM_READ_BYTES = 32 * 1024
SHORT_READ_BYTES = 2048

STREAMS_MAX = 1024
"""The most TCP connections. One beyond this limit, or that of its client, is reset."""
STREAMS_PER_CLIENT_MAX = 256
_PKTINFO = 8
_RECVPKTINFO6 = 49
_PKTINFO6 = 50
_ANCILLARY_BYTES = 64


class DnsListener:
    """Listens on UDP and TCP on the same address and port. Create it within a running loop."""

    def __init__(self, handler: DnsHandler) -> None:
        self.handler = handler
        self.scope = TaskScope("dns")
        self.streams: Counter[str] = Counter()
        """Open TCP connections by client."""
        self.read_buffer = memoryview(bytearray(STREAM_READ_BYTES))
        """All streams read into it, one after the other."""
        self.waiting: Counter[str] = Counter()
        """Datagrams that wait for their answers, by client."""
        self.has_time = running_scheduler().has_time
        """Returns True if another question from TCP may be answered in this loop iteration."""
        self.dropped = 0
        """Datagrams that were dropped because too many were waiting."""
        self._udp: list[_Datagrams] = []
        self._tcp: list[asyncio.Server] = []
        self.open: set[_Stream] = set()

    async def listen(self, host: str, port: int, configured: Collection[Address | str] = ()) -> int:
        """Listens on an address and returns the port. Port 0 takes one that is free for both.

        A wildcard stands for both IPv4 and IPv6, unless `configured` has an address of the other family.
        Raises OSError.
        """
        servers = await listen_tcp(partial(_Stream, self), (host, port), configured)
        with ExitStack() as undo:
            for server in servers:
                undo.callback(server.close)
            self._udp += [
                undo.enter_context(closing(_Datagrams(self, *bound_address(server))))
                for server in servers
            ]
            undo.pop_all()
        self._tcp += servers
        return bound_address(servers[0])[1]

    def answered(self, client_host: str) -> None:
        """Reports that a waiting datagram of this client was answered."""
        self.waiting[client_host] -= 1
        if not self.waiting[client_host]:
            del self.waiting[client_host]

    async def aclose(self) -> None:
        """Stops listening and cancels everything in progress."""
        for datagrams in self._udp:
            datagrams.close()
        for server in self._tcp:
            server.close()
        for stream in list(self.open):
            stream.end()
        await self.scope.aclose()


class _Datagrams:
    """One UDP socket."""

    def __init__(self, owner: DnsListener, host: str, port: int) -> None:
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._socket = sock = socket.socket(family, socket.SOCK_DGRAM)
        try:
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
            if host == "::":
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            self._by_address = _wants_pktinfo(sock, host)
            sock.bind((host, port))
        except OSError:
            sock.close()
            raise
        self._buffer = bytearray(MESSAGE_BYTES_MAX)
        self._view = memoryview(self._buffer)
        self._scheduler = running_scheduler()
        self._queued_bytes = 0
        self._loop.add_reader(sock.fileno(), self._readable)

    def close(self) -> None:
        self._loop.remove_reader(self._socket.fileno())
        self._socket.close()

    def _readable(self) -> None:
        """Answers datagrams for a slice of time, and queues further ones by client.

        If they stayed in the socket's buffer, the questions of other clients would wait behind a flood.
        """
        for _ in range(BATCH):
            try:
                if self._by_address:
                    size, ancillary, _, peer = self._socket.recvmsg_into(
                        [self._buffer], _ANCILLARY_BYTES
                    )
                else:
                    size, peer = self._socket.recvfrom_into(self._buffer)
                    ancillary = []
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:  # the failure of an earlier answer, reported late
                log.debug("receiving datagrams: %s", error)
                return
            if self._queued_bytes or not self._scheduler.has_time():
                self._queue(bytes(self._view[:size]), peer, ancillary)
            else:
                self._answer(bytes(self._view[:size]), peer, ancillary)

    def _queue(self, data: bytes, peer: Any, ancillary: list[tuple[int, int, bytes]]) -> None:
        size = len(data) + _DATAGRAM_BYTES
        if (
            self._queued_bytes + size > QUEUED_BYTES_MAX
            or self._scheduler.queued((self, peer[0])) >= QUEUED_PER_CLIENT_MAX
        ):
            self._owner.dropped += 1
            return
        self._queued_bytes += size
        self._scheduler.defer(partial(self._answer_queued, data, peer, ancillary), (self, peer[0]))

    def _answer_queued(
        self, data: bytes, peer: Any, ancillary: list[tuple[int, int, bytes]]
    ) -> None:
        self._queued_bytes -= len(data) + _DATAGRAM_BYTES
        if self._socket.fileno() >= 0:
            self._answer(data, peer, ancillary)

    def _answer(self, data: bytes, peer: Any, ancillary: list[tuple[int, int, bytes]]) -> None:
        owner = self._owner
        client_host = plain_address(peer[0])
        client.set(client_host)
        outcome = owner.handler(data, client_host, False)
        if outcome is None:
            return
        if isinstance(outcome, bytes):
            self._send(outcome, peer, ancillary)
        elif len(owner.scope) < TASKS_MAX and owner.waiting[client_host] < TASKS_PER_CLIENT_MAX:
            owner.waiting[client_host] += 1
            task = owner.scope.spawn(
                "datagram", throttle(self._await_answer(outcome, peer, ancillary))
            )
            task.add_done_callback(lambda _: owner.answered(client_host))
        else:
            owner.dropped += 1
            outcome.close()

    async def _await_answer(
        self,
        work: Coroutine[Any, Any, bytes | None],
        peer: Any,
        ancillary: list[tuple[int, int, bytes]],
    ) -> None:
        answer = await work
        if answer is not None:
            self._send(answer, peer, ancillary)

    def _send(self, data: bytes, peer: Any, ancillary: list[tuple[int, int, bytes]]) -> None:
        try:
            if ancillary:
                self._socket.sendmsg([data], _from_same(ancillary), 0, peer)
            else:
                self._socket.sendto(data, peer)
        except OSError as error:  # also when buffers are full: the client will ask again
            log.debug("failed to respond: client=%s error=%s", peer[0], error)


def _wants_pktinfo(sock: socket.socket, host: str) -> bool:
    if not portable.IS_LINUX or host not in {"0.0.0.0", "::"}:
        return False
    if host == "::":
        sock.setsockopt(socket.IPPROTO_IPV6, _RECVPKTINFO6, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, _PKTINFO, 1)
    return True


def _from_same(ancillary: list[tuple[int, int, bytes]]) -> list[tuple[int, int, bytes]]:
    """Returns the ancillary data that send an answer from the address that got the question."""
    found = []
    for level, kind, data in ancillary:
        if (level, kind) == (socket.IPPROTO_IP, _PKTINFO) and len(data) >= 12:
            # struct in_pktinfo: interface, local address, destination of the header
            found.append((level, kind, struct.pack("=I4s4s", 0, data[4:8], data[8:12])))
        elif (level, kind) == (socket.IPPROTO_IPV6, _PKTINFO6) and len(data) >= 20:
            found.append((level, kind, data[:20]))
    return found


def plain_address(host: str) -> str:
    """Returns the address without the interface of link-local ones, and mapped IPv4 as plain IPv4."""
    return host.partition("%")[0].removeprefix("::ffff:")


class _Stream(asyncio.BufferedProtocol):
    """One TCP connection, whose questions are answered one after the other."""

    def __init__(self, owner: DnsListener) -> None:
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._buffer = bytearray()
        self._transport: asyncio.Transport | None = None
        self._client = ""
        self._busy = False
        """True while a question waits for its answer, or for the next loop iteration."""
        self._reading = True
        self._queries = 0
        self._timer: asyncio.TimerHandle | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport = cast("asyncio.Transport", transport)
        peer = transport.get_extra_info("peername")
        self._client = plain_address(peer[0]) if peer else ""
        owner = self._owner
        owner.open.add(self)
        owner.streams[self._client] += 1
        if owner.streams[self._client] > STREAMS_PER_CLIENT_MAX or len(owner.open) > STREAMS_MAX:
            transport.abort()
            return
        self._wait(FIRST_S)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._owner.open.discard(self)
        self._owner.streams[self._client] -= 1
        if self._owner.streams[self._client] <= 0:
            del self._owner.streams[self._client]
        self._stop_waiting()
        self._transport = None

    @override
    def get_buffer(self, _size_hint: int, /) -> memoryview:
        owner = self._owner
        return owner.read_buffer if owner.has_time() else owner.read_buffer[:SHORT_READ_BYTES]

    @override
    def buffer_updated(self, nbytes: int) -> None:
        self._buffer += self._owner.read_buffer[:nbytes]
        if not self._busy:
            self._next()

    @override
    def pause_writing(self) -> None:
        # A client that does not read its answers is disconnected.
        if self._transport is not None:
            self._transport.abort()

    def end(self) -> None:
        """Closes the connection immediately."""
        if self._transport is not None:
            self._transport.abort()

    def _next(self) -> None:
        client.set(self._client)
        while self._transport is not None and not self._busy:
            if self._buffer and not self._owner.has_time():
                self._read(more=False)
                self._busy = True
                running_scheduler().defer(self._continue, "dns")
                return
            size = int.from_bytes(self._buffer[:2], "big")
            if len(self._buffer) < 2 + size:
                self._read(more=True)
                return
            message = bytes(self._buffer[2 : 2 + size])
            del self._buffer[: 2 + size]
            self._queries += 1
            outcome = self._owner.handler(message, self._client, True)
            if outcome is None or isinstance(outcome, bytes):
                self._send_answer(outcome)
            else:
                self._busy = True
                self._stop_waiting()
                self._read(more=False)
                _ = self._owner.scope.spawn("stream", throttle(self._await_answer(outcome)))

    def _read(self, *, more: bool) -> None:
        """Continues or stops reading. Reading stops until all received questions are answered."""
        if more != self._reading and self._transport is not None:
            if self._transport.is_closing():
                return
            self._reading = more
            if more:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _continue(self) -> None:
        self._busy = False
        self._next()

    async def _await_answer(self, work: Coroutine[Any, Any, bytes | None]) -> None:
        answer: bytes | None = None
        try:
            answer = await work
        finally:
            self._busy = False
            if self._transport is not None:
                self._send_answer(answer)
                self._next()

    def _send_answer(self, answer: bytes | None) -> None:
        if self._transport is None:
            return
        if answer is not None:
            self._transport.write(len(answer).to_bytes(2, "big") + answer)
        if self._queries >= STREAM_QUERIES_MAX:
            self._transport.close()
            self._transport = None
            return
        self._wait(IDLE_S)

    def _wait(self, seconds: float) -> None:
        self._stop_waiting()
        self._timer = self._loop.call_later(seconds, self.end)

    def _stop_waiting(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
