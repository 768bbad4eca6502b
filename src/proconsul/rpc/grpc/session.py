"""Serves gRPC on one connection.

`net.http2` runs the connection. This module adds a task for each call, and limits.

A peer can send only 64 KiB more than the handler has asked for. Large responses are sent one after another,
and wait at most 50 ms for each slow reader, which bounds their memory.

Python builds each frame. Large pushes therefore take about 1.4 times the CPU of grpcio, but less than a third
of its memory. Small pushes cost about the same, and incremental xDS rarely sends large ones.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from h2 import events
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes

from proconsul.net.http2 import Http2Driver
from proconsul.net.stream import PushStream, StreamError, hold_unfinished
from proconsul.rpc.grpc.call import REQUEST_BYTES_MAX, STALL_S, GrpcCall, GrpcError, Status
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.server.listener import StreamSlot
from proconsul.runtime.clients import client, set_if_changed
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError, WireError

log = logging.getLogger("proconsul.rpc")

KEEPALIVE_S = 45.0
"""By default, a peer gets a ping after this much silence, and is disconnected after twice as much."""
PENDING_CALL_BYTES = 12 << 10
"""The memory of a call that waits for its request, without its headers."""


class GrpcSession:
    """One connection. A handler is cancelled when its stream or the connection ends."""

    def __init__(
        self,
        stream: PushStream,
        handle: Callable[[GrpcCall], Awaitable[None]],
        limits: SharedLimits,
        stream_slot: StreamSlot,
        *,
        keepalive_s: tuple[float, float] = (KEEPALIVE_S, KEEPALIVE_S),
        idle_s: float | None = None,
        pending_max: int | None = None,
    ) -> None:
        """`keepalive_s` is (interval, timeout) of pings. It closes after `idle_s` without a call.

        At most `pending_max` calls may have neither ended their requests nor got a response.
        Set it if `stream_slot` has no limit.
        """
        self._pending_max = pending_max
        self._pending: set[int] = set()
        """The streams that count against `pending_max`."""
        self._stream = stream
        self._limits = limits
        self._idle_s = idle_s
        self._idle = asyncio.timeout(idle_s)
        self._handle = handle
        self._stream_slot = stream_slot
        # No limit of streams is announced, because a client would silently queue its further calls.
        settings = {SettingCodes.MAX_HEADER_LIST_SIZE: REQUEST_BYTES_MAX}
        self._driver = Http2Driver(stream, settings, stall_s=STALL_S, keepalive_s=keepalive_s)
        self._calls: dict[int, GrpcCall] = {}
        self._scope = TaskScope("grpc")
        self._held_bytes = 0

    async def serve(self) -> None:
        """Serves until the peer closes, falls silent or violates the protocol. Raises `StreamError`."""
        address = self._stream.peer.address
        try:
            async with self._scope, self._idle:
                await throttle(self._driver.receive(self._on_event), address[0])
        except (H2Error, WireError, TimeoutError) as error:
            if self._idle.expired():
                return
            # The messages of `h2` may quote headers, and so tokens.
            reason = error if isinstance(error, WireError) else type(error).__name__
            log.error("closing a gRPC connection: from=%s error=%s", host_port(address), reason)

    def _on_event(self, event: events.Event) -> None:
        call = self._calls.get(getattr(event, "stream_id", 0))
        match event:
            case events.RequestReceived():
                self._begin(event)
            case events.DataReceived():
                self._driver.reopen_window()  # all calls count against a budget
                if call:
                    # Otherwise a flood on anonymous connections would starve this one.
                    set_if_changed(client, call.client)
                    call.inbox.feed(event.data, event.flow_controlled_length)
            case events.StreamEnded() if call:
                call.inbox.feed(b"", 0, is_last=True)
                self._end_pending(event.stream_id)
            case events.StreamReset() if call:
                call.abort()
            case _:
                pass

    def _begin(self, event: events.RequestReceived) -> None:
        if self._pending_max is not None:
            if len(self._pending) >= self._pending_max:
                # gRPC's clients repeat a call that is refused in this way.
                self._driver.http2.reset_stream(event.stream_id, ErrorCodes.REFUSED_STREAM)
                return
            self._pending.add(event.stream_id)
            self._hold(PENDING_CALL_BYTES)
        # The first value of a repeated header counts, as in Consul.
        metadata = {k.decode("latin-1"): v.decode("latin-1") for k, v in reversed(event.headers)}
        call = self._calls[event.stream_id] = GrpcCall(
            self._driver, event.stream_id, self._stream.peer, metadata, self._limits, self._hold
        )
        call.on_response = partial(self._end_pending, event.stream_id)
        self._close_at(None)
        size = sum(len(name) + len(value) + 128 for name, value in metadata.items())
        call.task = self._scope.spawn("call", self._run(call))
        call.task.add_done_callback(partial(self._end, event.stream_id, size))
        self._hold(size)

    def _end_pending(self, stream_id: int) -> None:
        if stream_id in self._pending:
            self._pending.remove(stream_id)
            self._hold(-PENDING_CALL_BYTES)

    def _end(self, stream_id: int, header_bytes: int, _task: object) -> None:
        self._end_pending(stream_id)
        call = self._calls.pop(stream_id)
        call.task = None  # a cancelled task refers to the call, which would form a cycle
        self._hold(-header_bytes - len(call.inbox.unread))
        if self._idle_s is not None and not self._calls:
            self._close_at(asyncio.get_running_loop().time() + self._idle_s)

    def _close_at(self, deadline: float | None) -> None:
        if not (self._scope.closed or self._idle.expired()):
            self._idle.reschedule(deadline)

    def _hold(self, change: int) -> None:
        self._held_bytes += change
        hold_unfinished(self._limits.unfinished, self._stream, self._held_bytes)

    async def _run(self, call: GrpcCall) -> None:
        try:
            with self._stream_slot():
                await throttle(self._respond(call), call.peer.address[0])
        except StreamError as error:
            call.finish(Status.RESOURCE_EXHAUSTED, f"{error}: raise rpc_max_conns_per_client")

    async def _respond(self, call: GrpcCall) -> None:
        try:
            await self._handle(call)
        except TimeoutError, H2Error:
            call.abort()
        except GrpcError as error:
            call.finish(error.status, str(error))
        except ProconsulError as error:  # as in Consul
            call.finish(Status.UNKNOWN, str(error))
        except Exception:
            log.exception("gRPC call failed: from=%s", host_port(call.peer.address))
            call.finish(Status.INTERNAL, "internal error, see the server's log")
        else:
            call.finish(Status.OK)
