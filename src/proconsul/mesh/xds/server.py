"""The gRPC server of the control plane. It speaks incremental xDS v3 over one aggregated stream (ADS).

The server sends any set of resources, and knows no kind of proxy. Each Envoy has a `stream.XdsStream`.

Importing this module loads grpc and the xDS types (about 20 MB): load it with the first proxy.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc
import grpc.aio
from typing_extensions import override

from proconsul.domain.errors import OverloadedError
from proconsul.mesh.xds.stream import ResourceWatch, SharedStreamState, XdsStream
from proconsul.mesh.xds.stream_slots import StreamSlots
from proconsul.mesh.xds.tls_relay import HANDSHAKE_S, TlsRelay
from proconsul.settings.limits import Performance
from proconsul.util.defaults import GRPC_PORT
from proconsul.util.errors import ProconsulError
from proconsul.util.unsupported import DATAPLANE, PEERING, RESOURCE_API

SERVICE = "envoy.service.discovery.v3.AggregatedDiscoveryService"
_MISSING = {
    "/hashicorp.consul.internal.peer": PEERING,
    "/hashicorp.consul.resource.": RESOURCE_API,
    "/hashicorp.consul.": DATAPLANE,
}
IDLE_S = 60.0
"""A connection without a stream is closed after this time. An Envoy always has a stream."""
_ClientOf = Callable[[str], str | None]
"""Returns the address of the client behind a peer of gRPC, or None if that peer bypassed TLS."""


@dataclass(frozen=True, slots=True)
class XdsConfig:
    """`binds` are `host:port`, `[v6]:port` or `unix:/path`; port 0 takes a free one."""

    binds: Sequence[str] = (f"127.0.0.1:{GRPC_PORT}",)
    tls: TlsRelay | None = None
    """Serves the addresses with TLS."""
    streams_max: int = 1000
    acls: bool = False
    """True if ACLs are enabled."""
    request_bytes_max: int = 4 * 1024 * 1024
    keepalive_interval_s: float = Performance().grpc_keepalive_interval_s
    keepalive_timeout_s: float = Performance().grpc_keepalive_timeout_s
    stop_grace_s: float = 0.2
    """How long `stop` waits for streams to finish. Envoy keeps its configuration and reconnects."""


class _Methods(grpc.GenericRpcHandler):
    """Finds the only method, and tells the callers of Consul's other services what is missing."""

    def __init__(self, delta: Any) -> None:
        self._delta = delta

    @override
    def service(self, handler_call_details: Any) -> Any:
        method = handler_call_details.method
        if method == f"/{SERVICE}/DeltaAggregatedResources":
            return self._delta
        reason = next((text for prefix, text in _MISSING.items() if method.startswith(prefix)), "")

        async def refuse(_requests: Any, context: Any) -> None:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, reason)

        return grpc.stream_stream_rpc_method_handler(refuse) if reason else None


class XdsServer:
    """Serves every proxy of one agent. Needs a running event loop (asyncio's or uvloop's)."""

    def __init__(self, config: XdsConfig, watch: ResourceWatch) -> None:
        self._config = config
        slots = StreamSlots(config.streams_max, acls=config.acls)
        self.shared = SharedStreamState(watch, slots)
        self._servers: list[grpc.aio.Server] = []
        self.ports: tuple[int, ...] = ()
        """The bound ports after `start`, in the order of `binds`."""
        self._streams = 0
        """Includes the streams that have no slot yet, because their token is being checked."""

    @property
    def pushes(self) -> int:
        """How many responses all streams have sent."""
        return self.shared.pushes

    @property
    def refusals(self) -> int:
        """How many NACKs all streams have received."""
        return self.shared.refusals

    @property
    def streams(self) -> int:
        """How many proxies are connected."""
        return self._streams

    async def start(self) -> None:
        """Binds the addresses and serves. Raises `ProconsulError` if an address cannot be bound."""
        if self._config.binds:
            self.ports = await self._listen(self._config.binds, lambda peer: peer)
        if (relay := self._config.tls) is not None:
            await self._listen([relay.bind], relay.clients.get)
            relay.ready.set()

    async def stop(self) -> None:
        """Closes the listeners and all streams. Envoys keep their configuration."""
        while self._servers:
            await self._servers.pop().stop(self._config.stop_grace_s)

    async def _listen(self, binds: Sequence[str], client_of: _ClientOf) -> tuple[int, ...]:
        server = grpc.aio.server(handlers=(self._handler(client_of),), options=self._options())
        self._servers.append(server)
        ports, problem = [], ""
        for bind in binds:
            try:
                ports.append(server.add_insecure_port(bind))
            except RuntimeError as error:
                problem = f"cannot serve gRPC on {bind}: {error}; see ports.grpc and addresses.grpc"
        await server.start()  # also after a failure, because gRPC frees ports only after a start
        if problem:
            await self.stop()
            raise ProconsulError(problem)
        return tuple(ports)

    def _handler(self, client_of: _ClientOf) -> Any:
        handler: Any = grpc.stream_stream_rpc_method_handler(
            partial(self._serve, client_of),
            request_deserializer=None,  # by `decode_request`
            response_serializer=None,  # streams write bytes
        )
        return _Methods(handler)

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
            # Connections without a stream must not use up the agent's file descriptors.
            ("grpc.max_allowed_incoming_connections", 2 * config.streams_max + 100),
            ("grpc.server_handshake_timeout_ms", round(HANDSHAKE_S * 1000)),
            ("grpc.max_connection_idle_ms", round(IDLE_S * 1000)),
            ("grpc.keepalive_time_ms", round(config.keepalive_interval_s * 1000)),
            ("grpc.keepalive_timeout_ms", round(config.keepalive_timeout_s * 1000)),
            ("grpc.keepalive_permit_without_calls", 1),
            ("grpc.http2.min_ping_interval_without_data_ms", 5000),
            # Otherwise gRPC answers acknowledgements with pings, to estimate the bandwidth.
            ("grpc.http2.bdp_probe", 0),
        ]

    async def _serve(
        self,
        client_of: _ClientOf,
        _requests: AsyncIterator[Any],
        context: grpc.aio.ServicerContext[Any, Any],
    ) -> None:
        if (peer := client_of(context.peer())) is None:
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "connect to ports.grpc_tls")
        if self._streams >= 2 * self._config.streams_max:
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, OverloadedError.MESSAGE)
        self._streams += 1
        try:
            status, reason = await XdsStream(self.shared, context, peer).run()
        finally:
            self._streams -= 1
        # gRPC keeps the frames that `abort` passes through, so they must not hold any request.
        if status is not grpc.StatusCode.OK:
            await context.abort(status, reason)
