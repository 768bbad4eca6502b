"""The gRPC server of the control plane. It speaks incremental xDS v3 over one aggregated stream (ADS).

The server sends any set of resources, and knows no kind of proxy. Each Envoy has a `stream.Stream`.

Importing this module loads grpc and the xDS types (about 20 MB): load it with the first proxy.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio
from envoy.service.discovery.v3 import discovery_pb2

from proconsul.drivers.turns import Turns
from proconsul.interfaces.xds.stream import Stream, Streams, Watch
from proconsul.util import defaults
from proconsul.util.defaults import GRPC_PORT
from proconsul.util.errors import ProconsulError

SERVICE = "envoy.service.discovery.v3.AggregatedDiscoveryService"

Certificate = Callable[[], tuple[bytes, bytes]]
"""Returns the present certificate chain and key, in PEM. gRPC calls it on its own threads."""


@dataclass(frozen=True, slots=True)
class XdsConfig:
    """`binds` are `host:port`, `[v6]:port` or `unix:/path`; port 0 takes a free one."""

    binds: Sequence[str] = (f"127.0.0.1:{GRPC_PORT}",)
    tls_binds: Sequence[str] = ()
    """Addresses for TLS. Every handshake asks for `certificate`."""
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
        self._config = config
        self.shared = Streams(watch, Turns() if turns is None else turns)
        self._server: grpc.aio.Server | None = None
        self._streams = 0
        self.ports: tuple[int, ...] = ()
        """The bound ports after `start`, in the order of `binds` and `tls_binds`."""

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
        server = grpc.aio.server(options=self._options())
        handler: Any = grpc.stream_stream_rpc_method_handler(
            self._serve,
            request_deserializer=None,  # by `request_steps`
            response_serializer=discovery_pb2.DeltaDiscoveryResponse.SerializeToString,
        )
        methods = {"DeltaAggregatedResources": handler}
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, methods),))
        try:
            self.ports = self._bind(server)
        except ProconsulError:
            await server.stop(None)  # noqa: ASYNC120 - if this is cancelled, nobody needs the reason
            raise
        self._server = server
        await server.start()

    def _bind(self, server: grpc.aio.Server) -> tuple[int, ...]:
        config, ports = self._config, []
        binds = [(bind, None) for bind in config.binds]
        for bind, certificate in binds + [(bind, config.certificate) for bind in config.tls_binds]:
            try:
                if certificate is None:
                    ports.append(server.add_insecure_port(bind))
                else:
                    ports.append(server.add_secure_port(bind, _credentials(certificate)))
            except RuntimeError as error:
                raise ProconsulError(
                    f"cannot serve gRPC on {bind}: {error}; see ports.grpc and addresses.grpc"
                ) from error
        return tuple(ports)

    async def stop(self) -> None:
        """Closes the listeners and all streams. Envoys keep their configuration."""
        if self._server is not None:
            server, self._server = self._server, None
            await server.stop(self._config.stop_grace_s)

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
            status, reason = await Stream(self.shared, context).run()
        finally:
            self._streams -= 1
        # gRPC keeps the frames that `abort` passes through, so they must not hold any request.
        if status is not grpc.StatusCode.OK:
            await context.abort(status, reason)


def _credentials(certificate: Certificate) -> grpc.ServerCredentials:
    """Returns the credentials of one port, which take renewed certificates. Clients need none."""
    shown: tuple[bytes, bytes] | None = None

    def if_renewed() -> Any:  # gRPC documents None as an answer, but its type stubs lack it
        # gRPC asks before each handshake, and replaces its TLS context unless it gets None. If it does that
        # while another of its threads begins a handshake, the process can crash.
        nonlocal shown
        if (current := certificate()) == shown:
            return None
        chain, key = shown = current
        return grpc.ssl_server_certificate_configuration([(key, chain)])

    return grpc.dynamic_ssl_server_credentials(if_renewed(), if_renewed)
