"""The single probes that `federation.status.collector` makes, each with its own deadline."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Any, cast

from msgspec import Struct

from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.catalog import route_cause_named
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.route_cause import ProbeReach, RouteCause
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AccessDeniedError
from proconsul.domain.federation.gateway_banner import (
    BANNER_NODE,
    Banner,
    GatewayAdmission,
    banner_node_at,
)
from proconsul.domain.federation.server_names import server_name
from proconsul.domain.federation.states import DialBackRequest, FederationStateQuery, ServerClock
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.status.failures import Failure, denied, failure_of, is_silent
from proconsul.federation.status.packet_size import drops_large_packets
from proconsul.federation.status.probed_route import Peer, Probe
from proconsul.federation.status.vantage import Vantage
from proconsul.federation.transport.dialer import TlsConnect
from proconsul.federation.transport.locator import Gateway, GatewaySource
from proconsul.federation.transport.routes import trace_route
from proconsul.net.egress import DIRECT, Egress
from proconsul.net.gateway_probes import is_refused, read_banner
from proconsul.net.stream import PeerInfo, PushStream, Stream
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.util.printable import plain_name

PROBE_S = 3.0
"""Time limit of one probe, including connection and TLS."""
SILENT_S = 1.0
"""The same for a datacenter that is known to be silent. It is probed only to learn which hop fails."""
HEDGE_S = 2.1
"""When a ping is sent again. By then Envoy has ejected a silent gateway (`REMOTE_CONNECT_TIMEOUT_S`)."""
PROBES_MAX = 32
"""How many probes of one datacenter run at the same time."""
GATEWAYS_MAX = 16
"""The limit for one datacenter in a report."""

PING_BYTES_MAX = 16 << 10
REPORT_BYTES_MAX = 4 << 20
_EMPTY_MAP = b"\x80"


class ProbeOutcome(Struct, frozen=True):
    """The result of a probe: the round-trip time of `Status.Ping` in seconds, or a failure."""

    failure: Failure | None = None
    round_trip_s: float | None = None
    peer: PeerInfo | None = None
    clock_ahead_s: float = 0.0
    """How far the server's clock is ahead of ours; 0 if that is not known."""
    banner: Banner | None = None
    """The banner of the last gateway on the route."""
    is_refused: bool = False
    """True if our own gateway does not take our address for that of a server."""

    @property
    def is_ok(self) -> bool:
        return self.failure is None

    @property
    def round_trip_ms(self) -> float | None:
        return None if self.round_trip_s is None else round(self.round_trip_s * 1000, 3)

    def describe(self, probe: Probe) -> Probe:
        """Returns the probe with what was measured."""
        if (peer := self.peer) is not None:
            tls = peer.server_name or "", tuple(peer.dns_names), peer.alpn or ""
            probe = replace(probe, peer=Peer(host_port(peer.address), *tls))
        failed_hop = self.failure.hop.value if self.failure else ""
        return replace(probe, round_trip_ms=self.round_trip_ms, failed_hop=failed_hop)


