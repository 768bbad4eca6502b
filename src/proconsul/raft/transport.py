"""Raft's requests and responses over `Stream`s, like hashicorp/raft's NetworkTransport.

A connection carries one request at a time. Only in a pipeline do AppendEntries follow each other, and their
responses come back in order. Each snapshot has its own connection.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Protocol

from proconsul.net.stream import (
    UNFINISHED_BYTES_MAX,
    Holder,
    PushStream,
    StreamError,
)
from proconsul.raft.connection import RaftConnection, ResponseWriter
from proconsul.raft.core.pre_vote import liveness_probe
from proconsul.raft.gate import RequestGate
from proconsul.raft.identity import RaftIdentity, WrongServerError
from proconsul.raft.pipeline import Pipeline, RequestEncoder
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError, RemoteError, WireError
from proconsul.util.throttle import LogDeduplicator
from proconsul.wire.raft import (
    AppendEntriesRequest,
    InstallSnapshotRequest,
    RaftRequest,
    RaftResponse,
    RequestPreVoteRequest,
    encode_request,
)

log = logging.getLogger("proconsul.raft")

type StreamOpener = Callable[[str | None, str, float], Awaitable[PushStream]]
"""`open_stream(server_id, "ip:port", deadline)` returns a stream to that server's Raft.

