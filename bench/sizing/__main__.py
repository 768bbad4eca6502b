"""What one real server needs for 100, 1,000 and 5,000 client agents, which one other process simulates.

    .venv/bin/python -m bench.sizing [--clients 100 1000 5000] [--seconds 60] [--outage 10]

The server is the leader and has all connections, which is the worst case of a datacenter. To measure another
checkout, on both sides, set `PYTHONPATH` to its `src`.
"""

import argparse
import asyncio
import gc
import json
import logging
import math
import random
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from unittest.mock import patch

import uvloop

import proconsul
from bench import beside
from bench.datacenter import secured, write_policy
from bench.http_session import session
from bench.sizing.simulated_client import INSTANCES, SimulatedClient, handshake_step
from proconsul.cluster.server_meta import parse_server
from proconsul.config.load import load_config
from proconsul.dev.waiting import WaitTimeoutError
from proconsul.runtime.open_files import AGENT_FILES, allow_open_files
from proconsul.settings.agent import AgentConfig
from tests.support.certs import TestAuthority
from tests.support.waiting import until

CHECKOUT = Path(proconsul.__file__).parents[2]
"""The server runs the same code as the clients in this process."""
HOST = "127.60.0.1"
RULES = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "read" }'
CHANGES_PER_MINUTE = 0.01
"""The share of all instances."""
STARTS_AT_ONCE = 50
RECOVERY_S_MAX = 300.0
HEADER = """\
| Clients | Instances | CPU, % of a core | Memory, MiB | Delay of a change: median, ms | p99, ms \
| Recovery, s | CPU in recovery, s | Peak memory in recovery, MiB \
| Dials of each client | Clients' CPU in recovery, s |
|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|"""


async def register_clients(
    config: AgentConfig, count: int, group: asyncio.TaskGroup
) -> list[SimulatedClient]:
    """Returns the clients once all have registered their instances at the server at `HOST`."""
    write_policy(HOST, "services", RULES)
    members = beside.request(HOST, "GET", "/v1/agent/members", token=beside.MASTER)[1]
    server = parse_server("server", HOST, json.loads(members)[0]["Tags"])

    async def start(number: int) -> SimulatedClient:
        permissions = {"NodeIdentities": [{"NodeName": f"n{number}", "Datacenter": "dc1"}],
                       "Policies": [{"Name": "services"}]}  # fmt: skip
        async with session(HOST, beside.MASTER) as http:
            token = json.loads((await http.request("PUT", "/v1/acl/token", permissions)).body)
        client = SimulatedClient(config, number, count, token["SecretID"])
        await client.register(server, group)
        return client

    clients = []
    for first in range(0, count, STARTS_AT_ONCE):
        clients += await asyncio.gather(*map(start, range(count)[first : first + STARTS_AT_ONCE]))
    return clients


async def start_clients(
    config: AgentConfig, count: int, group: asyncio.TaskGroup, delays_s: list[float]
) -> list[SimulatedClient]:
    """Returns the clients once all have registered their instances and watch others."""
    began = time.monotonic()
    clients = await register_clients(config, count, group)
    for first in range(0, count, STARTS_AT_ONCE):
        batch = clients[first : first + STARTS_AT_ONCE]
        for client in batch:
            client.watch(group, delays_s.append)
        await until_current(batch, began)
    return clients


async def until_current(clients: Sequence[SimulatedClient], since: float) -> None:
    """Waits until the server has confirmed all views after `since`. Raises WaitTimeoutError."""
    deadline = time.monotonic() + RECOVERY_S_MAX
    for client in clients:
        await until(partial(client.is_current, since), "", deadline - time.monotonic(), 0.05)


async def churn(clients: Sequence[SimulatedClient], seconds: float) -> int:
    """Changes random instances. Returns how many changes the watches must see."""
    watchers = Counter(name for client in clients for name in client.watched)
    changes = math.ceil(len(clients) * INSTANCES * CHANGES_PER_MINUTE * seconds / 60)
    expected = 0
    for client in random.sample(clients, changes):
        service = random.choice(client.services)
        client.change(service)
        expected += watchers[service]
        await asyncio.sleep(seconds / changes)
    return expected