class FederationProber:
    """Makes the probes of one datacenter: at most `PROBES_MAX` concurrently, and none after `deadline`."""

    def __init__(
        self,
        domain: str,
        dialer: Dialer,
        connect: TlsConnect | None,
        deadline: float,
        is_silent: Callable[[str], bool],
        egress: Egress = DIRECT,
    ) -> None:
        """`is_silent(datacenter)` returns True if calls to it are not sent at present."""
        self._domain = domain
        self._dialer = dialer
        self._connect = connect
        self.deadline = deadline
        self._is_silent = is_silent
        self._egress = egress
        self._slots = asyncio.Semaphore(PROBES_MAX)

    async def server(self, to: Destination, *, reads_clock: bool = False) -> ProbeOutcome:
        """Pings one server over the route of normal calls."""
        dial = partial(self._dialer.dial, to, Purpose.RPC_SINGLE)
        return await self._ping(
            dial, self._timeout_s(to.datacenter), to.datacenter if reads_clock else ""
        )

    async def gateway(self, gateway: Gateway, datacenter: str, node: str = "") -> ProbeOutcome:
        """Pings a server of `datacenter` through this gateway only, and asks for the banner there."""
        calls: list[Coroutine[Any, Any, Any]] = [
            self.ping_through(gateway, datacenter, node),
            self._banner(gateway, datacenter),
        ]
        pinged, banner = await run_concurrently("federation-status", calls)
        outcome: ProbeOutcome = pinged
        is_closed = outcome.failure and is_silent(outcome.failure) and not outcome.failure.timed_out
        if is_closed and not banner and gateway.source is GatewaySource.CATALOG:
            async with self._slots:
                if await is_refused(
                    gateway.address, GatewayAdmission.SERVERS, self._until(SILENT_S)
                ):
                    return replace(outcome, is_refused=True)
        return replace(outcome, banner=banner)

    async def ping_through(
        self, gateway: Gateway, datacenter: str, node: str = "", *, is_brief: bool = False
    ) -> ProbeOutcome:
        """Pings `node`, or any server. `is_brief` is for a probe that the firewall probably drops."""
        timeout_s = min(self._timeout_s(datacenter), PROBE_S / 2 if is_brief else PROBE_S)
        dial = partial(self._dial, gateway, datacenter, node)
        return await self._ping(dial, timeout_s, gateway=str(gateway))

    async def gets_any_response(
        self, server: Vantage, gateways: Sequence[Gateway], datacenter: str
    ) -> bool:
        """Returns True if a gateway or a server of the datacenter responds, even with an error."""

        async def has_server() -> bool:
            request = DCSpecificRequest(datacenter=datacenter)
            failure = (await self.timed(server.call, methods.STATUS_LEADER, request))[1].failure
            return not failure or failure.cause.reach in (ProbeReach.SERVER, ProbeReach.RESPONSE)

        until = self._until(2 * SILENT_S if server.seems_off(datacenter) else PROBE_S)
        async with TaskScope("liveness") as scope:
            probes = [scope.spawn("server", has_server())]
            probes += (scope.spawn("banner", self._banner(each, datacenter)) for each in gateways)
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until):
                    for probe in asyncio.as_completed(probes):
                        if await probe:
                            return True
        return False

    async def unreached(
        self, gateway: Gateway, datacenter: str, remote: Sequence[tuple[str, int]]
    ) -> list[tuple[str, int]]:
        """Returns the WAN addresses from which our gateway gets no banner, although others send one."""
        calls = [self._banner(gateway, datacenter, banner_node_at(*address)) for address in remote]
        banners = await run_concurrently("federation-status", calls)
        if not any(banners) or asyncio.get_running_loop().time() >= self.deadline:
            return []
        return [address for address, banner in zip(remote, banners, strict=True) if not banner]

    async def has_low_mtu(
        self, gateways: Sequence[Gateway], datacenter: str, node: str = BANNER_NODE
    ) -> bool:
        """Returns True if large packets get lost between each of our gateways and the sender of a banner."""
        name = server_name(datacenter, self._domain, node)
        async with self._slots:
            until = self._until(min(PROBE_S, 2 * self._timeout_s(datacenter)))
            calls = [drops_large_packets(g.address, name, until, self._egress) for g in gateways]
            return bool(calls) and all(await run_concurrently("federation-status", calls))

    async def dial_back(
        self, gateway: Gateway, datacenter: str, node: str, our_datacenter: str, our_node: str
    ) -> RouteCause | None:
        """Returns why `node` cannot connect to us. None means that it can, or is too old to try."""
        request = encode(DialBackRequest(our_datacenter, our_node))
        try:
            body = await self.call_through(
                gateway, datacenter, node, methods.STATUS_DIAL_BACK.name, request
            )
            cause = plain_name(decode(body, str))
            return route_cause_named(cause) if cause else None
        except RemoteError:
            return None
        except ProconsulError, TimeoutError, ValueError:
            return routes.RPC

    async def call_through(
        self, gateway: Gateway, datacenter: str, node: str, method: str, body: bytes
    ) -> bytes:
        """Calls `node`, or any server, through one gateway. Raises `ProconsulError` or `TimeoutError`."""
        async with asyncio.timeout_at(self.deadline), self._slots:
            stream = await self._dial(gateway, datacenter, node, self.deadline)
            try:
                return await RpcClientStream(cast(PushStream, stream), REPORT_BYTES_MAX).call(
                    method, body
                )
            finally:
                stream.abort()

    async def _dial(self, gateway: Gateway, datacenter: str, node: str, until: float) -> Stream:
        assert self._connect is not None, "there are no gateways without federation"
        name = server_name(datacenter, self._domain, node)
        return await self._connect(gateway.address, name, Purpose.RPC_SINGLE.alpn, until)

    async def _banner(
        self, gateway: Gateway, datacenter: str, node: str = BANNER_NODE
    ) -> Banner | None:
        try:
            return Banner(await self._read(gateway, datacenter, node))
        except ValueError:
            return None

    async def route_banners(self, gateways: Sequence[Gateway], datacenter: str) -> list[str]:
        """Returns the response that names the route of each of our gateways, or ""."""
        calls = [trace_route(partial(self._read, gateway, datacenter)) for gateway in gateways]
        return await run_concurrently("federation-status", calls)

    async def _read(self, gateway: Gateway, datacenter: str, node: str, protocol: str = "") -> str:
        async with self._slots:
            until = self._until(
                min(PROBE_S, 2 * self._timeout_s(datacenter))
            )  # it decides the cause
            try:
                name = server_name(datacenter, self._domain, node)
                return await read_banner(gateway.address, name, until, protocol, self._egress)
            except ProconsulError, OSError, ValueError:
                return ""

    async def timed[RequestT, ResponseT](
        self, call: RpcCaller, method: Method[RequestT, ResponseT], request: RequestT
    ) -> tuple[ResponseT | None, ProbeOutcome]:
        """Makes a normal call. Returns its response (None after a failure), and how long it took."""
        async with self._slots:
            until = self._until(PROBE_S)
            started = time.perf_counter()
            try:
                async with asyncio.timeout_at(until):
                    response = await call(method, request)
            except (ProconsulError, TimeoutError) as error:
                return None, ProbeOutcome(failure_of(error))
            return response, ProbeOutcome(None, time.perf_counter() - started)

    async def permissions(self, server: Vantage, datacenter: str) -> Failure | None:
        """Returns a failure if `datacenter` is the primary, and denies us what the federation needs."""
        primary = server.primary_datacenter
        token = server.replication_token
        if datacenter != primary or server.datacenter == primary or server.locator is None:
            return None
        if server.is_branch:  # Its certificate is its credential.
            return None
        refusal = partial(
            denied,
            server.datacenter,
            primary,
            has_token=bool(token),
            is_managed=server.has_managed_ca,
        )
        query = FederationStateQuery(datacenter=primary, target_datacenter=primary, token=token)
        _, read = await self.timed(server.call, methods.FEDERATION_STATE_GET, query)
        if read.failure is not None and read.failure.cause is routes.ACL:
            return refusal("read", read.failure.reason)
        error = server.publishing_error
        return refusal("write", error) if is_error(error, AccessDeniedError) else None

    async def _ping(
        self,
        dial: Callable[[float], Awaitable[Stream]],
        timeout_s: float,
        clock_of: str = "",
        gateway: str = "",
    ) -> ProbeOutcome:
        """Hedges a late ping with a second connection, and returns the first one's failure if both fail.

        Lost packets, or one dead gateway among several, can use up the time of a single connection.
        """
        async with self._slots, TaskScope("ping") as scope:
            attempt = partial(_ping_once, dial, self._until(timeout_s), clock_of, gateway)
            first: asyncio.Task[ProbeOutcome] = scope.spawn("first", attempt())
            await scope.join(HEDGE_S)
            if not first.done():
                second: asyncio.Task[ProbeOutcome] = scope.spawn("second", attempt())
                for finished in asyncio.as_completed([first, second]):
                    if (outcome := await finished).is_ok:
                        return outcome
            return await first

    def _timeout_s(self, datacenter: str) -> float:
        return SILENT_S if self._is_silent(datacenter) else PROBE_S

    def _until(self, timeout_s: float) -> float:
        return min(self.deadline, asyncio.get_running_loop().time() + timeout_s)


