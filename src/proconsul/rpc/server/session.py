"""Serves net/rpc on one stream, as Consul's `handleConsulConn` does: responses come in order of the requests.

Each stream runs one request at a time, so the number of streams limits the concurrency of a session. If
the peer closes the stream, its request is cancelled, so that no blocking query continues without a caller.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from proconsul.net.buffer import StreamError
from proconsul.net.stream import PeerInfo, PushStream, hold_unfinished
from proconsul.rpc.heartbeats import caller_stream
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.methods import policy_of
from proconsul.rpc.table import LARGE_REQUEST_BYTES_MAX
from proconsul.rpc.yamux import progress
from proconsul.rpc.yamux.stream import YamuxStream
from proconsul.runtime.scheduler import throttle
from proconsul.runtime.time_limit import TimeLimit
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError, WireError
from proconsul.wire.batch import OFFER, OFFER_METHOD
from proconsul.wire.netrpc import PART_BYTES, TooLargeError, encode_response, request_decoder

log = logging.getLogger("proconsul.rpc")

REQUEST_BYTES_MAX = LARGE_REQUEST_BYTES_MAX
DISCARD_S = 5.0
"""How long the rest of a refused request may take to arrive."""

# Smaller requests and unread responses are not counted. They need less memory than their streams, which are
# limited.
COUNTED_REQUEST_BYTES = 1024
COUNTED_RESPONSE_BYTES = 8192

_VALUES_HINT = ": raise limits.kv_max_value_size or limits.txn_max_req_len on the servers, too"

type Dispatch = Callable[[str, bytes, PeerInfo], Awaitable[list[bytes]]]
"""(method, body, caller) -> body of the response, in parts. The text of a `ProconsulError` is sent as the
error of the response. Any other exception is a bug: it is logged, and the caller gets no details."""


class RpcServerSession:
    """Answers the calls of one stream. `serve()` returns when the stream ends."""

    def __init__(
        self,
        stream: PushStream,
        dispatch: Dispatch,
        metrics: Metrics,
        request_bytes_max: int = REQUEST_BYTES_MAX,
        shared: SharedLimits | None = None,
        serve_batches: Callable[[YamuxStream], Awaitable[None]] | None = None,
    ) -> None:
        """Without `shared`, this stream shares its limits with no other.

        `serve_batches` takes over a stream whose caller offers batches.
        """
        self._serve_batches = serve_batches
        self._stream = stream
        self._dispatch = dispatch
        self._metrics = metrics
        self._shared = shared = shared or SharedLimits()
        self._decoder = request_decoder(request_bytes_max, shared.request_bytes_max)
        self._message_began: float | None = None
        self._task: asyncio.Task[object] | None = None
        self._abandoned = False
        self._held = (0, 0)
        """The last arguments of `_hold`."""

    async def serve(self) -> None:
        """Answers until the peer closes. Raises only if it is cancelled from outside."""
        # Between two requests, `client` is still that of the last one, which may have had no token.
        await throttle(self._serve(), self._stream.peer.address[0])

    async def _serve(self) -> None:
        stream = self._stream
        self._task = asyncio.current_task()
        caller_stream.set(stream if isinstance(stream, YamuxStream) else None)
        try:
            while await self._receive():
                stream.on_end(self._peer_gone)
                while await self._serve_next() and not self._decoder.idle:
                    self._hold(self._decoder.held_bytes, 0)
                    await asyncio.sleep(0)  # a stream gets one request in each loop iteration
                stream.on_end(None)
                self._hold(self._decoder.held_bytes, 0)
        except TooLargeError as error:
            await self._refuse(error)
        except TimeoutError:
            log.error(
                "closing an RPC stream whose message does not end: conn=%s", _from(stream.peer)
            )
        except WireError as error:
            self._metrics.incr("consul.rpc.request_error")
            log.error("RPC error: conn=%s error=%s", _from(stream.peer), error)
        except StreamError as error:
            log.debug("RPC stream ended: conn=%s error=%s", _from(stream.peer), error)
        except asyncio.CancelledError:  # noqa: ASYNC103 - `_peer_gone` cancels an abandoned call
            if not self._abandoned or self._task is None or self._task.uncancel() > 0:
                raise
        finally:
            self._task = None  # a cancelled task refers to this frame, which would form a cycle
            stream.on_end(None)
            self._hold(0, 0)
        await stream.aclose()

    async def _receive(self) -> bool:
        """Passes more bytes to the decoder. Returns False at the end of the stream.

        Raises `TimeoutError` if a message has stalled.
        """
        if self._decoder.idle:
            self._message_began = None
            data = await self._stream.read()
        else:
            if self._message_began is None:
                self._message_began = asyncio.get_running_loop().time()
            with until_stalled(self._stream, self._message_began):
                data = await self._stream.read()
        self._decoder.feed(data)
        return bool(data)

    async def _serve_next(self) -> bool:
        """Answers the next request. Returns False if it has not arrived completely."""
        decoder = self._decoder
        if (request := decoder.next()) is None:
            return False
        self._message_began = None
        size = len(request.body)
        self._hold(decoder.held_bytes, size if size >= COUNTED_REQUEST_BYTES else 0)
        if isinstance(self._stream, YamuxStream) and self._stream.broken:
            # The request was buffered until its sender gave up. A write would now overwrite newer ones.
            raise StreamError("the caller has abandoned its request")
        is_offer = request.method == OFFER_METHOD and request.body == OFFER and decoder.idle
        if is_offer and self._serve_batches and isinstance(self._stream, YamuxStream):
            self._stream.on_end(None)
            self._stream.write_nowait(encode_response(OFFER_METHOD, request.seq, OFFER))
            await self._serve_batches(self._stream)
            raise StreamError("the batch stream has ended")
        response = await self._respond(request.method, request.seq, request.body)
        self._stream.write_nowait(response[0])
        if len(response) > 1 or self._stream.write_paused:
            await send_rest(self._stream, response, self._shared)
        return True

    async def _refuse(self, error: TooLargeError) -> None:
        """Answers with the error, and discards the rest of the message until the caller ends the stream.

        Callers read a response only after they have sent the whole request.
        """
        stream = self._stream
        left = REQUEST_BYTES_MAX
        self._metrics.incr("consul.rpc.request_error")
        stream.on_end(None)
        self._decoder = request_decoder()  # frees what has arrived
        self._hold(0, 0)
        text = str(error) + (_VALUES_HINT if policy_of(error.method).has_values else "")
        with suppress(StreamError, TimeoutError):
            async with asyncio.timeout(DISCARD_S):
                await stream.write(encode_response(error.method, error.seq, b"", text))
                while left > 0 and (data := await stream.read()):
                    left -= len(data)

    def _hold(self, unfinished: int, busy: int) -> None:
        """Reports how many bytes this stream keeps, of unfinished messages and of requests in progress."""
        if (unfinished, busy) == self._held:
            return
        self._held = unfinished, busy
        if isinstance(self._stream, YamuxStream):
            self._stream.hold(unfinished, busy)
        else:
            hold_unfinished(self._shared.unfinished, self._stream, unfinished)

    async def _respond(self, method: str, seq: int, body: bytes) -> list[bytes]:
        try:
            first, *rest = await self._dispatch(method, body, self._stream.peer)
            if len(first) > PART_BYTES:
                return [encode_response(method, seq, b""), first, *rest]
            return [encode_response(method, seq, first), *rest]
        except Exception as error:  # noqa: BLE001 - the edge where all errors become responses
            message = error_message(error, method, self._stream.peer, self._metrics)
            return [encode_response(method, seq, b"", message)]

    def _peer_gone(self) -> None:
        """Cancels the running request. The stream calls this when the peer closes it."""
        if self._task is not None and not self._task.done():
            self._abandoned = True
            self._task.cancel()


@contextmanager
def until_stalled(stream: PushStream, began: float) -> Iterator[None]:
    """Raises `TimeoutError` in its block once a message has stalled. `began` is on the event loop's clock.

    The message has `STALL_S` from then, and longer while it makes progress. Only a multiplexed stream
    measures progress, which suffices because agents use other streams just for short calls.
    """
    stall_s = progress.STALL_S
    extension = None
    if isinstance(stream, YamuxStream):
        extension = partial(stream.stalls_at, stall_s)
    limit = TimeLimit()
    try:
        with limit.until(began + stall_s, extension):
            yield
    finally:
        limit.close()


async def send_rest(stream: PushStream, parts: list[bytes], shared: SharedLimits) -> None:
    """Writes all parts but the first as the peer reads them, and counts their memory meanwhile.

    Raises `StreamError`, also if the peer stops reading them.
    """
    size = sum(map(len, parts))
    if size >= COUNTED_RESPONSE_BYTES:
        # The parts in the middle are rows, which all callers with the same response share.
        shared.hold_response(stream, parts[len(parts) // 2], size)
    try:
        with until_stalled(stream, asyncio.get_running_loop().time()):
            await stream.drain()
            for part in parts[1:]:
                for start in range(0, len(part), PART_BYTES):
                    await asyncio.sleep(0)  # a peer may read as fast as we write
                    await stream.write(part[start : start + PART_BYTES])
    except TimeoutError:
        log.error("closing an RPC stream whose response is not read: conn=%s", _from(stream.peer))
        stream.abort()
        raise StreamError("i/o timeout") from None
    finally:
        shared.unsent.release(stream)


def error_message(error: Exception, method: str, peer: PeerInfo, metrics: Metrics) -> str:
    """Returns the error of a response. A bug is logged, and the caller gets no details."""
    if isinstance(error, ProconsulError):
        return str(error) or type(error).__name__
    metrics.incr("consul.rpc.request_error")
    log.error("RPC %s failed for %s", method, _from(peer), exc_info=error)
    return "internal error, see the server's log"


def _from(peer: PeerInfo) -> str:
    return f"from={host_port(peer.address)}"
