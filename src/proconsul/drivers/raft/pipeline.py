"""AppendEntries requests to one server that follow each other without waiting for answers."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable

from proconsul.drivers.raft.connection import Connection
from proconsul.drivers.scope import TaskScope
from proconsul.drivers.stream import PushStream, StreamError
from proconsul.drivers.time_limit import TimeLimit
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.wire.raft import AppendEntriesRequest, Response, encode_request

log = logging.getLogger("proconsul.raft")


class Encoder:
    """Encodes an AppendEntries only once if several followers get the same."""

    def __init__(self) -> None:
        self._last: tuple[AppendEntriesRequest, bytes] | None = None

    def encode(self, request: AppendEntriesRequest) -> bytes:
        """Returns the encoded request."""
        if self._last is None or self._last[0] != request:
            self._last = request, encode_request(request)
        return self._last[1]


class Pipeline:
    """The AppendEntries that one server has not answered yet, the oldest first."""

    def __init__(self, timeout_s: float, encoder: Encoder) -> None:
        self.task: asyncio.Task[None] | None = None
        self._timeout_s, self._encoder = timeout_s, encoder
        self._unsent: deque[tuple[AppendEntriesRequest, Callable[[Response | None], None]]]
        self._unsent = deque()
        self._sent: deque[tuple[AppendEntriesRequest, Callable[[Response | None], None]]] = deque()
        self._wake = asyncio.Event()
        self._expect = asyncio.Event()
        self._stream: PushStream | None = None
        """The stream of the connection, once there is one."""
        self.closed = False

    def put(self, request: AppendEntriesRequest, done: Callable[[Response | None], None]) -> None:
        """Sends a request at once, or queues it while the follower cannot accept it.

        Replication limits the number of requests.
        """
        stream = self._stream
        if stream is not None and not self._unsent and not stream.write_paused:
            self._sent.append((request, done))
            self._expect.set()
            # If the connection is lost, its reader ends, and this request fails with it.
            with contextlib.suppress(StreamError):
                stream.write_nowait(self._encoder.encode(request))
            return
        self._unsent.append((request, done))
        self._wake.set()

    async def run(self, connection: Connection) -> None:
        """Writes and reads until something fails."""
        try:
            async with TaskScope("raft pipeline") as scope:
                tasks = (
                    scope.spawn("writer", self._ended(self._write(connection))),
                    scope.spawn("reader", self._ended(self._read(connection))),
                )
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            connection.stream.abort()

    async def _ended(self, work: Awaitable[None]) -> None:
        try:
            await work
        except (ProconsulError, OSError, TimeoutError) as error:
            log.debug("raft pipeline: %s", str(error) or "timeout")

    async def _write(self, connection: Connection) -> None:
        """Sends the queued requests. While the queue is empty, `put` sends directly."""
        self._stream = connection.stream
        while True:
            while not self._unsent:
                self._wake.clear()
                await self._wake.wait()
            item = self._unsent.popleft()
            self._sent.append(item)
            self._expect.set()
            await connection.stream.write(self._encoder.encode(item[0]))

    async def _read(self, connection: Connection) -> None:
        clock = asyncio.get_running_loop().time
        with contextlib.closing(TimeLimit()) as limit:
            while True:
                while not self._sent:
                    self._expect.clear()
                    await self._expect.wait()
                try:
                    with limit.until(clock() + self._timeout_s):
                        response = await connection.answer(self._sent[0][0])
                except RemoteError as error:
                    log.warning("append entries refused: %s", error)
                    response = None
                self._sent.popleft()[1](response)

    def fail(self) -> None:
        """Calls `done(None)` for all requests without an answer."""
        self.closed = True
        for _, done in (*self._sent, *self._unsent):
            done(None)
        self._sent.clear()
        self._unsent.clear()
