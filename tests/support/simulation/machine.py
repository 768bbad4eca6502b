"""One simulated machine, with what an operator can do on it and what can happen to it.

The methods are plain functions. Those that wait let the whole federation run in the meantime.
"""

import asyncio
import http.client
import json
import logging
import os
import re
import shlex
import shutil
import tempfile
from collections.abc import Coroutine, Mapping
from copy import deepcopy
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import dns.message
import dns.rcode

from proconsul.net import tcp
from proconsul.util.errors import ProconsulError
from tests.support.everything.options import write_settings
from tests.support.simulation.commands import Result, run_blocking, run_command
from tests.support.simulation.disks import DiskImage
from tests.support.simulation.kernel import Process
from tests.support.simulation.network import Host
lazy from tests.support.simulation.federation import Federation

log = logging.getLogger("proconsul.simulation")

RESTART_S = 2.0
TIMED_OUT = 124


@dataclass(frozen=True)
class Response:
    """An HTTP response, which is true for the status 200. The status is 0 if there was none."""

    status: int
    body: bytes
    headers: Mapping[str, str]

    def __bool__(self) -> bool:
        return self.status == 200

    def json(self) -> Any:
        return json.loads(self.body)


class Machine(Host):
    """`roles` are those of `proconsul setup`, or "replica". A gateway is behind NAT, at `public_address`."""

    def __init__(self, federation: Federation, name: str, datacenter: str, roles: str) -> None:
        super().__init__(federation.network, name, datacenter, federation.new_address(datacenter))
        self.federation = federation
        self.roles = roles.replace("replica", "server").split(",")
        self.directory = federation.directory / f"{name}-{self.address}"
        self.config = self.directory / "config"
        self.data = self.directory / "data"
        self.units: dict[str, list[str]] = {}
        """The commands that start with the machine: "agent", "gateway", and sidecars by service."""
        self.running: dict[str, Process] = {}
        self.reboots = 0
        self.is_read_replica = "replica" in roles
        self.xds: Any = None
        self.public_address = ""
        if self.is_gateway:
            self.move_gateway()

    @property
    def is_server(self) -> bool:
        return "server" in self.roles

    @property
    def is_gateway(self) -> bool:
        return "gateway" in self.roles

    # -- using it

    def wait(self, work: Coroutine[Any, Any, Any], timeout_s: float = 60, unit: str = "") -> Any:
        """Runs a coroutine in a new process, or in that of a unit. Raises its error or `TimeoutError`."""
        process = self.running[unit] if unit else Process(self)
        task = process.create_task(work)
        self.network.kernel.run(timeout_s, task.done)
        if not unit:
            process.kill()
        if task.cancel():
            raise TimeoutError(f"no result on {self} after {timeout_s} s")
        return task.result()

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Starts a coroutine in a new process, which lives until the power goes off."""
        return Process(self).create_task(work)

    def try_run(self, command: str, *, token: str | None = None, timeout_s: float = 180) -> Result:
        """Runs `proconsul COMMAND`, by default with the management token."""
        log.info("%s$ proconsul %.200s", self, command)
        try:
            result = self.wait(run_command(shlex.split(command), self._token(token)), timeout_s)
        except TimeoutError as error:
            result = Result(TIMED_OUT, str(error))
        log.info("%s: exit status %d: %.600s", self, result.status, result.output.strip())
        return result

    def run(self, command: str, **options: Any) -> str:
        """Returns the output of a command that must succeed."""
        result = self.try_run(command, **options)
        assert result, f"{self}$ proconsul {command:.80}: status {result.status}\n{result.output}"
        return result.output

    def http(self, method: str, path: str, body: Any = b"", token: str | None = None) -> Response:
        """Sends a request to the local agent. A body other than bytes is sent as JSON."""

        def exchange() -> Response:
            connection = http.client.HTTPConnection("127.0.0.1", 8500)
            data = body if isinstance(body, bytes) else json.dumps(body).encode()
            connection.request(method, path, data, {"X-Consul-Token": self._token(token)})
            with connection.getresponse() as response:
                return Response(response.status, response.read(), response.headers)

        try:
            return self.wait(run_blocking(exchange))
        except (OSError, http.client.HTTPException) as error:
            return Response(0, str(error).encode(), {})

    def get(self, path: str, token: str | None = None) -> Any:
        """Returns the JSON of a GET that must succeed."""
        response = self.http("GET", path, token=token)
        assert response, f"{self}: GET {path}: {response.status} {response.body}"
        return response.json()

    def put(self, path: str, body: Any = b"", token: str | None = None) -> Any:
        """Returns the JSON, if any, of a PUT that must succeed."""
        response = self.http("PUT", path, body, token)
        assert response, f"{self}: PUT {path}: {response.status} {response.body}"
        return response.json() if response.body else None

    def exchange(self, port: int, request: bytes, host: str = "127.0.0.1") -> bytes:
        """Returns the first bytes that a TCP port responds with, or b"" after any failure."""

        async def talk() -> bytes:
            stream = await tcp.connect((host, port), self.network.kernel.now + 5)
            await stream.write(request)
            return await stream.read()

        try:
            return self.wait(talk(), 15)
        except ProconsulError, TimeoutError:
            return b""

    def dig(self, name: str) -> list[str] | str:
        """Returns the addresses that the local agent's DNS has for a name, or an error like "SERVFAIL"."""
        query = dns.message.make_query(name, "A").to_wire(prepend_length=True)
        if not (data := self.exchange(8600, query)):
            return "no response"
        if (response := dns.message.from_wire(data[2:])).rcode():
            return dns.rcode.to_text(response.rcode())
        return sorted(str(record) for records in response.answer for record in records)

    def status(self) -> Result:
        """Runs `federation status`. The result is true if it is green."""
        return self.try_run("federation status")

    def status_without_services(self) -> Result:
        """The same, but the result is also true if the only faults are services without an instance."""
        result = self.status()
        causes = re.findall(r" fails \(([\w-]+)\)", result.output)
        is_only_services = causes and {*causes} <= {"service-down", "service-missing"}
        return Result(0, result.output) if is_only_services else result

    def tunnelled(self) -> set[Host]:
        """Returns the machines that have a reverse tunnel to this gateway."""
        envoy = getattr(self.running.get("gateway"), "program", None)
        return envoy.tunnels.sources() if envoy else set()

    @property
    def agent(self) -> Any:
        """The running `Agent`. Await its methods with `wait(..., unit="agent")`."""
        return self.running["agent"].program._agent

    @property
    def token(self) -> str:
        """The management token's secret in this datacenter."""
        return self.federation.secret_in(self.datacenter, self.federation.token)

    def _token(self, token: str | None) -> str:
        return self.token if token is None else token

    # -- setting it up

    def set_up(self, options: str = "") -> Result:
        """Runs `proconsul setup OPTIONS` for this name, address and roles, and starts what it prints."""
        self.is_on = True
        self.stop("agent", "gateway")
        is_dialled = self.is_gateway and self.datacenter not in self.network.nats
        defaults = {
            "-datacenter": self.datacenter,
            "-node": self.name,
            "-address": self.address,
            "-wan-address": self.public_address if is_dialled else "",
            "-snapshots": "false",
            "-read-replica": "true" if self.is_read_replica else "",
        }
        given = {word.partition("=")[0] for word in options.split()}
        own = " ".join(
            f"{flag}={text}" for flag, text in defaults.items() if text and flag not in given
        )
        result = self.try_run(
            f"setup -dir {self.directory} -role {','.join(self.roles)} {own} {options}"
        )
        self.start_printed(result)
        return result

    def converge(self, options: str, token: str = "") -> Result:
        """Repeats `setup` on the running machine with only these options, and then restarts it."""
        if result := self.as_root(f"setup {options}", token):
            self.stop("agent", "gateway")
            self.units.pop("gateway", None)
            self.start_printed(result)
        return result

    def change_roles(self, roles: str, options: str = "", token: str = "") -> Result:
        """The firewall opens for the new roles first."""
        before, self.roles = self.roles, [*self.roles, *roles.split(",")]
        if "gateway" in roles and not self.public_address:
            self.move_gateway()
        wan = f"-wan-address {self.public_address}" if "gateway" in roles else ""
        result = self.converge(f"-role {roles} {wan} {options}", token)
        self.roles = roles.split(",") if result else before
        return result

    def as_root(self, command: str, token: str = "") -> Result:
        """Runs a command that reads the machine's files, by default without a token."""
        return self.try_run(f"{command} -dir {self.directory}", token=token)

    def start_printed(self, result: Result) -> None:
        for unit, start in (("agent", "agent"), ("gateway", "connect envoy")):
            if line := re.search(rf"^ +\S*proconsul ({start} .*)", result.output, re.MULTILINE):
                self.units[unit] = shlex.split(line[1])
        if self.federation.options and result:
            write_settings(self.federation.options, self.directory, is_server=self.is_server)
        self.power_on()

    def is_ready(self) -> bool:
        """True if the leader lists the machine and its gateway as healthy."""
        response = self.http("GET", f"/v1/health/node/{self.name}")
        checks = response.json() if response else ()
        passing = {check["CheckID"] for check in checks if check["Status"] == "passing"}
        return "serfHealth" in passing and (
            "service:mesh-gateway" in passing or not self.is_gateway
        )

    def start(self, *units: str) -> None:
        """Starts units unless they run. Like systemd, it restarts those that fail."""
        for unit in units:
            if self.is_on and unit in self.units and unit not in self.running:
                self.running[unit] = process = Process(self)
                process.create_task(self._run_unit(unit, process))

    async def _run_unit(self, unit: str, process: Process) -> None:
        try:
            result = await run_command(self.units[unit])
        except (ProconsulError, OSError) as error:
            result = Result(1, str(error))
        last_line = result.output.strip().rpartition("\n")[2]
        log.warning("the unit %s exited with %d: %s", unit, result.status, last_line)
        process.kill()
        del self.running[unit]
        if result.status not in (0, os.EX_CONFIG):
            self.running[unit] = pause = Process(self)
            pause.call_later(RESTART_S, self.restart, unit)

    def stop(self, *units: str) -> None:
        """Kills the processes of units."""
        for unit in units:
            if process := self.running.pop(unit, None):
                process.kill()

    def restart(self, unit: str = "agent") -> None:
        self.stop(unit)
        self.start(unit)

    # -- faults. `is_disk_full` and `clock_offset_s` are simply set.

    def power_off(self) -> None:
        log.info("%s loses power", self)
        self.is_on = False
        self.reboots += 1
        self.running.clear()
        for process in list(self.processes):
            process.kill()

    def power_on(self) -> None:
        self.is_on = True
        self.start(*self.units)

    def pause(self) -> None:
        """Stops all present processes like SIGSTOP. Their sockets stay open, and the clocks go on."""
        for process in self.processes:
            process.is_paused = True

    def resume(self) -> None:
        for process in self.processes:
            process.is_paused = False
            self.network.kernel.ready.extend(process.postponed)
            process.postponed.clear()

    def lose_state(self) -> None:
        """Powers off, and deletes Raft's log and snapshots."""
        self.power_off()
        shutil.rmtree(self.data / "raft", ignore_errors=True)

    def lose_disk(self) -> None:
        """Powers off, and deletes everything. The machine has to be set up again."""
        self.power_off()
        self.units.clear()
        self.is_disk_full = False
        shutil.rmtree(self.directory, ignore_errors=True)

    def move_gateway(self) -> None:
        """Gives the gateway a new public address, and restarts it with that. The old one goes silent."""
        old, self.public_address = self.public_address, self.federation.new_address()
        self.network.hosts.pop(old, None)
        self.network.hosts[self.public_address] = self
        if words := self.units.get("gateway"):
            words[words.index("-wan-address") + 1] = f"{self.public_address}:8443"
            self.restart("gateway")

    def move(self) -> None:
        """Reboots the machine with a new private address. Nobody edits its files."""
        was_on = self.is_on
        self.power_off()
        self.change_address()
        if was_on:
            self.power_on()

    def change_address(self) -> None:
        """Gives the machine a new private address, while its processes keep running."""
        del self.network.hosts[self.address]
        self.address = self.federation.new_address(self.datacenter)
        self.network.hosts[self.address] = self

    def swap_addresses(self, other: Machine) -> None:
        """Reboots both machines, each with the private address of the other."""
        powered = [machine for machine in (self, other) if machine.is_on]
        self.power_off()
        other.power_off()
        self.address, other.address = other.address, self.address
        self.network.hosts.update({self.address: self, other.address: other})
        for machine in powered:
            machine.power_on()

    def save_disk(self) -> DiskImage:
        """Takes an image of the disk. The machine keeps running."""
        path = Path(tempfile.mkdtemp(prefix="image-", dir=self.federation.directory))
        self.network.disks.copy(self.directory, path, by_block=True)
        return DiskImage(path, deepcopy(self.units), tuple(self.roles))

    def return_disk(self, image: DiskImage, *, by_block: bool) -> None:
        """Powers off, and replaces the disk by an earlier image of it."""
        self.power_off()
        self.network.disks.copy(image.path, self.directory, by_block=by_block)
        self.units = deepcopy(image.units)
        self.roles = list(image.roles)

    def clone(self, image: DiskImage | None = None, *, by_block: bool = True) -> Machine:
        """Returns a copy with a new address. It is off, and not in `federation.machines`."""
        image = image or self.save_disk()
        twin = Machine(self.federation, self.name, self.datacenter, ",".join(image.roles))
        twin.return_disk(image, by_block=by_block)
        twin.reboots = self.reboots + 1000  # It has another boot ID.
        old = str(self.directory)
        new = str(twin.directory)  # Real copies have the same paths.
        for path in twin.config.rglob("*.hcl"):
            path.write_text(path.read_text().replace(old, new))
        for words in twin.units.values():
            words[:] = [word.replace(old, new) for word in words]
        return twin
