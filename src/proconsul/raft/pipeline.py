"""AppendEntries requests to one server that follow each other without waiting for responses."""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable

from proconsul.net.stream import PushStream, StreamError
from proconsul.raft.connection import RaftConnection
from proconsul.raft.gate import RequestGate
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError, RemoteError, WireError
from proconsul.wire.raft import AppendEntriesRequest, RaftResponse, encode_request

log = logging.getLogger("proconsul.raft")

_UNSOLICITED = "a response arrived without a request"


class RequestEncoder:
    """Encodes an AppendEntries only once if several followers get the same."""

    def __init__(self, gate: RequestGate) -> None:
        self._gate = gate
        self._last: tuple[tuple[AppendEntriesRequest, bytes], bytes] | None = None

    def encode(self, request: AppendEntriesRequest) -> bytes:
        """Returns the encoded request."""
        tagged = request, self._gate.tag
        if self._last is None or self._last[0] != tagged:
            self._last = tagged, encode_request(*tagged)
        return self._last[1]


class Pipeline:
    """The AppendEntries that one server has not answered yet, the oldest first."""

    def __init__(self, timeout_s: float, encoder: RequestEncoder) -> None:
        self.task: asyncio.Task[None] | None = None
        self._timeout_s = timeout_s
        self._encoder = encoder
        self._unsent: deque[tuple[AppendEntriesRequest, Callable[[RaftResponse | None], None]]]
        self._unsent = deque()
        self._sent: deque[tuple[AppendEntriesRequest, Callable[[RaftResponse | None], None]]] = (
            deque()
        )
        self._wake = asyncio.Event()
        self._clock = asyncio.get_running_loop().time
        self._waits_since = 0.0
        """When the wait for the next response began."""
        self._stream: PushStream | None = None
        """The stream of the connection, once there is one."""
        self.closed = False

    def put(
        self, request: AppendEntriesRequest, done: Callable[[RaftResponse | None], None]
    ) -> None:
        """Sends a request immediately, or queues it while the follower cannot accept it.

        Replication limits the number of requests.
        """
        stream = self._stream
        if stream is not None and not self._unsent and not stream.write_paused:
            self._send(stream, request, done)
        else:
            self._unsent.append((request, done))
            self._wake.set()

    def _send(
        self,
        stream: PushStream,
        request: AppendEntriesRequest,
        done: Callable[[RaftResponse | None], None],
    ) -> None:
        if not self._sent:
            self._waits_since = self._clock()
        self._sent.append((request, done))
        try:
            stream.write_nowait(self._encoder.encode(request))
        except StreamError:
            stream.abort()  # the reader ends, and this request fails with it

    async def run(self, connection: RaftConnection) -> None:
        """Writes and reads until something fails."""
        try:
            async with TaskScope("raft pipeline") as scope:
                tasks = (
                    scope.spawn("writer", self._run_until_failure(self._write(connection))),
                    scope.spawn("reader", self._run_until_failure(self._read(connection))),
                    scope.spawn("time limit", self._run_until_failure(self._watch())),
                )
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            connection.stream.abort()

    async def _run_until_failure(self, work: Awaitable[None]) -> None:
        try:
            await work
        except (ProconsulError, OSError, TimeoutError) as error:
            log.debug("raft pipeline: %s", str(error) or "timeout")

    async def _write(self, connection: RaftConnection) -> None:
        """Sends the queued requests. While the queue is empty, `put` sends directly."""
        self._stream = connection.stream
        while True:
            while not self._unsent:
                self._wake.clear()
                await self._wake.wait()
            self._send(connection.stream, *self._unsent.popleft())
            await connection.stream.drain()

    async def _read(self, connection: RaftConnection) -> None:
        while True:
            await connection.wait_for_response(self._on_response)
            if not self._sent:
                raise WireError(_UNSOLICITED)
            try:
                response = await connection.read_response(self._sent[0][0])
            except RemoteError as error:
                log.warning("append entries refused: %s", error)
                response = None
            self._on_response(response)

    def _on_response(self, response: RaftResponse | None) -> None:
        if not self._sent:
            raise WireError(_UNSOLICITED)
        self._waits_since = self._clock()
        self._sent.popleft()[1](response)

    async def _watch(self) -> None:
        """Raises TimeoutError once a response is overdue. This costs less than a timer for each request."""
        left_s = self._timeout_s
        while left_s > 0:
            await asyncio.sleep(left_s)
            left_s = self._timeout_s - (self._clock() - self._waits_since if self._sent else 0.0)
        raise TimeoutError

    def fail(self) -> None:
        """Calls `done(None)` for all requests without a response."""
        self.closed = True
        for _, done in (*self._sent, *self._unsent):
            done(None)
        self._sent.clear()
        self._unsent.clear()
