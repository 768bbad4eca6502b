"""Services with sidecars on simulated machines, set up by hand or by `services add`."""

import asyncio
import re
import shlex
import zlib
from collections.abc import Sequence

from proconsul.net import tcp
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError
from tests.support.simulation.kernel import Process
from tests.support.simulation.machine import Machine


class Service:
    """An application that responds with its name and machine, and its sidecar."""

    def __init__(self, machine: Machine, name: str, upstreams: Sequence[str] = ()) -> None:
        """Registers and starts it. An upstream is written like "api.dc2"."""
        self.machine = machine
        self.name = name
        self.upstreams = upstreams
        self.label = f"{name}.{machine.datacenter}"
        self.response = f"{self.label} on {machine}".encode()
        self.token = ""
        self.deploy()

    def deploy(self) -> None:
        """Registers the service with a new token, and restarts its sidecar."""
        machine = self.machine
        identity = {"ServiceIdentities": [{"ServiceName": self.name}]}
        is_local = machine.datacenter in machine.federation.branches
        token = machine.put("/v1/acl/token", identity | {"Local": is_local})["SecretID"]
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

    def calls(self, other: Service, upstream: str = "") -> bool:
        """Returns True if a call through the sidecars and gateways reaches `other`."""
        return self.machine.wait(self.call(other, upstream))

    async def call(self, other: Service, upstream: str = "") -> bool:
        """Makes one call from the running process, and returns True if it reaches `other`."""
        other.listen()
        address = self.upstream_address(upstream or other.label)
        try:
            async with asyncio.timeout(15) as timeout:
                stream = await tcp.connect(address, timeout.when())
                await stream.write(b"hello")
                return await stream.read() == other.response
        except ProconsulError, TimeoutError:
            return False

    def upstream_address(self, upstream: str) -> Address:
        """Returns where the application reaches one of its upstreams."""
        return "127.0.0.1", self._port(upstream)

    def _port(self, upstream: str = "") -> int:
        return 22000 + zlib.crc32(f"{self.name}>{upstream}".encode()) % 10000

    def listen(self) -> None:
        """Starts the application unless it runs."""
        machine = self.machine
        address = ("127.0.0.1", self._port())
        if machine.is_on and not machine.port_at("tcp", address):
            machine.listen(Process(machine), "tcp", address, lambda: Application(self.response))


class AddedService(Service):
    """One that `services add` manages. Its upstreams may also be plain names."""

    def __init__(
        self, machine: Machine, name: str, upstreams: Sequence[str] = (), options: str = ""
    ) -> None:
        self._options = options
        super().__init__(machine, name, upstreams)

    @property
    def options(self) -> str:
        return self._options

    def deploy(self) -> None:
        """Runs the command without a token, and has the name granted if a refusal asks for that."""
        machine = self.machine
        upstreams = "".join(f" -upstream {label}:{self._port(label)}" for label in self.upstreams)
        command = f"services add {self.name} -port {self._port()}{upstreams} {self.options}"
        result = machine.as_root(command)
        if remedy := re.search(r"`proconsul (machines grant [^`]*)`", result.output):
            machine.federation.server().run(remedy[1])
            result = machine.as_root(command)
        assert result, result.output
        self.token = (machine.config / f"tokens/service-{self.name}").read_text().strip()
        machine.units[self.name] = shlex.split(re.findall(r"connect envoy .*", result.output)[0])
        machine.restart(self.name)
        self.listen()

    def remove(self) -> None:
        result = self.machine.as_root(f"services remove {self.name}")
        assert result, result.output
        self.machine.stop(self.name)
        del self.machine.units[self.name]

    def is_accepted_by(self, machine: Machine) -> bool:
        return bool(machine.http("GET", "/v1/acl/token/self", token=self.token))


class SharedService(AddedService):
    """One that all full members share. A branch cannot make that choice."""

    @property
    def options(self) -> str:
        return "" if self.machine.datacenter in self.machine.federation.branches else "-shared"


class Application(asyncio.Protocol):
    def __init__(self, response: bytes) -> None:
        self._response = response

    def connection_made(self, transport: asyncio.Transport) -> None:
        self._transport = transport

    def data_received(self, _data: bytes) -> None:
        self._transport.write(self._response)
