"""The gRPC server of the control plane. It speaks incremental xDS v3 over one aggregated stream (ADS).

The server sends any set of resources, and knows no kind of proxy. Each Envoy has a `stream.XdsStream`.

Importing this module loads grpc and the xDS types (about 20 MB): load it with the first proxy.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio
from typing_extensions import override

from proconsul.interfaces.xds.ports import GrpcPorts, PemPair
from proconsul.interfaces.xds.stream import ResourceWatch, SharedStreamState, XdsStream
from proconsul.interfaces.xds.stream_slots import StreamSlots
from proconsul.runtime.clients import BUSY
from proconsul.util import defaults
from proconsul.util.defaults import GRPC_PORT
from proconsul.util.errors import ProconsulError
from proconsul.util.unsupported import DATAPLANE, PEERING, RESOURCE_API

SERVICE = "envoy.service.discovery.v3.AggregatedDiscoveryService"
_MISSING = {
    "/hashicorp.consul.internal.peer": PEERING,
    "/hashicorp.consul.resource.": RESOURCE_API,
    "/hashicorp.consul.": DATAPLANE,
}
HANDSHAKE_S = 10.0
IDLE_S = 60.0
"""A connection without a stream is closed after this time. An Envoy always has a stream."""


@dataclass(frozen=True, slots=True)
class XdsConfig:
    """`binds` are `host:port`, `[v6]:port` or `unix:/path`; port 0 takes a free one."""

    binds: Sequence[str] = (f"127.0.0.1:{GRPC_PORT}",)
    tls_binds: Sequence[str] = ()
    """Addresses for TLS. They show `certificate` until `XdsServer.renew` gives another one."""
    certificate: PemPair | None = None
    streams_max: int = 1000
    acls: bool = False
    """True if ACLs are enabled."""
    request_bytes_max: int = 4 * 1024 * 1024
    keepalive_interval_s: float = defaults.GRPC_KEEPALIVE_INTERVAL_S
    keepalive_timeout_s: float = defaults.GRPC_KEEPALIVE_TIMEOUT_S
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
        handler, options = self._handler(), self._options()
        self._plain = GrpcPorts(config.binds, handler, options)
        self._secure = GrpcPorts(config.tls_binds, handler, options)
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

    async def renew(self, certificate: PemPair) -> None:
        """Shows another certificate to new connections.

        Raises `ProconsulError` if gRPC cannot use it, or if an address is no longer free.
        """
        await self._secure.open(certificate)

    async def stop(self) -> None:
        """Closes the listeners and all streams. Envoys keep their configuration."""
        for ports in (self._plain, self._secure):
            await ports.close(self._config.stop_grace_s)

    def _handler(self) -> Any:
        handler: Any = grpc.stream_stream_rpc_method_handler(
            self._serve,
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
        self, _requests: AsyncIterator[Any], context: grpc.aio.ServicerContext[Any, Any]
    ) -> None:
        if self._streams >= 2 * self._config.streams_max:
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, BUSY)
        self._streams += 1
        try:
            status, reason = await XdsStream(self.shared, context).run()
        finally:
            self._streams -= 1
        # gRPC keeps the frames that `abort` passes through, so they must not hold any request.
        if status is not grpc.StatusCode.OK:
            await context.abort(status, reason)
