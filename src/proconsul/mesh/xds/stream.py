"""The stream of one Envoy: it translates gRPC into calls of `subscriptions`.

A stream has three tasks: one sends, one reads, and one follows the proxy's resources. The last two only note
what is new and wake the first. So changes are batched into one push, and a slow Envoy delays no other.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncGenerator, Callable
from functools import partial

from envoy.service.discovery.v3 import discovery_pb2

from proconsul.mesh.envoy.errors import (
    ProxyDeniedError,
    ProxyShedError,
    TokenRefusedError,
    UnknownProxyError,
)
from proconsul.mesh.envoy.names import trust_domain_of
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet, encode
from proconsul.mesh.xds.listener_history import ListenerHistory, inbound_listeners
from proconsul.mesh.xds.requests import EnvoyTraits, ProxyId, decode_request
from proconsul.mesh.xds.stream_slots import StreamSlots
from proconsul.mesh.xds.subscriptions import (
    TYPES_MAX,
    DeltaRequest,
    DeltaResponse,
    Subscriptions,
    XdsNack,
)
from proconsul.mesh.xds.upstream_gate import UpstreamGate
from proconsul.rpc.grpc.call import STALL_S, GrpcCall, GrpcError, Status
from proconsul.runtime.clients import client
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scheduler import FairSemaphore, checkpoint
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.workers import compute
from proconsul.telemetry.metrics import INTERVAL_S, Metrics
from proconsul.util.errors import WireError

log = logging.getLogger("proconsul.envoy")

REQUEST_BYTES_MAX = 4 << 20
"""The limit for one request of an Envoy."""
FIRST_REQUEST_S_MAX = 10.0
"""How long a large first request may take, while others wait for its slot."""

# How many large first requests are read concurrently. Each may have 4 MB.
FIRST_REQUESTS_MAX = 8
FIRST_REQUESTS_OF_CLIENT = 2

REFUSED_S_MAX = 3.0
"""How long a proxy with a refused token has to name its listeners."""
REFUSED_MAX = 32
"""How many of these are served concurrently. The others are served when they connect again."""

# The memory for the names that one stream subscribes to, and for those of all streams.
NAMES_BYTES_MAX = 32 << 20
ALL_NAMES_BYTES_MAX = 256 << 20

FEW_NAMES_BYTES = 256 * 1024
"""A stream may use this much even beyond `ALL_NAMES_BYTES_MAX`. It is enough for hundreds of upstreams."""
LARGE_MESSAGE_BYTES = 256 * 1024
LARGE_RESPONSE_WAIT_S = 0.05
"""How long a large response waits for the previous one, whose reader may be slow."""
SMALL_LISTENERS_BYTES = 16 * 1024
"""Larger listeners are rewritten on a thread."""
_LOGGED_CHARS_MAX = 4096
_WARNINGS_MAX = 10

type ResourceWatch = Callable[[str, str, str, str, EnvoyTraits], AsyncGenerator[ResourceSet]]
"""Yields the resources of a proxy, by its id and the token of its Envoy, whenever they change.

