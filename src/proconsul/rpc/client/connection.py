"""One pooled connection to a server: a yamux session and its idle streams.

As in Consul's `agent/pool`, a stream carries one call at a time and is then kept for the next call. If the
server is proconsul, short calls share one batch stream instead.
"""

import asyncio
import math
from functools import partial

from proconsul.domain.codec.decoding import BATCH_BYTES
from proconsul.domain.error_decoder import remote_error
from proconsul.net.buffer import StreamError
from proconsul.net.stream import PushStream
from proconsul.rpc.admission import charge_response
from proconsul.rpc.batch.client import BatchClient, Outcome
from proconsul.rpc.errors import ConnectionReplacedError, TransportError
from proconsul.rpc.heartbeats import HEARTBEAT_S, ForwardedCall, Heartbeats, caller_stream
from proconsul.rpc.methods import policy_of
from proconsul.rpc.routing.cross_dc import CALL_S
from proconsul.rpc.to_branch.link import Meter
from proconsul.rpc.yamux.session import YamuxSession
from proconsul.rpc.yamux.stream import YamuxStream
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.time_limit import TimeLimit
from proconsul.util.errors import ProconsulError, RemoteError, WireError
from proconsul.wire.batch import OFFER, OFFER_METHOD
from proconsul.wire.netrpc import PART_BYTES, encode_request, response_decoder

RESPONSE_BYTES_MAX = 256 * 1024 * 1024
"""A response may contain a whole catalog."""
PROBE_TIMEOUT_S = 3.0
"""After a call timed out, the server must answer a ping within this time."""
ROUND_TRIP_S_MAX = 1.0
"""A ping that took longer has measured a busy server, not the distance."""
BATCHED_S_MAX = CALL_S
"""Calls with a later deadline are blocking queries, which would use up the places in the batch stream."""
CONSUL_REUSE_S = 3.0
"""Consul 2.0.4 closes a stream that is idle for 5 s. A write that crosses the closing cannot be repeated."""


class RpcClientStream[S: PushStream]:
    """A stream that carries one call after another."""

    def __init__(self, stream: S, response_bytes_max: int = RESPONSE_BYTES_MAX) -> None:
        self.stream = stream
        self._decoder = response_decoder(response_bytes_max)
        self._seq = 0
        self.limit = TimeLimit()
        """The pool uses it for all calls on this stream."""
        self.idle_since = 0.0

    async def call(self, method: str, body: bytes, meter: Meter | None = None) -> bytes:
        """Returns the body of the response.

        Raises `RemoteError`, `TransportError`, or `BusyError` if there is no memory for a long response. Do
        not use the stream again after an error or a cancellation: Consul's server closes it after errors of
        net/rpc, and Consul's client after every error.
        """
        self._seq += 1
        sent = False
        try:
            if len(body) <= PART_BYTES:
                self.stream.write_nowait(encode_request(method, self._seq, body))
            else:
                self.stream.write_nowait(encode_request(method, self._seq, b""))
                self.stream.write_nowait(body)
            sent = True
            if self.stream.write_paused:
                # A peer that has closed its side will never open the window again.
                self.stream.on_end(self.stream.abort)
                await self.stream.drain()
                self.stream.on_end(None)
        except StreamError as error:
            raise TransportError(
                f"rpc error making call: {error}", safe_to_retry=not sent
            ) from error
        return await self.receive(method, meter)

    async def receive(self, method: str, meter: Meter | None = None) -> bytes:
        """Returns the body of the next response. Raises `RemoteError`, `TransportError`, `BusyError`."""
        decoder = self._decoder
        uncounted = 0
        try:
            while (response := decoder.next()) is None:
                data = await self.stream.read()
                if not data:
                    raise StreamError("EOF")
                if (uncounted := uncounted + len(data)) > BATCH_BYTES:
                    if meter is not None:
                        meter(uncounted)
                    charge_response(method, uncounted)
                    uncounted = 0
                decoder.feed(data)
        except (StreamError, WireError) as error:
            raise TransportError(f"rpc error making call: {error}", safe_to_retry=False) from error
        if response.seq != self._seq:
            raise TransportError("rpc error making call: answer out of order", safe_to_retry=False)
        if response.error:
            raise remote_error(response.error)
        return response.body


