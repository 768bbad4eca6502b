"""Computes TLS handshakes on a thread, because the peer decides what they cost.

A ClientHello that asks for the group ffdhe8192 costs 300 ms (CVE-2002-20001), and a list of hundreds of
certificates costs about as much. OpenSSL spends that time in one call, before the peer has proved anything.
It releases the GIL meanwhile, so the event loop continues. Each loop has one handshake thread, and hosts
share it fairly. This module serves only `net.tls`, not health checks or the gRPC port.

Peers behind one gateway share its address, so one of them can make the handshakes of the others time out.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from weakref import WeakKeyDictionary, WeakValueDictionary

from proconsul.net.buffer import StreamError, WaiterSet
from proconsul.net.stream import PushStream
from proconsul.runtime.scheduler import FairSemaphore
from proconsul.runtime.workers import WorkerPool

# How many steps of each queue may wait at the thread: in total, and for the connections of one host.
STEPS_MAX = 8
STEPS_OF_HOST_MAX = 2

QUEUED_SHARE = 0.8
"""A handshake is dropped if it has not begun after this share of its time, because it could hardly finish."""

# Reading pauses when this much waits for the next step. It is enough for an ordinary flight of records.
HELD_RECORDS_MAX = 16
HELD_BYTES_MAX = 16 * 1024


class HandshakeInput:
    """What has arrived during a handshake and has not been given to OpenSSL, which may be busy."""

    def __init__(self, lower: PushStream) -> None:
        self._lower = lower
        self._held = bytearray()
        self._records = 0
        self._changed = WaiterSet()
        self.has_received = self.has_ended = False
        self.error: StreamError | None = None
        """Why the connection was lost; None if it is open, or if the peer has only closed its side."""

    def add(self, data: bytes) -> None:
        """Holds a record or a part of one."""
        self._held += data
        self._records += 1
        self.has_received = True
        if self._records >= HELD_RECORDS_MAX or len(self._held) >= HELD_BYTES_MAX:
            self._lower.pause_reading()
        self._changed.wake()

    def end(self, error: StreamError | None = None) -> None:
        """Notes that nothing more will arrive."""
        self.has_ended = True
        self.error = error
        self._changed.wake()

    async def wait_for_bytes(self) -> bool:
        """Waits for bytes. Returns False if there are none and the connection has ended."""
        if not self._held:
            self._lower.resume_reading()
        while not self._held and not self.has_ended:
            await self._changed.wait()
        return bool(self._held)

    def take(self) -> bytes:
        """Removes and returns the held bytes."""
        data = bytes(self._held)
        self._records = 0
        self._held.clear()
        return data


class _LifoSemaphore:
    """Serves the newest waiter first (Maurer, "Fail at Scale", 2015)."""

    def __init__(self, slots: int) -> None:
        self._free = slots
        self._waiters: dict[asyncio.Event, None] = {}

    @asynccontextmanager
    async def slot(self) -> AsyncIterator[None]:
        granted = asyncio.Event()
        self._waiters[granted] = None
        self._grant()
        try:
            await granted.wait()
            yield
        finally:
            self._waiters.pop(granted, None)
            if granted.is_set():
                self._free += 1
                self._grant()

    def _grant(self) -> None:
        if self._free and self._waiters:
            self._free -= 1
            self._waiters.popitem()[0].set()


class _FirstSteps:
    """The queue of ClientHellos, in which the newest of each host comes first.

    Everybody behind a gateway is one host. In the order of arrival, a backlog would make all of them late.
    """

    def __init__(self) -> None:
        self._shared = asyncio.Semaphore(STEPS_MAX)
        self._by_host = WeakValueDictionary[str, _LifoSemaphore]()

    @asynccontextmanager
    async def slot(self, host: str) -> AsyncIterator[None]:
        of_host = self._by_host.setdefault(host, _LifoSemaphore(STEPS_OF_HOST_MAX))
        async with of_host.slot(), self._shared:
            yield


class _HandshakeThread:
    """Handshakes that have begun have a queue of their own, so that they finish in a thundering herd."""

    def __init__(self) -> None:
        self.worker = WorkerPool("handshakes")
        self.first_steps = _FirstSteps()
        self.later_steps = FairSemaphore(STEPS_MAX, of_client=STEPS_OF_HOST_MAX)


_THREADS_BY_LOOP = WeakKeyDictionary[asyncio.AbstractEventLoop, _HandshakeThread]()
"""They are created on first use."""


async def handshake_step(
    connection: ssl.SSLObject, host: str, begin_by: float | None = None
) -> ssl.SSLError | None:
    """Continues a handshake with `host`. Returns None if it is complete, and otherwise OpenSSL's error.

    Only the first step has `begin_by`, a time on the loop's clock. It raises `TimeoutError` if it is still
    queued then. Do not use `connection` or its BIOs meanwhile, nor after a cancellation.
    """
    loop = asyncio.get_running_loop()
    thread = _THREADS_BY_LOOP.get(loop) or _THREADS_BY_LOOP.setdefault(loop, _HandshakeThread())
    queue = thread.later_steps if begin_by is None else thread.first_steps
    async with asyncio.timeout_at(begin_by) as waiting, queue.slot(host):
        waiting.reschedule(None)
        return await thread.worker.run(_step, connection)


def _step(connection: ssl.SSLObject) -> ssl.SSLError | None:
    try:
        connection.do_handshake()
    except ssl.SSLError as error:
        return error.with_traceback(None)  # this frame would form a cycle
    return None