The third argument is the trust domain in the names of the clusters that Envoy already has, or "".
The fourth is the node that Envoy names, or "".
The first set must be complete: an Envoy that reconnects after a restart of the agent would take anything
less for the removal of the rest. Raises the errors of `envoy.errors`, immediately or later. It
is closed when the proxy goes away. For the empty id, it only checks the token and raises one of these errors.
"""


class SharedStreamState:
    """The state that all streams of one server share."""

    def __init__(self, watch: ResourceWatch, slots: StreamSlots) -> None:
        self.watch = watch
        self.slots = slots
        self.metrics = Metrics()
        self.on_decision: Callable[[GrpcCall, str], None] = lambda *_: None
        """Gets a proxy's call and the denial, which is "" if the proxy is admitted."""
        self.subscriptions: dict[GrpcCall, Subscriptions] = {}
        """The state of each stream that has named its proxy."""
        self.versions: dict[GrpcCall, tuple[int, ...]] = {}
        """The version of Envoy on each of these streams. It is empty if it is unknown."""
        self.first_requests = FairSemaphore(FIRST_REQUESTS_MAX, of_client=FIRST_REQUESTS_OF_CLIENT)
        self.refused = 0
        """How many streams with a refused token are being read."""
        self.large_refused = FairSemaphore(1)
        self.names_bytes = 0
        """The memory of the names that all streams have subscribed to."""
        self.pushes = 0
        """How many responses all streams have sent."""
        self.refusals = 0
        """How many NACKs all streams have received."""
        self._large_responses = FairSemaphore(1)
        self._last_sent = asyncio.Event()
        self._last_sent.set()

    async def send_large(self, call: GrpcCall, response: DeltaResponse) -> None:
        """Sends large responses one after another, so that not all proxies hold a copy at the same time."""
        async with self._large_responses.slot():
            await wait_for_event(self._last_sent, LARGE_RESPONSE_WAIT_S)
            sent = self._last_sent = asyncio.Event()
        try:
            await call.send(_encode(response))
        finally:
            sent.set()

    async def measure(self) -> None:
        """Updates the gauges twice in each interval of the metrics, until cancelled."""
        while True:
            self.metrics.gauge("consul.xds.server.streams", self.slots.used, (("version", "v3"),))
            self.metrics.gauge(
                "consul.xds.server.streamsUnauthenticated", self.slots.unauthenticated
            )
            await next_poll(INTERVAL_S / 2)