async def _ping_once(
    dial: Callable[[float], Awaitable[Stream]], until: float, clock_of: str, gateway: str
) -> ProbeOutcome:
    stream: Stream | None = None
    try:
        # Slightly later than `until`, because the dialer's own error says more than a timeout.
        async with asyncio.timeout_at(until + 0.5):
            stream = await dial(until)
            started = time.perf_counter()
            client = RpcClientStream(cast(PushStream, stream), PING_BYTES_MAX)
            await client.call("Status.Ping", _EMPTY_MAP)
            round_trip_s = time.perf_counter() - started
        ahead_s = await _clock_ahead_s(client, clock_of, until + 0.5) if clock_of else 0.0
        return ProbeOutcome(None, round_trip_s, stream.peer, ahead_s)
    except (ProconsulError, TimeoutError) as error:
        return ProbeOutcome(failure_of(error, gateway))
    finally:
        if stream is not None:
            stream.abort()


async def _clock_ahead_s(
    client: RpcClientStream[PushStream], datacenter: str, until: float
) -> float:
    """Cristian's algorithm: the error is at most half of the round trip."""
    request = encode(DCSpecificRequest(datacenter=datacenter))
    sent_at = time.time()
    try:
        async with asyncio.timeout_at(until):
            clock = decode(await client.call(methods.STATUS_CLOCK.name, request), ServerClock)
    except ProconsulError, TimeoutError:  # Consul lacks the method
        return 0.0
    return clock.unix_s - (sent_at + time.time()) / 2
