"""An xDS server with listeners of its own."""

from __future__ import annotations

from typing import Any

from proconsul.mesh.xds.server import XdsConfig, XdsServer
from proconsul.mesh.xds.stream import ResourceWatch
from proconsul.rpc.grpc.ports import GrpcPorts
from proconsul.settings.http import UnixSockets


class ControlPlane(XdsServer):
    def __init__(self, watch: ResourceWatch, **config: Any) -> None:
        super().__init__(XdsConfig(**config), watch)
        self.listeners = GrpcPorts(self.serve, UnixSockets())
        self.ports: list[int] = []

    async def start(self, port: int = 0, host: str = "127.0.0.1") -> None:
        self.ports.append((await self.listeners.listen((host, port))).address[1])

    async def stop(self) -> None:
        await self.listeners.aclose()
