"""With all optional features on, allowed calls work, and each way to take access away holds."""

import asyncio
import shlex
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from proconsul.net import tcp
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import starts_from
from tests.support.everything import revocations
from tests.support.everything.options import OPTIONS
from tests.support.everything.profile import MACHINES, Profile
from tests.support.simulation.federation import Federation
from tests.support.simulation.kernel import Process
from tests.support.simulation.network import Nat
from tests.support.simulation.services import Application


class SimulatedMachines:
    """The `Machines` of the profile in the simulation."""

    spread_s = 3.0

    def __init__(self, federation: Federation) -> None:
        self._federation = federation
        self.sleep = federation.sleep
        self.until = federation.until
        federation.options = tuple(OPTIONS)
        federation.open_to_servers = {"dc1", "dc2"}
        for name, row in MACHINES.items():
            federation.machine(row.datacenter, name, row.roles)
            if "-outbound-only" in (row.invitation or ""):
                federation.network.nats[row.datacenter] = Nat(federation.new_address())

    def directory(self, name: str) -> Path:
        return self._federation[name].directory

    def set_up(self, name: str, options: str) -> None:
        result = self._federation[name].set_up(options)
        assert result, result.output

    def run(self, name: str, command: str, token: str) -> str:
        return self._federation[name].run(command, token=token)

    def http(self, name: str, method: str, path: str, body: str, token: str) -> tuple[int, str]:
        response = self._federation[name].http(method, path, body.encode(), token)
        return response.status, response.body.decode()

    def start(self, name: str, command: str) -> None:
        self._federation[name].units[command] = shlex.split(command)
        self._federation[name].start(command)

    def serve(self, name: str, port: int) -> None:
        machine = self._federation[name]
        address = "127.0.0.1", port
        machine.listen(Process(machine), "tcp", address, lambda: Application(name.encode()))

    def call(self, name: str, port: int) -> str:
        return self._federation[name].exchange(port, b"hello").decode()

    def connect(self, name: str, port: int) -> Callable[[], str]:
        machine = self._federation[name]
        machine.running.setdefault("caller", Process(machine))
        deadline = machine.network.kernel.now + 5
        stream = machine.wait(tcp.connect(("127.0.0.1", port), deadline), unit="caller")

        async def call() -> str:
            try:
                async with asyncio.timeout(5):
                    await stream.write(b"hello")
                    return (await stream.read()).decode()
            except ProconsulError, TimeoutError:
                return ""

        return lambda: machine.wait(call(), unit="caller")


@cache
def everything_on(federation: Federation) -> Profile:
    profile = Profile(SimulatedMachines(federation))
    profile.build()
    return profile


pytestmark = [pytest.mark.ci, starts_from(everything_on)]


def test_all_features_work_together(federation: Federation) -> None:
    revocations.check_features(everything_on(federation))


def test_a_token_loses_its_permissions_in_every_site(federation: Federation) -> None:
    revocations.check_tokens(everything_on(federation))


def test_a_denial_ends_calls_in_every_site(federation: Federation) -> None:
    revocations.check_intentions(everything_on(federation))


def test_peers_and_visitors_lose_their_access(federation: Federation) -> None:
    revocations.check_outsiders(everything_on(federation))


def test_expelled_services_machines_and_sites_stay_out(federation: Federation) -> None:
    revocations.check_membership(everything_on(federation))
