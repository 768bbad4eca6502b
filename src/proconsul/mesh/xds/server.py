"""The gRPC server of the control plane. It speaks incremental xDS v3 over one aggregated stream (ADS).

The server sends any set of resources, and knows no kind of proxy. Each Envoy has a `stream.XdsStream`.

Importing this module loads protobuf and the xDS types: load it with the first proxy.
"""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import dataclass

from proconsul.mesh.xds.stream import ResourceWatch, SharedStreamState, XdsStream
from proconsul.mesh.xds.stream_slots import StreamSlots
from proconsul.mesh.xds.type_state import RESPONSE_BYTES_MAX
from proconsul.net.stream import PushStream
from proconsul.rpc.grpc.call import GrpcCall, GrpcError, Status
from proconsul.rpc.grpc.service import GrpcMethod, GrpcRouter
from proconsul.rpc.grpc.session import GrpcSession
from proconsul.rpc.limits import SharedLimits
from proconsul.runtime.clients import BusyError
from proconsul.settings.limits import Performance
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


@dataclass(frozen=True, slots=True)
class XdsConfig:
    """The limits of an `XdsServer`."""

    streams_max: int = 1000
    acls: bool = False
    """True if ACLs are enabled."""
    keepalive_interval_s: float = Performance().grpc_keepalive_interval_s
    keepalive_timeout_s: float = Performance().grpc_keepalive_timeout_s


class XdsServer:
    """Serves every proxy of one agent."""

    def __init__(self, config: XdsConfig, watch: ResourceWatch) -> None:
        self._config = config
        self.shared = SharedStreamState(watch, StreamSlots(config.streams_max, acls=config.acls))
        self.streams = 0
        """Includes the streams that have no slot yet, because their token is being checked."""
        self._limits = SharedLimits()
        # One change may concern all proxies, and each has at most one response in flight.
        self._limits.unsent.limit += config.streams_max * RESPONSE_BYTES_MAX
        delta = GrpcMethod(f"/{SERVICE}/DeltaAggregatedResources", self._serve_stream)
        self._router = GrpcRouter([delta], _MISSING, self._admit, self._audit)

    async def serve(self, stream: PushStream) -> None:
        """Serves one connection until it ends. Envoy then keeps its configuration. Raises `StreamError`."""
        pings = self._config.keepalive_interval_s, self._config.keepalive_timeout_s
        await GrpcSession(
            stream, self._router.handle, self._limits, nullcontext, keepalive_s=pings, idle_s=IDLE_S
        ).serve()

    def _admit(self, _call: GrpcCall) -> None:
        if self.streams >= 2 * self._config.streams_max:
            raise BusyError

    def _audit(self, call: GrpcCall, error: ProconsulError) -> None:
        if isinstance(error, GrpcError) and error.status is Status.PERMISSION_DENIED:
            self.shared.on_decision(call, str(error))

    async def _serve_stream(self, call: GrpcCall) -> None:
        self.streams += 1
        try:
            await XdsStream(self.shared, call).run()
        finally:
            self.streams -= 1
