"""Connections to other servers, which are kept for later calls.

Follows Consul's `agent/pool`, but the key is (datacenter, node, address), because two datacenters may use
the same private addresses and node names. The `Dialer` decides how to reach a server.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import cast

from proconsul.compat.releases import has_peering_service
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import UnknownMethodError
from proconsul.net.stream import PeerCheck, PeerInfo
from proconsul.net.tls_errors import TlsExpiredError, TlsUnknownAuthorityError, TlsUnlistedError
from proconsul.rpc.batch.client import Outcome
from proconsul.rpc.client import liveness
from proconsul.rpc.client.connection import CONSUL_REUSE_S, PooledConnection, RpcClientStream
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.errors import ConnectionReplacedError, DeadlineError, TransportError, complete_by
from proconsul.rpc.etag import TaggedRead
from proconsul.rpc.methods import OPERATOR_TRANSFER_LEADER, PEERING_METHODS, policy_of
from proconsul.rpc.routing.cross_dc import CALL_S, with_remaining_wait
from proconsul.rpc.to_branch.link import BranchLink, Meter
from proconsul.rpc.to_branch.requests import TokenTranslation
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.wire.netrpc import TooLargeError
lazy from proconsul.rpc.grpc.consul_servers import ConsulServers

log = logging.getLogger("proconsul.rpc")

IDLE_S = 120.0
"""A connection is closed after this time without a call."""
REAP_INTERVAL_S = 5.0
CALLS_MAX = 3072
"""Calls in progress on one connection. Further ones take another connection, because a server resets streams
beyond 4,096, and it also counts those that are idle or being closed."""
IDLE_STREAMS_MAX = 32
"""Idle streams that one connection keeps for later calls."""
DIAL_TIMEOUT_S = 10.0

# After this many refused certificates, dials back off, or each retry of a query would cost a handshake. A
# connection without data counts, because in TLS 1.3 a dial succeeds before the server refuses ours.
REFUSALS_MAX = 3
REFUSED_PAUSE_S = (0.02, 2.0)

_REFUSED = TlsExpiredError, TlsUnknownAuthorityError, TlsUnlistedError
BROKEN_MAX = 1024
"""How many servers are remembered because their connection broke."""
WINDOWS_BYTES_MAX = 64 << 20
"""Receive windows stop growing at this total, and those of one connection at half of it."""
PROBE_ROUND_TRIPS = 5
"""A distant server has this many round trips more to answer a probe, for retransmissions."""

type ConnectionKey = tuple[Destination, int]
"""A server and the number of a connection to it. A number is used only while the lower ones are full."""
type Finish = Callable[[], Awaitable[bytes]]
"""Finishes a call that has been started. Returns the body of the response, or raises `ProconsulError`."""


class ConnectionPool:
    """Makes calls on shared connections, usually one for each server."""

    def __init__(
        self,
        dialer: Dialer,
        metrics: Metrics,
        *,
        idle_s: float = IDLE_S,
        batches: bool = False,
        on_reconnected: Callable[[Destination], None] | None = None,
        is_remote: Callable[[Destination], bool] = lambda _: False,
        consul_version: Callable[[Destination], str] = lambda _: "",
        translation_for: Callable[[str], TokenTranslation | None] = lambda _: None,
    ) -> None:
        """`on_reconnected` is called after a server whose connection broke has been dialled again.

        `is_remote` selects the servers behind a WAN. Their connections have growing receive windows, and
        are replaced if they fall silent. With `batches`, a connection offers batches at its second use.
        `consul_version` is "" for our servers. Consul has the methods `Peering.*` only by gRPC, if at all.
        `translation_for(datacenter)` is None unless the calls there enter or leave a branch.
        """
        self._translation_for = translation_for
        self._branch_link = BranchLink()
        self._is_remote = is_remote
        self._batches = batches
        self._windows = ByteBudget[object](WINDOWS_BYTES_MAX)
        self._dialer = dialer
        self._metrics = metrics
        self._idle_s = idle_s
        self._on_reconnected = on_reconnected
        self._connections: dict[ConnectionKey, PooledConnection] = {}
        self._broken: dict[ConnectionKey, int] = {}
        """The `refusals` of connections that broke."""
        self._retired: dict[PooledConnection, Destination] = {}
        self._dials: dict[ConnectionKey, asyncio.Task[PooledConnection | ProconsulError]] = {}
        self._scope = TaskScope("rpc-pool")
        self._reaper: asyncio.Task[None] | None = None
        self._closed = False
        self._consul_version = consul_version
        self._consul_servers: ConsulServers | None = None

    def __len__(self) -> int:
        return len(self._connections)

    async def rpc(self, to: Destination, method: str, body: bytes, deadline: float) -> bytes:
        """Returns the body of the response to `method`. `deadline` is a time on the event loop's clock.

        Raises `RemoteError` if the server answered with an error, `HopError` if it could not be
        dialled, `TransportError` if no response came (`DeadlineError` if none came in time), and `BusyError`
        if there is no memory for a long response. The call outlasts `deadline` while it makes progress.
        `complete_by` limits its total time.
        """
        if len(body) > (size_max := policy_of(method).request_bytes_max):  # servers would refuse it
            raise RemoteError(str(TooLargeError(method, 0, size_max)))
        if translation := self._translation_for(to.datacenter):
            transmit = partial(self._call_unbatched, to, method, deadline)
            return await self._branch_link.call(translation, method, body, transmit)
        try:
            if method in PEERING_METHODS and (version := self._consul_version(to)):
                if not has_peering_service(version):  # it would log each call as an error
                    raise remote_error(str(UnknownMethodError(f"method {method}")))
                if method.startswith("Peering."):
                    return await (await self._by_grpc()).rpc(to, method, body, deadline)
            connection = self._connections.get((to, 0))
            if connection is not None and connection.usable and connection.calls < CALLS_MAX:
                if connection.batch is None or connection.batch.closed:
                    self._offer_batches(connection)
                try:
                    return await connection.call(method, body, deadline)
                except TransportError as error:
                    # The peer may have closed the session long ago without our noticing.
                    if not error.safe_to_retry:
                        raise
                    if isinstance(error, ConnectionReplacedError):
                        body = with_remaining_wait(body, deadline - connection.loop.time())
                        deadline = _deadline_of_repetition(connection, deadline)
            while True:
                connection = await self._with_capacity(to, deadline)
                if self._translation_for(to.datacenter):  # it was confined during the dial
                    return await self.rpc(to, method, body, deadline)
                with suppress(ConnectionReplacedError):
                    return await connection.call(method, body, deadline)
                body = with_remaining_wait(body, deadline - connection.loop.time())
        except RemoteError as error:
            if method == OPERATOR_TRANSFER_LEADER.name and isinstance(error, UnknownMethodError):
                grpc = await load("proconsul.rpc.grpc.transfer")  # noqa: ASYNC120 - a cancelled call needs no error
                if response := await grpc.transfer_leader(self._dialer, to, body, deadline):  # noqa: ASYNC120 - a cancelled call needs no error
                    return cast("bytes", response)
            raise
        except (ProconsulError, TimeoutError) as error:
            self._count_failure(to, method, error)
            raise

    def start(
        self,
        to: Destination,
        read: TaggedRead,
        deadline: float,
        done: Callable[[bytes | Finish], None],
    ) -> bool:
        """Starts a conditional read without a task. Returns False if no batch stream can take it now.

        `done` gets a short response, or else a function that it must await. `to` must be in this datacenter,
        because `rpc.client.liveness` does not watch these calls.
        """
        connection = self._connections.get((to, 0))
        if (
            connection is None
            or connection.batch is None
            or not connection.batch.accepts(read.body)
        ):
            return False
        method = read.method.name
        connection.last_used = connection.loop.time()

        def received(outcome: Outcome) -> None:
            if isinstance(outcome, bytes):
                done(outcome)
            else:
                finish = partial(connection.call, method, read.body, deadline, outcome)
                done(partial(self._finish, to, method, finish))

        connection.batch.send(method, read.body, read.etag, deadline, received)
        return True

    def established(self, to: Destination) -> PooledConnection | None:
        """Returns the connection for new calls to a server, if it has carried a response."""
        connection = self._connections.get((to, 0))
        return connection if connection and connection.usable and not connection.refusals else None

    async def ping(self, to: Destination, deadline: float) -> bool:
        """Returns True if the server answers `Status.Ping` before `deadline`."""
        try:
            await complete_by(deadline, self.rpc(to, "Status.Ping", b"\x80", deadline))
        except ProconsulError as error:
            log.debug("pinging server failed: server=%s error=%s", to.node, error)
            return False
        return True

    async def probe(self, to: Destination, deadline: float) -> None:
        """Pings the server on a connection of its own. Raises `ProconsulError` or `TimeoutError`."""
        stream = await self._dialer.dial(to, Purpose.RPC_SINGLE, deadline)
        try:
            async with asyncio.timeout_at(deadline):
                await RpcClientStream(stream).call("Status.Ping", b"\x80")
        finally:
            stream.abort()

    async def is_responsive(self, to: Destination, deadline: float) -> bool:
        """Returns True if the server answers a ping, or moves other bytes behind which the ping waits."""
        began = asyncio.get_running_loop().time()
        if (connection := self._connections.get((to, 0))) is not None:
            deadline += PROBE_ROUND_TRIPS * connection.round_trip_s
        if await self.ping(to, deadline):
            return True
        if connection is None or not connection.usable:
            return False
        return max(connection.session.core.data_at, connection.session.progress.moved_at) > began

    def check(self, matches: Callable[[Destination], bool]) -> None:
        """Pings the matching connections across the WAN, and replaces those that turn out to be broken.

        Unlike a call, this neither opens a connection nor keeps an unused one open.
        """
        for (to, _), connection in self._connections.items():
            if matches(to):
                connection.needs_check = True
                connection.called.set()

    def retire(self, datacenter: str) -> None:
        """Makes new calls to a datacenter open new connections. Calls in progress end on the old ones."""
        for key in [key for key in self._connections if key[0].datacenter == datacenter]:
            self._retired[self._connections.pop(key)] = key[0]

    def move_reads(self, datacenter: str) -> None:
        """Repeats the reads of retired connections on new ones, since they may block for minutes."""
        for connection, to in self._retired.items():
            if to.datacenter == datacenter and not connection.session.closed:
                connection.give_up()

    def disconnect(self, datacenter: str) -> None:
        """Closes the connections to a datacenter. Their calls fail."""
        self._close(lambda to, _: to.datacenter == datacenter)

    def abort(self, to: Destination) -> None:
        """Closes the connections to one server. Their calls fail."""
        self._close(lambda known, _: known == to)

    def refuse(self, refusal: PeerCheck) -> None:
        """Closes the connections to the servers that are no longer admitted. Their calls fail."""
        self._close(lambda _, peer: bool(refusal(peer)))

    def moved(self, to: Destination) -> None:
        """Closes connections and dials to this server's old addresses. `to` has its new one.

        Perhaps nothing answers at an old address any more, and a call would only notice by its timeout.
        """

        def is_old(known: Destination) -> bool:
            same = (known.datacenter, known.node) == (to.datacenter, to.node)
            return same and known.address != to.address

        self._close(lambda known, _: is_old(known))
        for key, dial in list(self._dials.items()):
            if is_old(key[0]):
                _ = dial.cancel()

    async def aclose(self) -> None:
        """Closes every connection. Calls in progress fail."""
        self._closed = True
        await self._scope.aclose()
        connections = [*self._connections.values(), *self._retired]
        self._connections = {}
        self._retired = {}
        for connection in connections:
            connection.session.go_away()
            connection.session.abort()

    # -- inner workings

    async def _call_unbatched(
        self, to: Destination, method: str, deadline: float, body: bytes, meter: Meter | None
    ) -> bytes:
        """Repeats a call at most once, because a branch could otherwise keep this server dialling."""
        try:
            connection = await self._with_capacity(to, deadline)
            try:
                return await connection.call(method, body, deadline, meter=meter)
            except TransportError as error:
                if not error.safe_to_retry:
                    raise
            body = with_remaining_wait(body, deadline - connection.loop.time())
            deadline = _deadline_of_repetition(connection, deadline)
            connection = await self._with_capacity(to, deadline)
            return await connection.call(method, body, deadline, meter=meter)
        except (ProconsulError, TimeoutError) as error:
            self._count_failure(to, method, error)
            raise

    async def _by_grpc(self) -> ConsulServers:
        if self._consul_servers is None:
            module = await load("proconsul.rpc.grpc.consul_servers")
            self._consul_servers = self._consul_servers or module.ConsulServers(
                self._dialer, self._scope
            )
        return self._consul_servers

    def _close(self, matches: Callable[[Destination, PeerInfo], bool]) -> None:
        """Includes retired connections, on which blocking queries may wait for minutes."""
        for key, connection in list(self._connections.items()):
            if matches(key[0], connection.session.peer):
                self._connections.pop(key).session.abort()
        for connection, to in self._retired.items():
            if not connection.session.closed and matches(to, connection.session.peer):
                connection.session.abort()
        if self._consul_servers is not None:
            self._consul_servers.close(matches)

    async def _finish(self, to: Destination, method: str, finish: Finish) -> bytes:
        try:
            return await finish()
        except (ProconsulError, TimeoutError) as error:
            self._count_failure(to, method, error)
            raise

    def _count_failure(self, to: Destination, method: str, error: Exception) -> None:
        """Counts a call without a response. Raises `DeadlineError` for a `TimeoutError`."""
        if isinstance(error, TimeoutError):
            self._metrics.incr("consul.client.rpc.timeout")
            raise DeadlineError(
                f"rpc error making call: {method} to {to.node} in {to.datacenter}: "
                "no answer before the deadline"
            ) from None
        if not isinstance(error, RemoteError):
            self._metrics.incr("consul.client.rpc.failed")

    def _offer_batches(self, connection: PooledConnection) -> None:
        if self._batches and connection.may_offer and not self._closed:
            connection.may_offer = False
            deadline = connection.loop.time() + DIAL_TIMEOUT_S
            _ = self._scope.spawn("offer", connection.offer_batches(deadline))

    async def _with_capacity(self, to: Destination, deadline: float) -> PooledConnection:
        """Returns the first connection to a server that has capacity for another call."""
        number = 0
        while (connection := await self._connect((to, number), deadline)).calls >= CALLS_MAX:
            number += 1
        return connection

    async def _connect(self, key: ConnectionKey, deadline: float) -> PooledConnection:
        """Returns a usable connection. If several callers need a new one, they share one dial."""
        to = key[0]
        connection = self._connections.get(key)
        if connection is not None and connection.usable:
            return connection
        if self._closed:
            raise TransportError("rpc error: shutdown", safe_to_retry=True)
        dial = self._dials.get(key)
        if dial is None:
            dial = self._scope.spawn(f"dial {to.node}", self._dial_shared(key))
            self._dials[key] = dial
        try:
            async with asyncio.timeout_at(deadline):
                result = await asyncio.shield(dial)
        except asyncio.CancelledError:
            if dial.cancelled():
                # The shared dial was cancelled, not this caller.
                reason = "shutdown" if self._closed else f"{to.node} has another address now"
                raise TransportError(f"rpc error: {reason}", safe_to_retry=True) from None  # noqa: ASYNC104
            raise
        if isinstance(result, ProconsulError):
            raise result.with_traceback(None)
        return result

    async def _dial_shared(self, key: ConnectionKey) -> PooledConnection | ProconsulError:
        last = self._connections.get(key)
        refusals = max(last.refusals if last else 0, self._broken.get(key, 0))
        try:
            if refusals > REFUSALS_MAX:
                await Backoff(*REFUSED_PAUSE_S, failures=refusals - REFUSALS_MAX).wait()
            connection = await self._dial(key[0])
            connection.refusals_before = refusals
        except ProconsulError as error:
            is_refusal = isinstance(error.__cause__, _REFUSED) and not self._is_remote(key[0])
            if is_refusal and len(self._broken) < BROKEN_MAX:  # other datacenters fail fast instead
                self._broken[key] = refusals + 1
            return error  # returned, not raised, so that the scope does not log a crashed task
        else:
            self._adopt(key, connection)
            return connection
        finally:
            self._dials.pop(key, None)

    async def _dial(self, to: Destination) -> PooledConnection:
        loop = asyncio.get_running_loop()
        stream = await self._dialer.dial(to, Purpose.RPC_MULTI, loop.time() + DIAL_TIMEOUT_S)
        self._metrics.incr("consul.rpc.pool.dial", labels=(("datacenter", to.datacenter),))
        windows = self._windows if self._is_remote(to) else None
        reuse_s = CONSUL_REUSE_S if self._consul_version(to) else math.inf
        return PooledConnection(stream, loop.time(), IDLE_STREAMS_MAX, windows, reuse_s)

    def _adopt(self, key: ConnectionKey, connection: PooledConnection) -> None:
        """Makes new calls use this connection."""
        to = key[0]
        again = key in self._broken or key in self._connections
        self._broken.pop(key, None)
        if (replaced := self._connections.get(key)) is not None:
            self._retired[replaced] = to  # its socket may still be open
        self._connections[key] = connection
        if again and self._on_reconnected is not None:
            self._on_reconnected(to)
        if self._reaper is None or self._reaper.done():
            self._reaper = self._scope.supervise("reap", self._reap)
        if self._is_remote(to):
            _ = self._scope.spawn(f"watch {to.node}", self._replace_if_silent(key, connection))

    async def _replace_if_silent(self, key: ConnectionKey, connection: PooledConnection) -> None:
        to = key[0]
        replacement = await liveness.watch(connection, partial(self._dial, to))
        if replacement is None:
            return
        log.warning(
            "replacing a silent connection, which a firewall or gateway may have dropped: "
            "server=%s datacenter=%s", to.node, to.datacenter,
        )  # fmt: skip
        self._metrics.incr("consul.rpc.pool.replaced", labels=(("datacenter", to.datacenter),))
        if self._connections.get(key) is connection:
            replacement.is_replacement = True
            self._adopt(key, replacement)
        else:  # it was retired, and its calls continue on the current connection
            self._retired[replacement] = to
        connection.give_up()

    async def _reap(self) -> None:
        """Closes idle and broken connections. Ends when none is left."""
        loop = asyncio.get_running_loop()
        while self._connections or self._retired:
            await next_poll(min(REAP_INTERVAL_S, self._idle_s / 2))
            now = loop.time()
            ended = [c for c in self._retired if c.spare]
            self._retired = {c: to for c, to in self._retired.items() if c not in ended}
            for connection in ended:
                await connection.aclose()
            for key, connection in list(self._connections.items()):
                idle = connection.spare and now - connection.last_used > self._idle_s
                if idle or connection.session.closed:
                    if self._connections.get(key) is connection:
                        del self._connections[key]
                        if not idle and len(self._broken) < BROKEN_MAX:
                            self._broken[key] = connection.refusals
                    await connection.aclose()


def _deadline_of_repetition(failed: PooledConnection, deadline: float) -> float:
    """Returns the deadline for repeating a call whose connection has failed.

    The original deadline may have passed during a slow transfer. The repetition therefore gets the time that
    the failed connection had earned, but at most `CALL_S`.
    """
    return max(deadline, min(failed.session.progress.earned_until, failed.loop.time() + CALL_S))