class PooledConnection:
    """A session with one server, its idle streams, and the times and counts that the pool needs."""

    def __init__(
        self,
        stream: PushStream,
        now: float,
        idle_streams_max: int,
        windows: ByteBudget[object] | None = None,
        reuse_s: float = math.inf,
    ) -> None:
        """`windows` is for a server in another datacenter. Receive windows grow within that budget.

        A stream that has been idle for `reuse_s` gets no further call.
        """
        self._reuse_s = reuse_s
        self._is_remote = windows is not None
        self._heartbeats = Heartbeats()
        self.loop = asyncio.get_running_loop()
        self.batch: BatchClient | None = None
        self.may_offer = True
        """False while batches are being offered, and after the server has declined them."""
        self.session = YamuxSession(
            stream,
            client=True,
            on_stream=self._accept,
            windows=windows,
            on_progress=self._report_progress if self._is_remote else None,
            # Heartbeats cost nothing, so a branch could hold calls with them.
            on_heartbeat=None if self._is_remote else self._pass_on_heartbeat,
        )
        self.called = asyncio.Event()
        """Set whenever a call begins, or a check is requested."""
        self.needs_check = False
        """True if `rpc.client.liveness` must check the connection once, even without a call."""
        self._in_flight: dict[YamuxStream, str] = {}
        """The method that each stream is calling."""
        self._is_replaced = False
        self.is_replacement = False
        """True if it responded while the previous connection to its server stayed silent."""
        self._idle: list[RpcClientStream[YamuxStream]] = []
        self._idle_streams_max = idle_streams_max
        self.calls = 0
        """The number of calls in progress."""
        self.short_calls = 0
        """How many of them are no blocking queries."""
        self.last_used = now
        """When the last call ended."""
        self._opened_at = self.session.core.data_at
        self.refusals_before = 0

    @property
    def refusals(self) -> int:
        """How many connections in a row, up to this one, have received no data."""
        return 0 if self.session.core.data_at > self._opened_at else self.refusals_before + 1

    @property
    def usable(self) -> bool:
        """True if a call can be started on it."""
        return self.session.usable

    @property
    def round_trip_s(self) -> float:
        """The round-trip time to the server, or 0 until a ping has been answered."""
        return min(self.session.core.round_trip_s or 0.0, ROUND_TRIP_S_MAX)

    @property
    def spare(self) -> bool:
        """True if the connection can be closed without harm.

        Consul's servers log a warning if a session ends before they have answered a ping.
        """
        return self.session.closed or (self.calls == 0 and not self.session.core.pinging)

    async def offer_batches(self, deadline: float) -> None:
        """Sets `batch` if the server accepts the offer before `deadline`."""
        client = None
        self.batch = None
        declined = False
        try:
            client = await self._open(deadline)
            async with asyncio.timeout_at(deadline):
                declined = await client.call(OFFER_METHOD, OFFER) != OFFER
            if not declined:
                self.batch = BatchClient(client.stream, is_remote=self._is_remote)
                client = None
        except (ProconsulError, TimeoutError) as error:
            declined = isinstance(error, RemoteError)
        finally:
            self.may_offer = not declined
            if client is not None:
                client.stream.close_nowait()

    async def call(
        self,
        method: str,
        body: bytes,
        deadline: float,
        outcome: Outcome | None = None,
        *,
        meter: Meter | None = None,
    ) -> bytes:
        """Makes one call, or finishes the batched call that had this `outcome`. Returns the response's body.

        Raises `RemoteError`, `TransportError`, or `TimeoutError` at `deadline` (event loop's clock).
        The call outlasts its deadline while it makes progress (`yamux.progress`). It may then be idle for as
        long as it was given at first, but at most `CALL_S`. A call with a `meter` is never batched.
        """
        now = self.loop.time()
        is_short = deadline <= now + BATCHED_S_MAX
        idle_s = min(deadline - now, CALL_S) if outcome is None else CALL_S
        forwarded = None
        if (caller := caller_stream.get()) is not None:
            forwarded = ForwardedCall(caller, deadline - idle_s)
            self._heartbeats.calls.add(forwarded)
        self.calls += 1
        self.short_calls += is_short
        self.called.set()
        client: RpcClientStream[YamuxStream] | None = None
        healthy = False
        try:
            may_batch = is_short and meter is None
            if outcome is None and may_batch and self.batch and self.batch.accepts(body):
                outcome = await self.batch.call(method, body, deadline)
            if isinstance(outcome, bytes):
                return outcome
            if isinstance(outcome, Exception):
                raise outcome
            if outcome is not None:
                client = RpcClientStream(outcome)
                deadline = max(deadline, self.loop.time() + idle_s)  # the response has begun
            else:
                client = self._take_idle() or await self._open(deadline)
                client.stream.progress = None
            self._in_flight[client.stream] = method
            if forwarded is not None:
                forwarded.stream = client.stream
            queued_since = deadline - idle_s if self._is_remote else None
            with client.limit.until(
                deadline, partial(client.stream.stalls_at, idle_s, queued_since)
            ):
                if outcome is not None:
                    return await client.receive(method)
                response = await client.call(method, body, meter)
                healthy = True
                return response
        except TransportError as error:
            if self._is_replaced and (error.safe_to_retry or policy_of(method).is_read):
                raise ConnectionReplacedError(str(error), safe_to_retry=True) from error
            raise
        except TimeoutError:
            # A slow call, or a broken route? Packets may be dropped silently, so check the connection.
            if not self.session.closed:
                self.session.probe(PROBE_TIMEOUT_S)
            raise
        finally:
            if forwarded is not None:
                self._heartbeats.calls.remove(forwarded)
            self.calls -= 1
            self.short_calls -= is_short
            self.last_used = self.loop.time()
            del outcome  # an error refers to this frame, which would form a cycle
            if client is not None:
                del self._in_flight[client.stream]
                self._give_back(client, healthy=healthy)

    def give_up(self) -> None:
        """Fails reads and unsent calls with `ConnectionReplacedError`.

        Writes cannot be repeated, so they wait in case the connection recovers.
        """
        self._is_replaced = True
        self.session.stop_opening()
        if self.batch is not None:
            self.batch.fail_reads()
        for stream, method in list(self._in_flight.items()):
            if policy_of(method).is_read:
                stream.close_nowait()
        self.session.probe(self.session.core.config.keepalive_timeout_s)

    async def aclose(self) -> None:
        """Ends the session."""
        for client in self._idle:
            client.limit.close()
        await self.session.aclose()

    def _report_progress(self) -> None:
        progress = self.session.progress
        if progress.earned_until >= progress.moved_at + HEARTBEAT_S:
            self._heartbeats.send(progress.moved_at)

    def _pass_on_heartbeat(self) -> None:
        self._heartbeats.send(self.loop.time())

    def _accept(self, stream: YamuxStream) -> None:
        if self.batch is None:
            raise StreamError("unexpected stream")
        self.batch.accept(stream)

    def _take_idle(self) -> RpcClientStream[YamuxStream] | None:
        while self._idle:
            client = self._idle.pop()
            if not client.stream.broken and self.loop.time() - client.idle_since < self._reuse_s:
                return client
            self._give_back(client, healthy=False)
        return None

    async def _open(self, deadline: float) -> RpcClientStream[YamuxStream]:
        try:
            async with asyncio.timeout_at(deadline):
                return RpcClientStream(await self.session.open_stream())
        except StreamError as error:
            raise TransportError(
                f"rpc error getting client: failed to start stream: {error}", safe_to_retry=True
            ) from error

    def _give_back(self, client: RpcClientStream[YamuxStream], *, healthy: bool) -> None:
        has_capacity = len(self._idle) < self._idle_streams_max
        has_grown = self.session.core.has_grown(client.stream.stream_id)
        if healthy and has_capacity and not has_grown and not client.stream.broken:
            client.idle_since = self.loop.time()
            self._idle.append(client)
        else:
            client.limit.close()
            # Closed in the normal way even if nobody waits for the response any more, because Consul's
            # servers log a reset stream as an error
            client.stream.close_nowait()
