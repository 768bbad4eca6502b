"""Three servers with default settings and logs on disk, filled with what the loads ask for."""

import json
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial

from bench import beside
from bench.transactions import TxnOperation, transactions

KEYS = 10_000
SERVICE_SIZES = (10, 200, 1000)
"""For each number there is a service with so many instances, such as `web10`."""


@dataclass(frozen=True, slots=True)
class Quorum:
    """The running servers of one program."""

    members: tuple[beside.Running, ...]

    def leader(self) -> str:
        """Returns the host of the server that leads now."""
        response = beside.request(self.members[0].host, "GET", "/v1/status/leader")[1]
        return str(json.loads(response).rpartition(":")[0])

    def follower(self) -> str:
        """Returns the host of a server that does not lead."""
        leader = self.leader()
        return next(member.host for member in self.members if member.host != leader)

    def cpu_s(self) -> float:
        """Returns the CPU time that all servers together have used."""
        return sum(member.cpu_s() for member in self.members)

    def memory_mib(self) -> float:
        """Returns the resident memory of all servers together."""
        return sum(member.memory_mib() for member in self.members)


@contextmanager
def quorum(program: beside.Program, network: str, *, filled: bool = True) -> Iterator[Quorum]:
    """Runs servers at `network`.1 to .3. Raises SystemExit if they elect no leader."""
    hosts = [f"{network}.{number}" for number in (1, 2, 3)]
    role = {"server": True, "bootstrap_expect": 3, "retry_join": hosts, "retry_interval": "1s"}
    with ExitStack() as stack:
        servers = Quorum(tuple(stack.enter_context(beside.agent(program, h, role)) for h in hosts))
        for host in hosts:
            beside.until(partial(beside.leads, host), f"{program.name} at {host}")
        if filled:
            _fill(servers.leader())
        yield servers


def register(host: str, service: str, number: int, port: int = 80) -> None:
    """Registers the instance of a service on node `number`, with a passing check."""
    instance = {"Service": service, "ID": service, "Port": port, "Tags": ["a", "b"],
                "Meta": {"version": "1.2.3"}}  # fmt: skip
    check = {"CheckID": service, "ServiceID": service, "Name": service, "Status": "passing"}
    node = {"Node": f"n{number}", "Address": f"10.1.{number >> 8}.{number & 255}"}
    put(host, "/v1/catalog/register", {**node, "Service": instance, "Check": check})


def transact(host: str, operations: Iterable[TxnOperation]) -> None:
    """Writes any number of operations, in transactions of the permitted size."""
    for transaction in transactions(operations):
        put(host, "/v1/txn", transaction)


def fill_keys(host: str) -> None:
    """Writes KEYS keys, named `k0` and so on."""
    rows = ({"Verb": "set", "Key": f"k{n}", "Value": "dmFsdWUh" * 5} for n in range(KEYS))
    transact(host, [{"KV": row} for row in rows])


def _fill(host: str) -> None:
    fill_keys(host)
    for size in SERVICE_SIZES:
        for number in range(size):
            register(host, f"web{size}", number)


def put(host: str, path: str, body: object) -> None:
    """Sends a write with the management token. Raises SystemExit if it fails."""
    status, response = beside.request(host, "PUT", path, body, token=beside.MASTER)
    if status != 200:
        raise SystemExit(f"PUT {path} at {host}: {status} {response!r}")
