"""The server port (8300). Its first byte says what a connection is for.

Follows `handleConn` and `handleNativeTLS` in agent/consul/rpc.go. A first byte above 9 begins a TLS
ClientHello. This is native TLS: the ALPN name says what the connection is for, and the client
certificate is verified, except for enrolment. Any other first byte is a type byte. This module also decides
which certificate may do what: Raft and WAN gossip need a server name in it (`docs/reference/divergence.md`).

The port runs on the event loop of Raft and gossip, and their connections stay there. RPC connections
move to the main loop, which serves requests, as soon as their purpose is known.

Consul's fix for CVE-2021-37219 requires that name for Raft only if both `verify_incoming` and
`verify_server_hostname` are set, so its other clusters may lack it.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial

from msgspec import Struct

from proconsul.domain.federation.server_names import LOCAL_PROTOCOLS, is_server_name, server_name
from proconsul.net.buffer import StreamError
from proconsul.net.stream import PeerInfo, PushStream
from proconsul.net.tcp import TcpStream
from proconsul.net.tcp_server import TcpServer
from proconsul.net.tls import TlsStream, server_handshake
from proconsul.net.tls_config import TlsContexts
from proconsul.net.tls_errors import TlsError
from proconsul.rpc.dialer import TYPE_BYTE_TLS, TYPE_BYTE_TLS_INSECURE, Purpose
from proconsul.rpc.limits import ConnectionLimiter, SharedLimits
from proconsul.rpc.server import enrolment
from proconsul.rpc.server.admitted_peers import AdmittedPeers
from proconsul.rpc.server.session import Dispatch
from proconsul.rpc.server.slots import PortConnection, PortSlots
from proconsul.rpc.yamux.session import Budget, YamuxSession
from proconsul.rpc.yamux.stream import YamuxStream
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.scheduler import FairSemaphore, checkpoint
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import Limits
from proconsul.telemetry.metrics import Metrics
from proconsul.util import defaults
from proconsul.util.address import host_port
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.rpc")

TYPE_BYTE_MAX = 9
ALPN_NAMES = tuple(p.alpn for p in Purpose if p.alpn not in (*LOCAL_PROTOCOLS, enrolment.ALPN))
"""The protocols of native TLS. Raft is not among them, because mesh gateways forward native TLS."""
_BY_ALPN = {purpose.alpn: purpose for purpose in Purpose}
_BY_TYPE_BYTE = {p.type_byte: p for p in Purpose if p.type_byte is not None}

BUDGET = Budget(96 << 20, 96 << 20)
"""For one multiplexed connection: a few requests of the largest size, and many normal ones beside them."""
STREAMS_PER_CONNECTION = 200
"""A client's limit of streams, on all its connections together, is this times its limit of connections."""
BRANCH_STREAMS_MAX = 4096
"""It is above a branch's quotas of concurrent calls, whose errors say more than a reset."""
MOVES_MAX = 6
"""How many connections move to the main loop concurrently. Each costs it a third of a millisecond."""
DRAIN_S = 10.0
"""How long the streams of a closed connection may take to end. The rest is cancelled together."""

type StreamHandler = Callable[[PushStream], Awaitable[None]]
"""Owns the stream until it returns. Then the connection is closed."""
type StreamSlot = Callable[[], contextlib.AbstractContextManager[None]]
"""Counts one of a client's streams. Entering it raises `StreamError` beyond the limit."""


class ListenerConfig(Struct, frozen=True):
    """Settings of the port. `max_conns_per_client` 0 means no limit."""

    datacenter: str
    domain: str = defaults.DOMAIN
    handshake_timeout_s: float = Limits().rpc_handshake_timeout_s
    max_conns_per_client: int = Limits().rpc_max_conns_per_client
    insecure_tls: bool = False
    """Serve type byte 7: TLS without a client certificate, for AutoEncrypt and AutoConfig."""
    servers_have_names: bool = False
    """True if all servers' certificates contain server names, as a federation through gateways requires."""
    value_bytes_max: int = Limits().value_bytes_max
    """The larger of `limits.kv_max_value_size` and `limits.txn_max_req_len`."""