If `server_id` is None, the caller only tests whether the port is open, so a TCP connection is enough.
"""

TIMEOUT_S = 10.0
"""The timeout for one request and its response, as in Consul."""
REQUEST_S = 60.0
"""How long a request may take to arrive completely. Its sender gives up much earlier."""
SNAPSHOT_BYTES_PER_TIMEOUT = 256 << 10
POOL_MAX = 3
"""How many idle connections are kept per server."""
REFUSAL_S = 1.0
"""How long the host of a dead server may take to refuse a connection."""


class RaftHandler(Protocol):
    """Answers incoming requests. The future gets (response, error message)."""

    def handle(self, request: RaftRequest) -> asyncio.Future[tuple[RaftResponse | None, str]]: ...

    async def install(
        self, request: InstallSnapshotRequest, chunks: AsyncIterator[bytes]
    ) -> tuple[RaftResponse | None, str]: ...

    def connection_lost(self, leader: str) -> None:
        """Reports the end of a connection on which the leader with this address had sent entries."""
        ...


class Transport:
    """Connects this server's Raft with the other servers."""

    def __init__(self, open_stream: StreamOpener, timeout_s: float = TIMEOUT_S) -> None:
        self.identity = RaftIdentity()
        """The node that owns this transport sets it."""
        self.gate = RequestGate()
        self._open = open_stream
        self._timeout_s = timeout_s
        self._idle: dict[tuple[str, str], list[RaftConnection]] = {}
        self._unaware: dict[tuple[str, str], RaftConnection] = {}
        """Idle connections to processes that do not know pre-votes."""
        self._pipelines: dict[tuple[str, str], Pipeline] = {}
        self._encoder = RequestEncoder(self.gate)
        self._serving: set[PushStream] = set()
        self._inbound = ByteBudget[Holder](UNFINISHED_BYTES_MAX)
        self._warnings = LogDeduplicator()
        self._closed = False

    def _deadline(self, factor: float = 1.0) -> float:
        return asyncio.get_running_loop().time() + self._timeout_s * factor

    async def _connect(self, key: tuple[str, str], deadline: float) -> RaftConnection:
        if self._closed:
            raise StreamError("raft transport is closed")
        check = partial(self._check_responder, key[0])
        return RaftConnection(await self._open(*key, deadline), check_responder=check)

    def _check_responder(self, expected_id: str, responder_id: bytes) -> None:
        try:
            self.identity.check_responder(expected_id, responder_id)
        except WrongServerError as error:
            if self._warnings.should_log(expected_id, asyncio.get_running_loop().time()):
                log.warning(
                    "%s, which is unreachable until gossip reports its new address or it is replaced. "
                    "If this lasts, start that server and check its retry_join", error,
                )  # fmt: skip
            raise

    async def call(
        self, server_id: str, address: str, request: RaftRequest, timeout_s: float | None = None
    ) -> RaftResponse | None:
        """Makes one request on a pooled connection. Raises `ProconsulError` or TimeoutError.

        If a pooled connection turns out to be broken, it is replaced once, since every request may be
        repeated. After a timeout (`timeout_s`, or the transport's own), the next call opens a new connection:
        after lost packets, TCP waits longer and longer before it repeats them, even when the network works
        again.
        """
        key = (server_id, address)
        deadline = asyncio.get_running_loop().time() + (timeout_s or self._timeout_s)
        try:
            async with asyncio.timeout_at(deadline):
                if isinstance(request, RequestPreVoteRequest):
                    return await self._pre_vote(key, request, deadline)
                idle = self._idle.get(key)
                if idle:
                    connection = idle.pop()
                    try:
                        return await self._exchange(key, connection, request)
                    except StreamError:
                        self._drop_idle(key)
                        if isinstance(request, AppendEntriesRequest):
                            raise  # the peer may have restarted, and replication must know that
                return await self._exchange(key, await self._connect(key, deadline), request)
        except TimeoutError:
            self._drop_idle(key)
            raise

    async def _pre_vote(
        self, key: tuple[str, str], request: RequestPreVoteRequest, deadline: float
    ) -> RaftResponse | None:
        """Returns the response to a pre-vote, or a `RequestVoteResponse` from a server without pre-votes.

        Before version 1.7, hashicorp/raft closes a connection with a pre-vote. The request therefore gets a
        new connection. If that is closed, a second one carries a liveness probe and is kept. As long as it is
        open, the same process is at its other end and need not be asked again. After a restart, the server
        may know pre-votes.
        """
        connection = self._unaware.pop(key, None)
        if connection is not None:
            try:
                return await self._probe_liveness(key, connection, request)
            except StreamError:
                log.debug("%s at %s has restarted, or is gone", *key)
        connection = await self._connect(key, deadline)
        try:
            return await self._exchange(key, connection, request)
        except StreamError:
            log.debug("%s at %s closed the connection and may not know pre-votes", *key)
        return await self._probe_liveness(key, await self._connect(key, deadline), request)

    async def _probe_liveness(
        self, key: tuple[str, str], connection: RaftConnection, request: RequestPreVoteRequest
    ) -> RaftResponse | None:
        """Sends a liveness probe to a server that does not know pre-votes.

        Keeps the connection if it answers.
        """
        probe = liveness_probe(request)
        try:
            await connection.stream.write(encode_request(probe, self.gate.tag))
            response = await connection.read_response(probe)
        except BaseException:
            connection.stream.abort()
            raise
        if self._closed or key in self._unaware:
            connection.stream.abort()
        else:
            self._unaware[key] = connection
        return response

    async def _exchange(
        self, key: tuple[str, str], connection: RaftConnection, request: RaftRequest
    ) -> RaftResponse | None:
        reusable = False
        try:
            await connection.stream.write(encode_request(request, self.gate.tag))
            response = await connection.read_response(request)
            reusable = True
        except RemoteError:
            reusable = True
            raise
        finally:
            idle = self._idle.setdefault(key, [])
            if reusable and not self._closed and len(idle) < POOL_MAX:
                idle.append(connection)
            else:
                connection.stream.abort()
        return response

    def _drop_idle(self, key: tuple[str, str]) -> None:
        for connection in self._idle.pop(key, ()):
            connection.stream.abort()

    def append(
        self,
        scope: TaskScope,
        server_id: str,
        address: str,
        request: AppendEntriesRequest,
        done: Callable[[RaftResponse | None], None],
    ) -> None:
        """Queues an AppendEntries after the earlier ones. Calls `done(None)` if it fails."""
        key = (server_id, address)
        pipeline = self._pipelines.get(key)
        if pipeline is None or pipeline.closed:
            pipeline = self._pipelines[key] = Pipeline(self._timeout_s, self._encoder)
            pipeline.task = scope.spawn(f"pipeline {server_id}", self._run_pipeline(key, pipeline))
        pipeline.put(request, done)

    async def _run_pipeline(self, key: tuple[str, str], pipeline: Pipeline) -> None:
        try:
            connection = await self._connect(key, self._deadline())
            await pipeline.run(connection)
        except (ProconsulError, OSError, TimeoutError) as error:
            log.debug("pipeline to %s at %s ended: %s", *key, str(error) or "timeout")
        finally:
            if self._pipelines.get(key) is pipeline:
                del self._pipelines[key]
            pipeline.fail()

    async def send_snapshot(
        self,
        server_id: str,
        address: str,
        request: InstallSnapshotRequest,
        chunks: AsyncIterator[bytes],
    ) -> RaftResponse | None:
        """Sends a snapshot on its own connection. The timeout grows with its size.

        A heartbeat goes first, so that the snapshot is not sent to the wrong server.
        """
        heartbeat = AppendEntriesRequest(request.term, request.leader)
        factor = max(1.0, request.size / SNAPSHOT_BYTES_PER_TIMEOUT)
        async with asyncio.timeout(self._timeout_s * factor):
            connection = await self._connect((server_id, address), self._deadline())
            try:
                await connection.stream.write(encode_request(heartbeat, self.gate.tag))
                await connection.read_response(heartbeat)
                await connection.stream.write(encode_request(request, self.gate.tag))
                async for chunk in chunks:
                    await connection.stream.write(chunk)
                return await connection.read_response(request)
            finally:
                connection.stream.abort()

    async def refuses(self, address: str) -> bool:
        """Returns True if the host at `address` refuses the connection, so that no process listens there."""
        loop = asyncio.get_running_loop()
        try:
            stream = await self._open(None, address, loop.time() + REFUSAL_S)
        except (ProconsulError, OSError, TimeoutError) as error:
            cause: BaseException | None = error
            while cause is not None:
                if isinstance(cause, ConnectionRefusedError):
                    return True
                cause = cause.__cause__
            return False
        stream.abort()
        return False

    async def serve(self, stream: PushStream, handler: RaftHandler) -> None:
        """Serves an accepted stream until either side closes it."""
        self._serving.add(stream)
        try:
            connection = RaftConnection(stream, self._inbound)
            await _read(connection, handler, self.identity, self.gate, self._timeout_s)
        finally:
            self._serving.discard(stream)
            stream.abort()

    async def aclose(self) -> None:
        """Closes every connection."""
        self._closed = True
        for key in list(self._idle):
            self._drop_idle(key)
        while self._unaware:
            self._unaware.popitem()[1].stream.abort()
        for stream in list(self._serving):
            stream.abort()


