"""Services with sidecars on simulated machines, set up as in docs/how-to/federation.md."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Sequence

from tests.support.simulation.kernel import Process
from tests.support.simulation.machine import Machine


class Service:
    """An application that responds with its name and datacenter, and its sidecar."""

    def __init__(self, machine: Machine, name: str, upstreams: Sequence[str] = ()) -> None:
        """Registers and starts it. An upstream is written like "api.dc2"."""
        self.machine, self.name, self.upstreams = machine, name, upstreams
        self.label = f"{name}.{machine.datacenter}"
        self.token = ""
        self.deploy()

    def deploy(self) -> None:
        """Registers the service with a new token, and restarts its sidecar."""
        machine, identity = self.machine, {"ServiceIdentities": [{"ServiceName": self.name}]}
        token = machine.put("/v1/acl/token", identity)["SecretID"]
        upstreams = [
            {"DestinationName": name, "Datacenter": datacenter, "LocalBindPort": self._port(label)}
            for label in self.upstreams
            for name, datacenter in [label.split(".")]
        ]
        connect = {"SidecarService": {"Proxy": {"Upstreams": upstreams}}}
        service = {"Name": self.name, "Port": self._port(), "Connect": connect}
        path = "/v1/agent/service/register"
        machine.federation.until(lambda: machine.http("PUT", path, service, token), 45)
        self.token = token
        machine.units[self.name] = ["connect", "envoy", "-sidecar-for", self.name, "-token", token]
        machine.restart(self.name)

    def calls(self, other: Service) -> bool:
        """Returns True if a call through the sidecars and gateways reaches `other`."""
        other._listen()
        return self.machine.exchange(self._port(other.label), b"hello") == other.label.encode()

    def _port(self, upstream: str = "") -> int:
        return 22000 + zlib.crc32(f"{self.name}>{upstream}".encode()) % 10000

    def _listen(self) -> None:
        machine, address = self.machine, ("127.0.0.1", self._port())
        if machine.is_on and not machine.port_at("tcp", address):
            machine.listen(Process(machine), "tcp", address, lambda: _Application(self.label))


class _Application(asyncio.Protocol):
    def __init__(self, label: str) -> None:
        self._label = label

    def connection_made(self, transport: asyncio.Transport) -> None:
        self._transport = transport

    def data_received(self, _data: bytes) -> None:
        self._transport.write(self._label.encode())