class Handlers(Struct, frozen=True):
    """The handlers by purpose. `on_rpc` gets single connections and every multiplexed stream.

    All but those for Raft and gossip run on the main loop.
    """

    on_rpc: StreamHandler
    on_raft: StreamHandler
    on_snapshot: StreamHandler
    on_wan_packet: StreamHandler
    on_wan_stream: StreamHandler
    on_insecure_rpc: StreamHandler | None = None
    on_enrolment: Dispatch | None = None
    on_membership: StreamHandler | None = None
    on_grpc: Callable[[StreamSlot, PushStream], Awaitable[None]] | None = None


class RpcListener:
    """Accepts connections on the server port and passes them to `Handlers`."""

    # `connection` is the accepted TCP connection, `stream` the plain or TLS stream on top of it.

    def __init__(
        self,
        config: ListenerConfig,
        handlers: Handlers,
        metrics: Metrics,
        tls: TlsContexts | None = None,
        home: EventLoop | None = None,
    ) -> None:
        """`home` is the event loop that serves requests. Without it, the port's own loop does."""
        self._home = home
        self._config = config
        self._handlers = handlers
        self._metrics = metrics
        self._tls = tls
        self.limiter = ConnectionLimiter(config.max_conns_per_client)
        """Assign `limiter.gateways` when the known gateways change."""
        self.admitted = AdmittedPeers()
        self.shared = SharedLimits(config.value_bytes_max)
        self._streams = ConnectionLimiter(0)
        """Counts multiplexed streams by the keys of `limiter`, on the main loop."""
        self._enrolments = FairSemaphore(enrolment.CALLS_MAX, of_client=enrolment.CALLS_OF_HOST_MAX)
        self._slots = PortSlots(self.limiter)
        self._logged = LogDeduplicator()
        self._moves = asyncio.Semaphore(MOVES_MAX)
        self._server = TcpServer(self._handle, name="rpc")

    async def start(self, host: str, port: int) -> None:
        """Listens on (host, port). Raises `OSError`."""
        await self._server.start(host, port)

    @property
    def address(self) -> tuple[str, int]:
        """The (host, port) that the server listens on."""
        return self._server.address

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return self._server.connections

    async def aclose(self) -> None:
        """Stops listening and closes every connection."""
        await self._server.aclose()

    # -- accepting

    def _too_many(self, peer: PeerInfo) -> None:
        self._metrics.incr("consul.rpc.conn_limit_exceeded")
        log.error(
            "rejecting RPC conn because rpc_max_conns_per_client exceeded: conn=%s", _from(peer)
        )

    async def _handle(self, stream: TcpStream) -> None:
        host = stream.peer.address[0]
        connection = PortConnection(stream, asyncio.timeout(None), host)
        # A gateway would keep a half-closed connection for as long as a stranger wants.
        stream.hold_open(is_held=host in self.limiter.gateways)
        try:
            async with connection.eviction:
                if not self._slots.admit(connection):
                    self._too_many(stream.peer)
                    return
                self._metrics.incr("consul.rpc.accept_conn")
                await self._serve_connection(connection)
                await stream.linger(enrolment.CALL_S)
        except TimeoutError:
            self._metrics.incr("consul.rpc.conn_limit_exceeded")
            if self._logged.should_log("", asyncio.get_running_loop().time()):
                log.warning(
                    "too many unfinished handshakes, closing the oldest: conn=%s",
                    _from(stream.peer),
                )
        finally:
            self._slots.release(connection)
            if stream.is_held:
                stream.abort()

    async def _serve_connection(self, connection: PortConnection) -> None:
        stream = connection.tcp
        try:
            await self._sniff(connection)
        except TlsError as error:
            log.error("TLS handshake failed: conn=%s error=%s", _from(stream.peer), error)
        except TimeoutError:
            log.error("failed to read first byte: conn=%s error=i/o timeout", _from(stream.peer))
        except StreamError as error:
            log.debug("connection ended: conn=%s error=%s", _from(stream.peer), error)

    async def _sniff(self, connection: PortConnection) -> None:
        stream = connection.tcp
        deadline = asyncio.get_running_loop().time() + self._config.handshake_timeout_s
        async with asyncio.timeout_at(deadline):
            first = await stream.peek()
        if first is None:
            return
        tls = self._tls
        if first > TYPE_BYTE_MAX and tls is not None and tls.config.mutual_tls_capable:
            await self._native_tls(connection, tls, deadline)
            return
        await stream.read_exactly(1)
        if first == TYPE_BYTE_TLS and tls is not None:
            await self._wrapped_tls(connection, tls, deadline)
        elif first == TYPE_BYTE_TLS_INSECURE and tls is not None:
            await self._insecure_tls(connection, tls, deadline)
        elif tls is not None and tls.config.verify_incoming and first != TYPE_BYTE_TLS:
            log.warning(
                "Non-TLS connection attempted with VerifyIncoming set: conn=%s", _from(stream.peer)
            )
        else:
            await self._dispatch_typed(stream, first, connection)

    async def _native_tls(
        self, connection: PortConnection, tls: TlsContexts, deadline: float
    ) -> None:
        if (dispatch := self._handlers.on_enrolment) is not None:
            async with asyncio.timeout_at(deadline):
                is_enrolment = await enrolment.offers_enrolment(connection.tcp)
            if is_enrolment:
                await self._enrolment(dispatch, connection, tls, deadline)
                return
        context = tls.server(client_certificate=True, alpn=ALPN_NAMES)
        secure = await server_handshake(connection.tcp, context, deadline=deadline, alpn=True)
        async with _established(secure):
            # A refused certificate has no key, and stays evictable.
            key = self.admitted.limiter_key(secure.peer)
            if key and not self._slots.establish(connection, key):
                self._too_many(secure.peer)
                return
            connection.tcp.hold_open(is_held=False)
            purpose = _BY_ALPN[secure.peer.alpn or ""]
            log.debug(
                "accepted nativeTLS RPC: sni=%s protocol=%s conn=%s",
                secure.peer.server_name, purpose.alpn, _from(secure.peer),
            )  # fmt: skip
            if self._is_authorized(secure.peer, purpose):
                await self._dispatch(secure, purpose, connection)

    async def _enrolment(
        self, dispatch: Dispatch, connection: PortConnection, tls: TlsContexts, deadline: float
    ) -> None:
        context = tls.server(client_certificate=False, alpn=(enrolment.ALPN,))
        secure = await server_handshake(connection.tcp, context, deadline=deadline, alpn=True)
        host = "gateways" if connection.key in self.limiter.gateways else connection.key
        async with _established(secure):
            if (request := await enrolment.read_request(secure)) is None:
                return
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(enrolment.CALL_S), self._enrolments.slot(host):
                    with self._slots.protected(connection):
                        call = enrolment.respond(dispatch, request, secure.peer)
                        await secure.write(await (self._home.run(call) if self._home else call))

    async def _wrapped_tls(
        self, connection: PortConnection, tls: TlsContexts, deadline: float
    ) -> None:
        stream = connection.tcp
        context = tls.server(client_certificate=tls.config.verify_incoming)
        secure = await server_handshake(stream, context, deadline=deadline)
        async with _established(secure):
            async with asyncio.timeout_at(deadline):
                first = await secure.read(1)
            if not first:
                return
            if first[0] in {TYPE_BYTE_TLS, TYPE_BYTE_TLS_INSECURE}:
                log.error(
                    "TLS connection attempting to establish inner TLS connection: conn=%s",
                    _from(stream.peer),
                )
                return
            await self._dispatch_typed(secure, first[0], connection)

    async def _insecure_tls(
        self, connection: PortConnection, tls: TlsContexts, deadline: float
    ) -> None:
        stream = connection.tcp
        handler = self._handlers.on_insecure_rpc
        if not self._config.insecure_tls or handler is None:
            log.error("insecure TLS is not enabled: conn=%s", _from(stream.peer))
            return
        context = tls.server(client_certificate=False)
        secure = await server_handshake(stream, context, deadline=deadline)
        async with _established(secure):
            self._establish(connection)
            await self._on_main_loop(handler, secure, connection)

    def _establish(self, connection: PortConnection) -> None:
        self._slots.establish(connection)
        connection.tcp.hold_open(is_held=False)

    # -- dispatching

    async def _dispatch_typed(
        self, stream: PushStream, type_byte: int, connection: PortConnection
    ) -> None:
        purpose = _BY_TYPE_BYTE.get(type_byte)
        if purpose is None:
            log.error("unrecognized RPC byte: byte=%d conn=%s", type_byte, _from(stream.peer))
            return
        if self._is_typed_authorized(stream.peer, purpose):
            self._establish(connection)
            await self._dispatch(stream, purpose, connection)

    async def _dispatch(
        self, stream: PushStream, purpose: Purpose, connection: PortConnection
    ) -> None:
        handle = partial(self._hand_over, stream, purpose, connection)
        if purpose is Purpose.MEMBERSHIP:
            await handle()  # it checks the peer after the peer has presented its row
        else:
            await self.admitted.serve(stream, purpose, handle)

    async def _hand_over(
        self, stream: PushStream, purpose: Purpose, connection: PortConnection
    ) -> None:
        handlers = self._handlers
        match purpose:
            case Purpose.RPC_SINGLE:
                await self._on_main_loop(handlers.on_rpc, stream, connection)
            case Purpose.RPC_MULTI:
                await self._on_main_loop(
                    partial(self._multiplex, connection.key), stream, connection
                )
            case Purpose.RPC_GRPC:
                if handlers.on_grpc is not None:
                    slot = partial(self._stream_slot, connection.key, stream.peer)
                    await self._on_main_loop(partial(handlers.on_grpc, slot), stream, connection)
            case Purpose.RAFT:
                self._metrics.incr("consul.rpc.raft_handoff")
                await handlers.on_raft(stream)
            case Purpose.RPC_SNAPSHOT:
                await self._on_main_loop(handlers.on_snapshot, stream, connection)
            case Purpose.WAN_GOSSIP_PACKET:
                await handlers.on_wan_packet(stream)
            case Purpose.WAN_GOSSIP_STREAM:
                await handlers.on_wan_stream(stream)
            case Purpose.MEMBERSHIP:
                if handlers.on_membership is not None:
                    await self._on_main_loop(handlers.on_membership, stream, connection)
            case Purpose.ENROLMENT:
                pass  # It has its own handshake, which never leads here.
            case Purpose.RPC_GOSSIP:
                log.error("network areas are not served: conn=%s", _from(stream.peer))

    async def _on_main_loop(
        self, handler: StreamHandler, stream: PushStream, connection: PortConnection
    ) -> None:
        """Runs `handler` on the main loop, after moving the connection there."""
        if self._home is None:
            await handler(stream)
            return

        async def serve() -> None:
            try:
                await handler(stream)
            finally:
                await stream.aclose()  # here, because its transport now belongs to this loop

        async with asyncio.timeout(self._config.handshake_timeout_s):
            await connection.tcp.flushed()
        async with self._moves, asyncio.timeout(self._config.handshake_timeout_s):
            if connection.tcp.write_buffer_size:  # waiting for this peer would keep all others out
                raise StreamError("the peer does not read")
            await connection.tcp.move_to(self._home)
        try:
            await self._home.run(serve())
        except asyncio.CancelledError:
            self._home.post(stream.abort)  # `serve` may not have begun
            await self._home.run(stream.aclose())
            raise

    async def _multiplex(self, client: str, stream: PushStream) -> None:
        # The session handles bytes that are already there as soon as it begins.
        await checkpoint()
        async with TaskScope("rpc-multi") as scope:

            def accepted(substream: YamuxStream) -> None:
                self._admit_stream(client, stream.peer)
                task = scope.spawn("stream", self._serve(substream))
                task.add_done_callback(lambda _: self._streams.release(client))

            session = YamuxSession(
                stream,
                client=False,
                on_stream=accepted,
                budget=BUDGET,
                everywhere=self.shared.unfinished,
            )
            try:
                await session.wait_closed()
                await scope.join(DRAIN_S)
            finally:
                session.abort()

    def _admit_stream(self, client: str, peer: PeerInfo) -> None:
        """Counts a stream, since even an idle one needs memory. Raises `StreamError` beyond the limit."""
        self._streams.limit = self.limiter.limit * STREAMS_PER_CONNECTION
        self._streams.gateways = self.limiter.gateways
        if self._streams.held(client) >= BRANCH_STREAMS_MAX and self.admitted.branch_of(peer):
            log.error("rejecting RPC stream beyond the quota of the %s", client)
            raise StreamError("too many streams")
        if not self._streams.acquire(client):
            log.error(
                "rejecting RPC stream because its client has too many, raise "
                "rpc_max_conns_per_client to allow more: conn=%s", _from(peer),
            )  # fmt: skip
            raise StreamError("too many streams")

    @contextlib.contextmanager
    def _stream_slot(self, client: str, peer: PeerInfo) -> Iterator[None]:
        self._admit_stream(client, peer)
        try:
            yield
        finally:
            self._streams.release(client)

    async def _serve(self, stream: PushStream) -> None:
        try:
            await self._handlers.on_rpc(stream)
        except StreamError as error:
            log.debug("stream ended: conn=%s error=%s", _from(stream.peer), error)
        finally:
            await stream.aclose()

    # -- what a certificate allows

    def _is_typed_authorized(self, peer: PeerInfo, purpose: Purpose) -> bool:
        # Names are required only if the configuration says that all servers have them (docs/design/rpc.md).
        tls = self._tls
        if tls is None or not (peer.tls and tls.config.verify_incoming):
            return True
        named = tls.config.verify_server_hostname or self._config.servers_have_names
        return not named or self._is_authorized(peer, purpose)

    def _is_authorized(self, peer: PeerInfo, purpose: Purpose) -> bool:
        domain = self._config.domain.rstrip(".")
        if purpose is Purpose.RAFT:
            needed = server_name(self._config.datacenter, domain)
            allowed = needed in peer.dns_names
        elif purpose in {Purpose.WAN_GOSSIP_PACKET, Purpose.WAN_GOSSIP_STREAM, Purpose.MEMBERSHIP}:
            needed = server_name("<datacenter>", domain)
            allowed = any(is_server_name(name, domain) for name in peer.dns_names)
        else:
            return True
        if not allowed:
            self._metrics.incr("consul.rpc.unauthorized")
            log.warning(
                "refusing %s: certificate needs %s, offers %s: conn=%s",
                purpose.alpn, needed, ", ".join(peer.dns_names) or "none", _from(peer),
            )  # fmt: skip
        return allowed


@contextlib.asynccontextmanager
async def _established(secure: TlsStream) -> AsyncIterator[None]:
    """Serves a stream after its handshake, so that a later failure is not logged as a failed handshake."""
    try:
        yield
    except StreamError as error:
        log.debug("connection ended: conn=%s error=%s", _from(secure.peer), error)
    except asyncio.CancelledError:
        secure.abort()
        raise
    finally:
        await secure.aclose()


def _from(peer: PeerInfo) -> str:
    return f"from={host_port(peer.address)}"
