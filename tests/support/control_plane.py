"""An xDS server with listeners of its own."""

from typing import Any

from proconsul.mesh.xds.server import XdsConfig, XdsServer
from proconsul.mesh.xds.stream import ResourceWatch
from proconsul.rpc.grpc.ports import GrpcPorts
from proconsul.rpc.grpc.public import DELTA_ADS, PublicServer
from proconsul.rpc.grpc.service import GrpcMethod
from proconsul.settings.http import UnixSockets
from proconsul.settings.limits import Performance


class ControlPlane(XdsServer):
    def __init__(self, watch: ResourceWatch, **config: Any) -> None:
        super().__init__(XdsConfig(**config), watch)
        self.serve = PublicServer([GrpcMethod(DELTA_ADS, self.handle)], Performance()).serve
        self.listeners = GrpcPorts(self.serve, UnixSockets())
        self.ports: list[int] = []

    async def start(self, port: int = 0, host: str = "127.0.0.1") -> None:
        self.ports.append((await self.listeners.listen((host, port))).address[1])

    async def stop(self) -> None:
        await self.listeners.aclose()
