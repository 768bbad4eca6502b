"""The gRPC server of the control plane. It speaks incremental xDS v3 over one aggregated stream (ADS).

The server translates gRPC into calls of `subscriptions`. It sends any set of resources, and knows no kind
of proxy. A stream has three tasks: one sends, one reads, and one follows the proxy's resources. The last
two only note what is new and wake the first. So every burst of changes becomes one push, and a slow Envoy
holds up nobody.

Importing this module loads grpc and the xDS types (about 20 MB): load it with the first proxy.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio
from envoy.service.discovery.v3 import discovery_pb2

from proconsul.drivers.scope import TaskScope
from proconsul.drivers.turns import Turns, budget_s, client
from proconsul.envoy.errors import ProxyDeniedError, UnknownProxyError
from proconsul.envoy.resources import ResourceSet
from proconsul.interfaces.xds.ports import Certificate, Ports
from proconsul.interfaces.xds.requests import request_steps
from proconsul.interfaces.xds.subscriptions import Refusal, Request, Response, Subscriptions
from proconsul.rpc.table import Cost
from proconsul.util import defaults
from proconsul.util.defaults import GRPC_PORT
from proconsul.util.errors import ProconsulError, WireError

log = logging.getLogger("proconsul.envoy")

SERVICE = "envoy.service.discovery.v3.AggregatedDiscoveryService"
TOKEN_KEY = "x-consul-token"
FIRST_REQUEST_S_MAX = 3.0
"""Envoy sends it together with the stream's headers."""
FIRST_REQUESTS_AT_ONCE = 8
"""Anybody may send one. Each may have 4 MB, and takes three times that while it is decoded."""

Watch = Callable[[str, str], AsyncGenerator[ResourceSet, None]]
"""Gives the resources of a proxy, by its id and the token that its Envoy shows, whenever they change.

The first set must be complete: an Envoy that reconnects after a restart of the agent would take anything
less for the removal of the rest. Raises `UnknownProxyError` or `ProxyDeniedError`, at once or later. It is
closed when the proxy goes away.
"""


@dataclass(frozen=True, slots=True)
class XdsConfig:
    """`binds` are `host:port`, `[v6]:port` or `unix:/path`; port 0 takes a free one."""

    binds: Sequence[str] = (f"127.0.0.1:{GRPC_PORT}",)
    tls_binds: Sequence[str] = ()
    """Addresses for TLS. They show `certificate` until `XdsServer.renew` gives another one."""
    certificate: Certificate | None = None
    streams_max: int = 1000
    request_bytes_max: int = 4 * 1024 * 1024
    keepalive_interval_s: float = defaults.GRPC_KEEPALIVE_INTERVAL_S
    keepalive_timeout_s: float = defaults.GRPC_KEEPALIVE_TIMEOUT_S
    stop_grace_s: float = 0.2
    """How long `stop` waits for streams to finish. Envoy keeps its configuration and reconnects."""