async def _read(
    connection: RaftConnection,
    handler: RaftHandler,
    identity: RaftIdentity,
    gate: RequestGate,
    timeout_s: float,
) -> None:
    responses = ResponseWriter(connection.stream, identity.server_id)
    leader = b""

    def handle(request: RaftRequest) -> None:
        nonlocal leader
        identity.check_sender(request)
        if isinstance(request, AppendEntriesRequest):
            leader = request.leader
        responses.add(handler.handle(request))

    def is_admitted() -> bool:
        return bool(leader) and gate.passes(connection.lineage)

    def try_handle(request: RaftRequest) -> bool:
        if is_ready := is_admitted() and not responses.is_full:
            handle(request)
        return is_ready

    try:
        while (request := await connection.request(REQUEST_S, try_handle)) is not None:
            if not is_admitted():
                await gate.admit(request, connection.lineage)
            if isinstance(request, InstallSnapshotRequest):
                result = asyncio.get_running_loop().create_future()
                chunks = connection.raw(request.size, timeout_s)
                result.set_result(await handler.install(request, chunks))
                async for _ in chunks:  # reads the rest, which the handler did not need
                    pass
                responses.add(result)
            else:
                handle(request)
            # The request may be large, and this task may not be woken again for hours.
            del request
            await responses.wait_for_capacity()
    except WireError as error:
        log.error(
            "failed to decode incoming command from %s: %s",
            host_port(connection.stream.peer.address),
            error,
        )
    except TimeoutError:
        log.error(
            "closing the raft connection from %s: its request does not end",
            host_port(connection.stream.peer.address),
        )
    except (StreamError, WrongServerError) as error:
        log.debug(
            "raft connection from %s ended: %s", host_port(connection.stream.peer.address), error
        )
    finally:
        if leader:
            handler.connection_lost(leader.decode("utf-8", "replace"))
