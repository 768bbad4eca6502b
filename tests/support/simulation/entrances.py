"""What an SSH entrance asks of its agent in the simulated federation. The process itself does not run."""

import asyncio
from collections.abc import Awaitable, Callable

from proconsul.cli.reports import decode_report
from proconsul.client import ApiCall, AsyncClient, Client, ConnectionSettings
from proconsul.client.call import ApiResponse
from proconsul.domain.acl.ssh_access import EntranceRoster, SshAccess
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.entrance.recorder import ConnectionRecorder
from tests.support.connection_record import finish, start
from tests.support.simulation.commands import run_blocking
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine, Response
from tests.support.simulation.people import LEAF
from tests.support.ssh_keys import public_key

ROSTER = "/v1/entrance/people"


def one_entrance(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", e1="ssh")


def entrance_in_secondary(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_datacenter("dc2", t1="server,gateway", e2="ssh")


def add_with_key(machine: Machine, arguments: str, key: str = "laptop") -> str:
    """Runs `people add` with the key of this label, and returns the output."""
    path = machine.federation.directory / f"{key}.pub"
    path.write_text(f"{public_key(key)} {key}\n")
    return machine.run(f"people add -wait 10s -ssh-key {path} {arguments}")


class Entrance:
    """A machine with the role `ssh`."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.token = (machine.config / "tokens/ssh").read_text().strip()

    async def send[T](self, call: ApiCall[T]) -> ApiResponse[T]:
        """Stands for `AsyncClient.send` in a task of this machine."""
        client = Client(ConnectionSettings("127.0.0.1:8500", "http", self.token, keep_alive=False))
        return await run_blocking(lambda: client.send(call))

    def query(self, options: str = "") -> Response:
        return self.machine.http("GET", f"{ROSTER}?stale&{options}", token=self.token)

    def people(self) -> dict[str, SshAccess]:
        response = self.query()
        assert response, response.body
        return {row.name: row for row in decode_report(response.json(), EntranceRoster).people}

    def request_leaf(self, person: str, identity: str = "contractor") -> Response:
        """Asks the servers, whatever the agent has cached."""
        path = f"{LEAF}/{identity}?person={person}&renew"
        return self.machine.http("GET", path, token=self.token)

    def leaf(self, person: str, identity: str = "contractor") -> IssuedCert:
        response = self.request_leaf(person, identity)
        assert response, response.body
        leaf = response.json()
        return IssuedCert(leaf["SerialNumber"], leaf["CertPEM"], leaf["PrivateKeyPEM"])


class Recording:
    """A process with a recorder on an entrance. It lives until the power goes off."""

    def __init__(self, machine: Machine, token: str = "") -> None:
        self.machine = machine
        self.token = token or Entrance(machine).token
        self.spool = machine.directory / "spool"
        self._jobs: list[Callable[[ConnectionRecorder], Awaitable[object]]] = []
        _ = machine.spawn(self._run())

    async def _run(self) -> None:
        client = AsyncClient("127.0.0.1:8500", token=self.token)
        recorder = ConnectionRecorder(AgentApi(client), self.spool)
        delivering = asyncio.create_task(recorder.run())
        while not delivering.done():
            while self._jobs:
                await self._jobs.pop(0)(recorder)
            await asyncio.sleep(1)

    def do(self, job: Callable[[ConnectionRecorder], Awaitable[object]]) -> None:
        self._jobs.append(job)
        self.machine.federation.sleep(3)

    def connect(self, person: str, *hosts: str) -> None:
        async def job(recorder: ConnectionRecorder) -> None:
            for host in hosts:
                finish(recorder, await start(recorder, person, host))

        self.do(job)