class XdsServer:
    """Serves every proxy of one agent. Needs a running event loop (asyncio's or uvloop's)."""

    def __init__(self, config: XdsConfig, watch: Watch, turns: Turns | None = None) -> None:
        """`turns` shares the event loop's time with the rest of the agent."""
        self._config, self._watch = config, watch
        self.turns = turns or Turns()
        handler, options = self._handler(), self._options()
        self._plain = Ports(config.binds, handler, options)
        self._secure = Ports(config.tls_binds, handler, options)
        self.first_requests = asyncio.Semaphore(FIRST_REQUESTS_AT_ONCE)
        self._streams = 0
        self.pushes = 0
        """How many responses all streams have sent."""
        self.refusals = 0
        """How many NACKs all streams have received."""

    @property
    def streams(self) -> int:
        """How many proxies are connected."""
        return self._streams

    @property
    def ports(self) -> tuple[int, ...]:
        """The bound ports after `start`, in the order of `binds` and `tls_binds`."""
        return (*self._plain.numbers, *self._secure.numbers)

    async def start(self) -> None:
        """Binds the addresses and serves. Raises `ProconsulError` if an address cannot be bound."""
        await self._plain.open(None)
        try:
            await self._secure.open(self._config.certificate)
        except ProconsulError:
            await self.stop()  # noqa: ASYNC120 - if this is cancelled, nobody needs the reason
            raise

    async def renew(self, certificate: Certificate) -> None:
        """Shows another certificate to new connections. Streams go on. Raises like `start`."""
        await self._secure.open(certificate)

    async def stop(self) -> None:
        """Closes the listeners and all streams. Envoys keep their configuration."""
        for ports in (self._plain, self._secure):
            await ports.close(self._config.stop_grace_s)

    def _handler(self) -> Any:
        handler: Any = grpc.stream_stream_rpc_method_handler(
            self._serve,
            request_deserializer=None,  # by `request_steps`
            response_serializer=discovery_pb2.DeltaDiscoveryResponse.SerializeToString,
        )
        return grpc.method_handlers_generic_handler(SERVICE, {"DeltaAggregatedResources": handler})

    def _options(self) -> list[tuple[str, int]]:
        config = self._config
        return [
            # Without this, a second agent on the same port would silently take some of the connections.
            ("grpc.so_reuseport", 0),
            ("grpc.max_receive_message_length", config.request_bytes_max),
            ("grpc.max_send_message_length", -1),
            ("grpc.max_metadata_size", 16 * 1024),
            # A few more than are served may connect, so that they learn why they are refused.
            ("grpc.max_concurrent_streams", config.streams_max + 100),
            ("grpc.keepalive_time_ms", round(config.keepalive_interval_s * 1000)),
            ("grpc.keepalive_timeout_ms", round(config.keepalive_timeout_s * 1000)),
            ("grpc.keepalive_permit_without_calls", 1),
            ("grpc.http2.min_ping_interval_without_data_ms", 5000),
            # Otherwise gRPC answers acknowledgements with pings, to estimate the bandwidth.
            ("grpc.http2.bdp_probe", 0),
        ]

    async def _serve(
        self, _requests: AsyncIterator[Any], context: grpc.aio.ServicerContext[Any, Any]
    ) -> None:
        if self._streams >= self._config.streams_max:
            await context.abort(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                f"this agent serves {self._config.streams_max} proxies already",
            )
        self._streams += 1
        try:
            status, reason = await _Stream(self, self._watch, context).run()
        finally:
            self._streams -= 1
        # gRPC keeps the frames that `abort` passes through, so they must not hold any request.
        if status is not grpc.StatusCode.OK:
            await context.abort(status, reason)


