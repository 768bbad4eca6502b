"""Reads as applications send them: each has its own tracing header, and the data changes meanwhile."""

import asyncio
import itertools
import random
import time
from collections.abc import Callable
from dataclasses import dataclass

import uvloop

from bench import beside
from bench.datacenter import APPLICATION, SERVICES, Datacenter, check
from bench.http_session import session
from bench.table.loads import run_script
from bench.table.quorum import KEYS, put

CHANGES_PER_S = 50
FILLERS = 20_000
"""So many different reads fill the read cache of a client, and of the leader."""
_TRACED = r"""
local heads, count = {}, 0
init = function()
  math.randomseed(SEED)
  for i = 1, DISTINCT do
    heads[i] = string.format("GET PATH HTTP/1.1\r\nHost: %s\r\nUser-Agent: wrk\r\n", i - 1, wrk.host)
      .. "X-Consul-Token: " .. wrk.headers["X-Consul-Token"] .. "\r\ntraceparent: 00-"
  end
end
request = function()
  count = count + 1
  return string.format("%s%016x%016x-%016x-01\r\n\r\n", heads[math.random(#heads)], SEED, count, count)
end
"""


def change_service() -> object:
    """Returns the operation of a transaction that changes the health of a random service."""
    return check(random.randrange(SERVICES), 0, str(time.time()))


def change_key() -> object:
    """Returns the operation of a transaction that changes a random key."""
    row = {"Key": f"k{random.randrange(KEYS)}", "Value": "dmFsdWUh" * 5, "Flags": time.time_ns()}
    return {"KV": {"Verb": "set", **row}}


@dataclass(frozen=True, slots=True)
class Reads:
    """Requests for `path`, in which `%d` is a random number below `distinct`."""

    path: str
    distinct: int
    change: Callable[[], object]
    connections: int = 32
    at_leader: bool = False

    def __call__(self, agents: Datacenter, seconds: int) -> float:
        """Returns the requests a second. Raises SystemExit unless all succeed."""
        host = agents.servers.leader() if self.at_leader else agents.client.host
        lua = _TRACED.replace("PATH", self.path).replace("DISTINCT", str(self.distinct))
        lua = lua.replace("SEED", str(random.getrandbits(31)))
        return while_changing(
            agents,
            self.change,
            lambda: run_script(host, "/", lua, seconds, self.connections, token=APPLICATION)[0],
        )


def while_changing(
    agents: Datacenter, change: Callable[[], object], load: Callable[[], float]
) -> float:
    """Returns `load()`, and writes `CHANGES_PER_S` changes a second meanwhile."""
    leader = agents.servers.leader()
    writers = 8  # several, so that a slow write delays no other

    async def write(first: int, loading: asyncio.Task[float]) -> None:
        began = time.perf_counter()
        async with session(leader, beside.MASTER) as http:
            for number in itertools.count(first, writers):
                delay_s = began + number / CHANGES_PER_S - time.perf_counter()
                await asyncio.wait([loading], timeout=max(delay_s, 0))
                if loading.done():
                    return
                await http.request("PUT", "/v1/txn", [change()])

    async def run() -> float:
        loading = asyncio.create_task(asyncio.to_thread(load))
        await asyncio.gather(*(write(first, loading) for first in range(writers)))
        return await loading

    return uvloop.run(run())


async def fill_caches(agents: Datacenter) -> None:
    """Fills the caches with responses that no load asks for. `wait` makes the reads differ."""
    put(agents.servers.leader(), "/v1/kv/filler", bytes(500))
    numbers = iter(range(FILLERS))

    async def read() -> None:
        async with session(agents.client.host, APPLICATION) as http:
            for number in numbers:
                path = f"/v1/kv/filler?wait={number + 1}ms"
                for _ in range(3):  # the client stores the second, and the leader the third
                    await http.request("GET", path)

    await asyncio.gather(*(read() for _ in range(32)))
