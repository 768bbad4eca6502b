"""What a service's clients do while the agents beneath them are replaced, and what they saw.

Each client host has an application that talks to its own agent alone: it writes keys and reads them
back in every datacenter, looks a service up, and waits in a blocking query. Tests can add other requests.
"""

import asyncio
import base64
import json
import socket
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import override

from dnslib import RCODE, DNSRecord

from proconsul.dev import netns
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import Host
from proconsul.dev.world import World
from tests.e2e.deployments import normal
from tests.support.traffic import AgentResponse, NotSentError, Traffic

BEAT_S = 0.05
WAIT_TIMEOUT_S = 10.0
DNS_PORT = 8600
DNS_TIMEOUT_S = 5.0
"""What resolvers wait."""
SERVICE = "db"

type Request = Callable[[int], Awaitable[None]]
"""Makes the request with this number, counted from 1. Raises OSError if it fails."""


@dataclass(slots=True)
class Seen:
    """What one kind of request of one application came to."""

    errors: Counter[str] = field(default_factory=Counter)
    """The errors by message, as `deployments.normal` returns it."""
    answered: int = 0
    gap_s_max: float = 0.0
    """The longest time without a response."""
    last: float = field(default_factory=time.monotonic)

    def record_success(self) -> None:
        now = time.monotonic()
        self.answered += 1
        self.gap_s_max = max(self.gap_s_max, now - self.last)
        self.last = now


class Applications(threading.Thread):
    """One per client host. `close` ends them and returns when they have."""

    def __init__(self, world: World, token: str | None = None, beat_s: float = BEAT_S) -> None:
        super().__init__(name="applications", daemon=True)
        assert isinstance(world.network, NetnsNetwork)
        self._world = world
        self._network = world.network
        self._beat_s = beat_s
        if token is None:
            token = world.spec.acl.master if world.spec.acl else ""
        self._traffic = Traffic(world.network, token)
        self._stopped = threading.Event()
        self._requests: dict[str, Request] = {}
        self.seen: dict[str, Seen] = {}
        """By kind of request."""
        self.acknowledged: dict[str, dict[str, str]] = {d.name: {} for d in world.spec.datacenters}
        """The written values by datacenter and key."""
        self.wrong: list[str] = []
        """The incorrect responses."""
        for host in world.clients():
            for name in self.acknowledged:
                self.add(f"{host.label} write in {name}", partial(self._write, host, name))
                self.add(f"{host.label} read in {name}", partial(self._read, host, name))
            self.add(f"{host.label} look up", partial(self._look_up, host))
            self.add(f"{host.label} wait", partial(self._wait, host))
            self.add(f"{host.label} resolve", partial(self._resolve, host))

    def add(self, name: str, request: Request) -> None:
        """Adds a kind of request. Call it before `start`."""
        self._requests[name] = request
        self.seen[name] = Seen()

    def check_nothing_lost(self, host: Host) -> None:
        """Asserts that the host's datacenter has every acknowledged write. Raises OSError."""
        acknowledged = dict(self.acknowledged[host.datacenter.name])
        rows = self._world.api(host).get("/v1/kv/app/", recurse=1, consistent=1)
        found = {row["Key"]: base64.b64decode(row["Value"]).decode() for row in rows}
        lost = {key for key, value in acknowledged.items() if found.get(key) != value}
        assert not lost, f"at {host.name}: {sorted(lost)}"

    @override
    def run(self) -> None:
        asyncio.run(self._run())

    def close(self) -> None:
        self._stopped.set()
        self.join(2 * WAIT_TIMEOUT_S)
        assert not self.is_alive()

    async def _run(self) -> None:
        # A request that blocks in a thread must not delay the others.
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(self._requests) + 1))
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._repeat(*item)) for item in self._requests.items()]
            await asyncio.to_thread(self._stopped.wait)
            for task in tasks:
                task.cancel()

    async def _repeat(self, name: str, request: Request) -> None:
        seen = self.seen[name]
        number = 0
        while not self._stopped.is_set():
            number += 1
            try:
                await request(number)
            except NotSentError:
                seen.errors["connection refused by the agent"] += 1
            except OSError as error:
                seen.errors[normal(str(error) or type(error).__name__)] += 1
            else:
                seen.record_success()
            await asyncio.sleep(self._beat_s)

    async def _write(self, host: Host, datacenter: str, number: int) -> None:
        key = f"app/{host.label}/{number}"
        value = f"value {number}"
        body = await self._request(host, "PUT", f"/v1/kv/{key}?dc={datacenter}", value.encode())
        if body.strip() != b"true":
            raise OSError(f"written: {body!r}")
        self.acknowledged[datacenter][key] = value

    async def _read(self, host: Host, datacenter: str, number: int) -> None:
        """The latest key that the other application or this one was told is written."""
        del number
        if not self.acknowledged[datacenter]:
            return
        key, value = next(reversed(self.acknowledged[datacenter].items()))
        path = f"/v1/kv/{key}?consistent&raw&dc={datacenter}"
        response = await self._traffic.request(host, "GET", path, b"", WAIT_TIMEOUT_S)
        if response.status == 404 or successful(response).body.decode() != value:
            self.wrong.append(f"{key} is {response}")

    async def _look_up(self, host: Host, number: int) -> None:
        del number
        path = f"/v1/health/service/{SERVICE}?passing"
        if not json.loads(await self._request(host, "GET", path)):
            raise OSError("no instance of the service")

    async def _wait(self, host: Host, number: int) -> None:
        """A blocking query that times out."""
        del number
        path = f"/v1/catalog/service/{SERVICE}?index={1 << 40}&wait=1s"
        if not json.loads(await self._request(host, "GET", path)):
            raise OSError("no instance of the service")

    async def _resolve(self, host: Host, number: int) -> None:
        """The service by DNS, from the host's own agent."""
        question = DNSRecord.question(f"{SERVICE}.service.consul", "SRV")
        question.header.id = number & 0xFFFF
        loop = asyncio.get_running_loop()
        with netns.entered(self._network.namespace(host)):
            sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        with sock:
            try:
                await loop.sock_connect(sock, ("127.0.0.1", DNS_PORT))
                await loop.sock_sendall(sock, question.pack())
                async with asyncio.timeout(DNS_TIMEOUT_S):
                    response = DNSRecord.parse(await loop.sock_recv(sock, 65535))
            except ConnectionRefusedError as error:
                raise NotSentError(str(error)) from error
            except TimeoutError as error:
                raise OSError("no answer by DNS") from error
        if response.header.id != question.header.id or not response.rr:
            raise OSError(
                f"DNS answers {RCODE.get(response.header.rcode)}, {len(response.rr)} records"
            )

    async def _request(self, host: Host, method: str, path: str, body: bytes = b"") -> bytes:
        response = await self._traffic.request(host, method, path, body, WAIT_TIMEOUT_S)
        return successful(response).body


def successful(response: AgentResponse) -> AgentResponse:
    """Returns the response. Raises OSError unless its status is 200."""
    if response.status != 200:
        raise OSError(f"{response.status}: {response.body.decode(errors='replace').strip()}")
    return response
