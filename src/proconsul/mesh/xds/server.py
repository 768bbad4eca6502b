"""The gRPC method of the control plane. It speaks incremental xDS v3 over one aggregated stream (ADS).

The server sends any set of resources, and knows no kind of proxy. Each Envoy has a `stream.XdsStream`.

Importing this module loads protobuf and the xDS types: load it with the first proxy.
"""

from collections.abc import Callable
from dataclasses import dataclass

from proconsul.mesh.xds.stream import ResourceWatch, SharedStreamState, XdsStream
from proconsul.mesh.xds.stream_slots import StreamSlots
from proconsul.rpc.grpc.call import GrpcCall, GrpcError, Status
from proconsul.runtime.clients import BusyError

SERVICE = "envoy.service.discovery.v3.AggregatedDiscoveryService"


@dataclass(frozen=True, slots=True)
class XdsConfig:
    """The limits of an `XdsServer`."""

    streams_max: int = 1000
    acls: bool = False
    """True if ACLs are enabled."""
    catalog_proxies: Callable[[], int] = lambda: 0
    """Counts the proxies in a server's catalog. Each raises `streams_max` by one."""


class XdsServer:
    """Serves every proxy of one agent."""

    def __init__(self, config: XdsConfig, watch: ResourceWatch) -> None:
        self._config = config
        self.shared = SharedStreamState(watch, StreamSlots(config.streams_max, acls=config.acls))
        self.streams = 0
        """Includes the streams that have no slot yet, because their token is being checked."""

    async def handle(self, call: GrpcCall) -> None:
        """Serves one stream until it ends. Envoy then keeps its configuration. Raises `ProconsulError`."""
        self.shared.slots.count = self._config.streams_max + self._config.catalog_proxies()
        if self.streams >= 2 * self.shared.slots.count:
            raise BusyError
        self.streams += 1
        try:
            await XdsStream(self.shared, call).run()
        except GrpcError as error:
            if error.status is Status.PERMISSION_DENIED:
                self.shared.on_decision(call, str(error))
            raise
        finally:
            self.streams -= 1