async def recover(
    clients: Sequence[SimulatedClient],
    process: ExitStack,
    run_server: Callable[[], AbstractContextManager[beside.Running]],
    outage_s: float,
) -> None:
    """Kills the server in `process`, starts it again, and prints the rest of the row.

    The clients keep running. Gossip does not miss the server, so they have to find it by themselves.
    """
    dials_before = sum(client.dials for client in clients)
    process.close()
    await asyncio.sleep(outage_s)
    began = time.monotonic()
    own_cpu_s = time.process_time()
    server = process.enter_context(run_server())
    try:
        await until(lambda: asyncio.to_thread(beside.leads, HOST), "", RECOVERY_S_MAX, 0.1)
        for client in clients:  # A restarted server causes a comparison with the catalog.
            client.sync.server_joined()
        await until_current(clients, began)
        recovery = f"{time.monotonic() - began:.0f}"
    except WaitTimeoutError:
        recovery = f"more than {time.monotonic() - began:.0f}"
    dials = sum(client.dials for client in clients) - dials_before
    row = [server.cpu_s(), server.memory_mib("VmHWM")]
    row += [dials / len(clients), time.process_time() - own_cpu_s]
    print(f"| {recovery}", *(f"| {value:,.0f}" for value in row), "|", flush=True)


async def measure(
    count: int, seconds: float, outage_s: float, directory: Path, process: ExitStack
) -> None:
    """Prints the row for `count` clients. The server runs in `process`."""
    authority = TestAuthority(directory)
    role = {"server": True, "bootstrap": True, "node_name": "server", "data_dir": str(directory),
            **secured(authority.server("server", "dc1"))}  # fmt: skip
    run_server = partial(beside.agent, beside.ours("ours", CHECKOUT), HOST, role)
    server = process.enter_context(run_server())
    beside.until(partial(beside.leads, HOST), "the server leads")
    (directory / "client.json").write_text(json.dumps(secured(authority.client("dc1"))))
    flags = ["-config-file", f"{directory}/client.json", "-bind", HOST, "-data-dir", str(directory)]
    delays_s: list[float] = []
    async with asyncio.TaskGroup() as group:
        clients = await start_clients(load_config(flags).config, count, group, delays_s)
        began = time.monotonic()
        before_s = server.cpu_s()
        expected = await churn(clients, seconds)
        load = (server.cpu_s() - before_s) / (time.monotonic() - began)
        await asyncio.to_thread(
            beside.until, lambda: len(delays_s) == expected, "all changes arrive"
        )
        percentiles = statistics.quantiles(delays_s, n=100, method="inclusive")
        row = [count, count * INSTANCES, 100 * load, server.memory_mib()]
        row += [percentiles[49] * 1e3, percentiles[98] * 1e3]
        print(*(f"| {value:,.0f}" for value in row), end=" ", flush=True)
        await recover(clients, process, run_server, outage_s)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()


@patch("proconsul.net.tls.handshake_step", handshake_step)
def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, nargs="+", default=[100, 1000, 5000])
    parser.add_argument("--seconds", type=float, default=60, help="of the steady load")
    parser.add_argument("--outage", type=float, default=10, help="seconds without the server")
    options = parser.parse_args()
    allow_open_files(AGENT_FILES)
    logging.disable()
    gc.disable()  # A collection here would pause thousands of clients together, which real ones never do.
    print(f"Measuring {CHECKOUT}\n\n{HEADER}")
    for count in options.clients:
        with tempfile.TemporaryDirectory() as directory, ExitStack() as process:
            uvloop.run(measure(count, options.seconds, options.outage, Path(directory), process))
        gc.collect()


if __name__ == "__main__":
    main()
