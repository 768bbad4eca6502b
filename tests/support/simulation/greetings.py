"""A person's conversation with the real greeter of an entrance in the simulated federation, without SSH."""

import asyncio
import math
import re
from collections.abc import Coroutine
from typing import Any, cast

from proconsul.cli.reports import decode_report
from proconsul.client import ApiCall, Client, ConnectionSettings, calls
from proconsul.domain.acl.ssh_access import EntranceRoster
from proconsul.mesh.entrance.entrants import Entrants
from proconsul.mesh.entrance.greeter import SshGreeter
from proconsul.mesh.entrance.visit import SshTarget, Visitor
from tests.support.simulation.commands import run_blocking
from tests.support.simulation.entrances import Entrance
from tests.support.simulation.machine import Machine

PROMPT = r"Ctrl-C ends|Enter tries again|Paste the address|To try again|signed in as"


def register(
    machine: Machine, name: str, port: int, status: str = "passing", **config: object
) -> None:
    """Puts a service and its sidecar into the catalog of the machine's datacenter."""
    node = {"Node": "device", "Address": "192.0.2.9"}
    proxy = {"DestinationServiceName": name, "LocalServicePort": port, "Config": config}
    sidecar = f"{name}-sidecar-proxy"
    service = {"Service": sidecar, "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy}
    check = {"Name": sidecar, "ServiceID": sidecar, "Status": status}
    machine.put("/v1/catalog/register", node | {"Service": {"Service": name, "Port": port}})
    machine.put("/v1/catalog/register", node | {"Service": service, "Check": check})


class Conversation:
    """It is also her terminal, and the greeter's connection to the agent."""

    def __init__(self, machine: Machine, person: str, identity: str = "contractor") -> None:
        self.token = Entrance(machine).token
        self.screen = ""
        self.responses: list[str] = []
        """Everything that the entrance has got from its agent."""
        self._machine = machine
        self._typed = asyncio.Queue[str]()
        self._entrants = Entrants(valid_s=math.inf)  # The test does not have the machine's clock.
        self._greeter = SshGreeter(cast("Any", self), self._entrants)
        self._visitor = Visitor(
            person, identity, "", ("10.0.0.7", 50000), ("10.0.0.1", 2222), user=person
        )
        self._tasks = [machine.spawn(self._follow())]
        machine.federation.until(lambda: self._entrants.get(person))

    async def execute[T](self, call: ApiCall[T]) -> T:
        client = Client(ConnectionSettings("127.0.0.1:8500", "http", self.token, keep_alive=False))
        result = await run_blocking(lambda: client.execute(call))
        self.responses.append(repr(getattr(result, "raw", result)))
        return cast("T", result)

    async def write(self, text: str) -> None:
        self.screen += text

    async def read_line(self) -> str:
        return await self._typed.get()

    async def _follow(self) -> None:
        while True:
            roster = await self.execute(calls.entrance.people(stale=True))
            self._entrants.take(decode_report(roster.raw, EntranceRoster))
            await asyncio.sleep(1)

    def open(self) -> str:
        """Opens her session, and returns what it shows."""
        self._tasks.append(self._machine.spawn(self._greeter.greet(self._visitor, self)))
        return self.read()

    def type(self, line: str, until: str = PROMPT) -> str:
        self._wait(self._typed.put(line))
        return self.read(until)

    def read(self, until: str = PROMPT) -> str:
        """Returns the new text, once it matches a pattern."""
        self._machine.federation.until(lambda: re.search(until, self.screen), 30)
        text, self.screen = self.screen, ""
        return text

    def is_refused(self, host: str) -> bool:
        """Returns True if the entrance would not even dial."""
        return bool(self._wait(self._greeter.foresee(self._visitor, SshTarget.parse(host, 1))))

    def failure(self, host: str, port: int = 1) -> str:
        """Returns what she would read after a failed dial."""
        target = SshTarget.parse(host, port)
        return self._wait(self._greeter.explain_failure(self._visitor, target)).message

    def browse(self, path: str) -> str:
        """Returns the HTTP response that her browser gets at localhost:8550."""
        line = f"GET {path} HTTP/1.1".encode()
        return self._wait(self._greeter.answer_browser(self._visitor, line)).decode()

    def _wait[T](self, work: Coroutine[Any, Any, T]) -> T:
        return cast("T", self._machine.wait(work))
