"""Serves the connections of `ports.grpc` and `ports.grpc_tls`, which Consul calls external or public."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext

from proconsul.net.stream import PushStream
from proconsul.rpc.grpc.call import GrpcCall
from proconsul.rpc.grpc.service import GrpcMethod, GrpcRouter
from proconsul.rpc.grpc.session import GrpcSession
from proconsul.rpc.limits import SharedLimits
from proconsul.settings.limits import Performance
from proconsul.util.unsupported import RESOURCE_API

DELTA_ADS = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
IDLE_S = 60.0
"""A connection without a stream is closed after this time. An Envoy always has a stream."""
PENDING_CALLS_MAX = 250
"""The limit for a connection's calls that wait for a request, and so for the check of their token."""
XDS_UNSENT_BYTES = 4 << 30
"""One change may concern all proxies, and each has at most one response of 4 MiB in flight."""
_MISSING = {
    "/hashicorp.consul.internal.peerstream.": "peers must use TLS, and their token's server name",
    "/hashicorp.consul.resource.": RESOURCE_API,
    "/hashicorp.consul.": "this agent does not serve {path}: use a server. If that requires "
    "certificates for HTTPS, it must also require them for gRPC, or its ACLs must deny by default",
}


class PublicServer:
    """Its methods apply their own limits and audit, because those of xDS differ from all others."""

    def __init__(
        self,
        methods: Iterable[GrpcMethod],
        settings: Performance,
        load_others: Callable[[], Awaitable[Iterable[GrpcMethod]]] | None = None,
    ) -> None:
        """`load_others` returns further methods. The first call that is not xDS waits for it."""
        self._methods = tuple(methods)
        self._load_others = load_others
        self._router = GrpcRouter(self._methods, _MISSING)
        self._limits = SharedLimits()
        self._limits.unsent.limit += XDS_UNSENT_BYTES
        self._pings = settings.grpc_keepalive_interval_s, settings.grpc_keepalive_timeout_s

    async def serve(self, stream: PushStream) -> None:
        """Serves one connection until it ends. Raises `StreamError`."""
        await GrpcSession(
            stream,
            self._handle,
            self._limits,
            nullcontext,
            keepalive_s=self._pings,
            idle_s=IDLE_S,
            pending_max=PENDING_CALLS_MAX,
        ).serve()

    async def _handle(self, call: GrpcCall) -> None:
        if self._load_others is not None and call.path != DELTA_ADS:
            others = await self._load_others()
            self._router = GrpcRouter((*self._methods, *others), _MISSING)
            self._load_others = None
        await self._router.handle(call)