class _Stream:
    """One connected Envoy."""

    def __init__(
        self,
        server: XdsServer,
        watch: Watch,
        context: grpc.aio.ServicerContext[Any, Any],
    ) -> None:
        self._server, self._watch, self._context = server, watch, context
        self._subscriptions = Subscriptions()
        self._wake = asyncio.Event()
        self._admitted = asyncio.Event()
        """Set when the proxy exists and its token is valid. Its requests are not read before that."""
        self._end: tuple[grpc.StatusCode, str] | None = None
        self._proxy_id = ""

    async def run(self) -> tuple[grpc.StatusCode, str]:
        """Serves until one side ends the stream. Returns the status and the text that say why."""
        client.set(("xds", self._context.peer().rpartition(":")[0]))
        budget_s.set(Cost.ROWS.computing_s)
        try:
            async with self._server.first_requests:
                self._proxy_id, first = await self._decoded(await self._first_request())
        except WireError as error:
            return grpc.StatusCode.INVALID_ARGUMENT, str(error)
        if not self._proxy_id:
            return (
                grpc.StatusCode.INVALID_ARGUMENT,
                "the first request has no node id (the proxy's)",
            )
        log.info("proxy %s connected", self._proxy_id)
        async with TaskScope(f"xds/{self._proxy_id}") as scope:
            _ = scope.spawn("requests", self._read(first))
            _ = scope.spawn("resources", self._follow())
            await self._send()
        status, reason = self._end or (grpc.StatusCode.OK, "")
        log.info("proxy %s disconnected%s", self._proxy_id, f": {reason}" if reason else "")
        return status, reason

    async def _decoded(self, data: bytes) -> tuple[str, Request]:
        return await self._server.turns.run(request_steps(data))

    async def _first_request(self) -> Any:
        try:
            async with asyncio.timeout(FIRST_REQUEST_S_MAX):
                first = await self._context.read()
        except TimeoutError:
            first = None
        if first is None or first is grpc.aio.EOF:
            await self._context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "no request came")
        return first

    def _finish(self, status: grpc.StatusCode, reason: str) -> None:
        if self._end is None:
            self._end = (status, reason)
        self._wake.set()

    async def _read(self, request: Request) -> None:
        """Handles requests until Envoy closes the stream or exceeds a bound."""
        await self._admitted.wait()
        try:
            while True:
                refusal = self._subscriptions.handle(request)
                if refusal is not None:
                    self._refused(refusal)
                if not self._subscriptions.is_idle:
                    self._wake.set()
                data = await self._context.read()
                if data is grpc.aio.EOF:
                    self._finish(grpc.StatusCode.OK, "")
                    return
                # Sending a change to other proxies is more urgent than reading this acknowledgement.
                await self._server.turns.one_by_one()
                _, request = await self._decoded(data)
        except WireError as error:
            self._finish(grpc.StatusCode.RESOURCE_EXHAUSTED, str(error))

    def _refused(self, refusal: Refusal) -> None:
        self._server.refusals += 1
        log.warning(
            "proxy %s refused its configuration and keeps the last good one: %s (%s: %s)",
            self._proxy_id,
            refusal.reason,
            refusal.type_url.rpartition(".")[2],
            ", ".join(refusal.names[:10]),
        )

    async def _follow(self) -> None:
        """Keeps the target up to date. An error ends the stream, and Envoy comes back later."""
        budget_s.set(math.inf)  # the size of a configuration follows the catalog, not the request
        try:
            watching = self._watch(self._proxy_id, self._token())
            async with contextlib.aclosing(watching):
                async for resources in watching:
                    self._subscriptions.update(resources)
                    self._admitted.set()
                    self._wake.set()
            self._finish(grpc.StatusCode.UNAVAILABLE, "the proxy's configuration has ended")
        except UnknownProxyError as error:
            self._finish(grpc.StatusCode.NOT_FOUND, str(error))
        except ProxyDeniedError as error:
            self._finish(grpc.StatusCode.PERMISSION_DENIED, str(error))
        except asyncio.CancelledError:
            raise
        except Exception as error:
            log.exception("configuration of proxy %s failed", self._proxy_id)
            self._finish(grpc.StatusCode.INTERNAL, f"{type(error).__name__}: {error}")

    async def _send(self) -> None:
        clock = asyncio.get_running_loop().time
        while self._end is None:
            self._wake.clear()
            for response in self._subscriptions.poll(clock()):
                self._server.pushes += 1
                log.debug(
                    "proxy %s: %d resources and %d removals of %s",
                    self._proxy_id, len(response.resources), len(response.removed),
                    response.type_url,
                )  # fmt: skip
                await self._context.write(_message(response))
            if (deadline := self._subscriptions.get_timer()) is None:
                await self._wake.wait()
                continue
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await self._wake.wait()

    def _token(self) -> str:
        for key, value in self._context.invocation_metadata() or ():
            if key == TOKEN_KEY:
                return value.decode() if isinstance(value, bytes) else str(value)
        return ""


def _message(response: Response) -> Any:
    message = discovery_pb2.DeltaDiscoveryResponse(
        type_url=response.type_url, nonce=response.nonce, removed_resources=response.removed
    )
    for resource in response.resources:
        entry = message.resources.add(name=resource.name, version=resource.version)
        entry.resource.type_url = response.type_url
        entry.resource.value = resource.body
    return message