class XdsStream:
    """One connected Envoy."""

    def __init__(self, shared: SharedStreamState, call: GrpcCall) -> None:
        self._shared = shared
        self._call = call
        self._names_bytes = 0
        self._subscriptions = Subscriptions()
        self._listeners = ListenerHistory()
        self._wake = asyncio.Event()
        self._admitted = asyncio.Event()
        """Set when the proxy exists and its token is valid. Its requests are not read before that."""
        self._end: tuple[Status, str] | None = None
        self._is_refused = False
        self._proxy_id = ""
        self._began = time.monotonic()

    async def run(self) -> None:
        """Serves until Envoy ends the stream. Raises `GrpcError` or `WireError` if we end it."""
        await self._check_token()
        slots = self._shared.slots
        token = self._call.token
        lease = asyncio.timeout(None)
        try:
            async with lease:
                displace = partial(lease.reschedule, 0.0)
                try:
                    if slots.take(token, displace):
                        return await self._serve()
                finally:
                    self._account(0)
                    slots.release(token, displace)
        except TimeoutError:
            if not lease.expired():
                raise
            log.warning(
                "disconnecting proxy %s, because its token has too many streams", self._proxy_id
            )
        raise GrpcError(
            Status.RESOURCE_EXHAUSTED, f"this agent serves {slots.count} proxies already"
        )

    async def _serve(self) -> None:
        client.set(("xds", self._call.peer.address[0], self._call.token))
        proxy, first = await self._first_request()
        self._proxy_id = proxy.service_id
        if not self._proxy_id:
            raise WireError("the first request has no node id (the proxy's)")
        self._call.subject = self._proxy_id
        self._call.node = proxy.node
        log.info("proxy %s connected", self._proxy_id)
        self._shared.subscriptions[self._call] = self._subscriptions
        self._shared.versions[self._call] = proxy.envoy.version
        try:
            async with TaskScope(f"xds/{self._proxy_id}") as scope:
                _ = scope.spawn("requests", self._read(first))
                gate = UpstreamGate(proxy.envoy.guarded_instance)
                domain = trust_domain_of(first.initial_versions)
                _ = scope.spawn("resources", self._follow(domain, proxy, gate))
                if gate.is_closed:
                    _ = scope.spawn("firewall", self._open_upstreams(gate))
                del first  # it may have megabytes
                await self._send()
        finally:
            del self._shared.subscriptions[self._call], self._shared.versions[self._call]
            status, reason = self._end or (Status.OK, "")
            log.info("proxy %s disconnected%s", self._proxy_id, f": {reason}" if reason else "")
        if self._is_refused and proxy.envoy.is_running and not self._admitted.is_set():
            await self._close_inbound()
        if status is not Status.OK:
            raise GrpcError(status, reason)

    async def _check_token(self) -> None:
        """Raises `GrpcError` if the token may not act for any proxy."""
        try:
            async with contextlib.aclosing(
                self._shared.watch("", self._call.token, "", "", EnvoyTraits())
            ) as watching:
                await anext(watching, None)
        except ProxyDeniedError as error:
            if isinstance(error, TokenRefusedError):
                await self._close_inbound()  # noqa: ASYNC120 - a cancelled stream needs no error
            raise GrpcError(Status.PERMISSION_DENIED, str(error)) from error
        except UnknownProxyError:
            pass

    async def _close_inbound(self) -> None:
        """Makes a refused Envoy remove the listeners whose intentions can no longer be updated.

        It learns nothing from that, since the response only repeats names from its own request.
        """
        shared = self._shared
        if shared.refused >= REFUSED_MAX:
            return
        shared.refused += 1
        try:
            with contextlib.suppress(TimeoutError, GrpcError, WireError):
                async with asyncio.timeout(REFUSED_S_MAX):
                    if names := await self._read_inbound_listeners():
                        await self._call.send(_encode(DeltaResponse(LISTENER, "0", (), names)))
        finally:
            shared.refused -= 1

    async def _read_inbound_listeners(self) -> tuple[str, ...]:
        """An Envoy that connects again sends one request for each type. A new one has no clusters."""
        for _ in range(TYPES_MAX):
            is_large = (await self._call.next_size() or 0) > LARGE_MESSAGE_BYTES
            async with self._shared.large_refused.slot() if is_large else contextlib.nullcontext():
                if (data := await self._call.receive(REQUEST_BYTES_MAX)) is None:
                    break
                _, request = await _decode(data)
            if request.type_url == LISTENER:
                return inbound_listeners(request.initial_versions)
            if request.type_url == CLUSTER and not request.initial_versions:
                break
            del data, request  # they may have megabytes
        return ()

    async def _first_request(self) -> tuple[ProxyId, DeltaRequest]:
        """A small request has a generous deadline, because it is late when this process is short of CPU."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STALL_S), contextlib.AsyncExitStack() as limits:
                if (await self._call.next_size() or 0) > LARGE_MESSAGE_BYTES:
                    await limits.enter_async_context(self._shared.first_requests.slot())
                    await limits.enter_async_context(asyncio.timeout(FIRST_REQUEST_S_MAX))
                if (first := await self._call.receive(REQUEST_BYTES_MAX)) is not None:
                    self._account(len(first))  # it is kept while the proxy is awaited
                    return await _decode(first)
        raise GrpcError(Status.DEADLINE_EXCEEDED, "no request came")

    def _finish(self, status: Status, reason: str) -> None:
        if self._end is None:
            self._end = (status, reason)
        self._wake.set()

    async def _read(self, request: DeltaRequest) -> None:
        """Handles requests until Envoy closes the stream or exceeds a bound."""
        await self._admitted.wait()
        await checkpoint()
        try:
            while True:
                self._handle(request)
                del request  # it may have megabytes, and the next one may never come
                if (data := await self._call.receive(REQUEST_BYTES_MAX)) is None:
                    self._finish(Status.OK, "")
                    return
                # Sending a change to other proxies is more urgent than reading this acknowledgement.
                await checkpoint()
                _, request = await _decode(data)
                del data
        except GrpcError as error:
            self._finish(error.status, str(error))
        except WireError as error:
            self._finish(Status.RESOURCE_EXHAUSTED, str(error))

    def _handle(self, request: DeltaRequest) -> None:
        """Raises `WireError` if the peer exceeds a bound."""
        if request.type_url == LISTENER:
            request = self._listeners.receive(request)
        known = self._subscriptions.problems() if request.error is not None else ()
        if (refusal := self._subscriptions.handle(request)) is not None:
            self._log_nack(refusal)
            for problem in set(self._subscriptions.problems()).difference(known):
                log.error("proxy %s: %s", self._proxy_id, problem)
        if not self._subscriptions.is_idle:
            self._wake.set()
        self._account(self._subscriptions.size + self._listeners.size)

    def _account(self, size: int) -> None:
        """Sets the memory of this stream's names. Raises `WireError` if it grows beyond a bound."""
        before, self._names_bytes = self._names_bytes, size
        self._shared.names_bytes += size - before
        is_full = self._shared.names_bytes > ALL_NAMES_BYTES_MAX
        if size > max(before, FEW_NAMES_BYTES if is_full else NAMES_BYTES_MAX):
            raise WireError(f"the agent has no capacity for subscriptions of {size} bytes")

    def _log_nack(self, refusal: XdsNack) -> None:
        self._shared.refusals += 1
        log.warning(
            "proxy %s refused its configuration and keeps the last good one: %s (%s: %s)",
            self._proxy_id,
            refusal.reason[:_LOGGED_CHARS_MAX],
            refusal.type_url.rpartition(".")[2],
            ", ".join(refusal.names[:10])[:_LOGGED_CHARS_MAX],
        )

    async def _open_upstreams(self, gate: UpstreamGate) -> None:
        if resources := await gate.open():
            self._subscriptions.update(resources)
            self._wake.set()

    async def _follow(self, naming_domain: str, proxy: ProxyId, gate: UpstreamGate) -> None:
        """Keeps the target up to date. An error ends the stream, and Envoy reconnects later."""
        try:
            watching = self._shared.watch(
                self._proxy_id, self._call.token, naming_domain, proxy.node, proxy.envoy
            )
            async with contextlib.aclosing(watching):
                async for resources in watching:
                    self._subscriptions.update(gate.filter(resources))
                    if not self._admitted.is_set():
                        self._shared.on_decision(self._call, "")
                        took_ms = (time.monotonic() - self._began) * 1000
                        self._shared.metrics.sample("consul.xds.server.streamStart", took_ms)
                    self._admitted.set()
                    self._wake.set()
            self._finish(Status.UNAVAILABLE, "the proxy's configuration has ended")
        except UnknownProxyError as error:
            self._finish(Status.NOT_FOUND, str(error))
        except ProxyDeniedError as error:
            self._is_refused = isinstance(error, TokenRefusedError)
            self._finish(Status.PERMISSION_DENIED, str(error))
        except ProxyShedError as error:
            self._finish(Status.RESOURCE_EXHAUSTED, str(error))
        except Exception as error:
            log.exception("configuration of proxy %s failed", self._proxy_id)
            self._finish(Status.INTERNAL, f"{type(error).__name__}: {error}")

    async def _send(self) -> None:
        clock = asyncio.get_running_loop().time
        while self._end is None:
            self._wake.clear()
            for response in self._subscriptions.poll(clock()):
                self._shared.pushes += 1
                log.debug(
                    "proxy %s: %d resources and %d removals of %s",
                    self._proxy_id, len(response.resources), len(response.removed),
                    response.type_url,
                )  # fmt: skip
                await self._write(response)
            deadline = self._subscriptions.get_timer()
            await wait_for_event(self._wake, None if deadline is None else deadline - clock())

    async def _with_retired_chains(self, response: DeltaResponse) -> DeltaResponse:
        rewrite = partial(self._listeners.rewrite, response, int(time.time()))
        is_small = self._listeners.work_bytes(response) <= SMALL_LISTENERS_BYTES
        response, warnings = rewrite() if is_small else await compute(rewrite)
        for warning in warnings[:_WARNINGS_MAX]:
            log.warning("proxy %s: listener %s", self._proxy_id, warning)
        return response

    async def _write(self, response: DeltaResponse) -> None:
        if response.type_url == LISTENER:
            response = await self._with_retired_chains(response)
        if sum(len(resource.body) for resource in response.resources) > LARGE_MESSAGE_BYTES:
            await self._shared.send_large(self._call, response)
        else:
            await self._call.send(_encode(response))


async def _decode(data: bytes) -> tuple[ProxyId, DeltaRequest]:
    if len(data) > LARGE_MESSAGE_BYTES:
        return await compute(decode_request, data)
    return decode_request(data)


def _encode(response: DeltaResponse) -> bytes:
    message = discovery_pb2.DeltaDiscoveryResponse(
        type_url=response.type_url, nonce=response.nonce, removed_resources=response.removed
    )
    for resource in response.resources:
        body = message.resources.add(name=resource.name, version=resource.version).resource
        body.type_url = response.type_url
        body.value = resource.body
    return encode(message)
