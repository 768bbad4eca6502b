"""Looks for leaks: mixed load, while services, nodes, keys and tokens with ever-new names come and go.

    make endurance [ARGS="--minutes 120"]

It prints the memory and the file descriptors of each agent, and fails if they still grow in the last third
of the run, or if a request fails. The load has a fixed rate, so the machine need not be quiet.

A run under an hour proves nothing: tombstones, unused certificates and views stay for up to 20 minutes.
"""

import argparse
import asyncio
import json
import random
import statistics
import sys
import time
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import dnslib
import uvloop

from bench import beside, dns
from bench.datacenter import APPLICATION, SERVICES, Datacenter, check, datacenter
from bench.http_session import session
from proconsul.acl.remote_rows import TOKENS_MAX
from proconsul.acl.resolver import POLICIES_MAX

AGENTS = ("Server 1", "Server 2", "Server 3", "Client")
PERIODS = 6
SAMPLES = 20
"""A period's figure is the median of so many samples."""
GROWTH_PER_HOUR_MAX = 0.045
"""This is 3% in the last third of two hours. It is a rate, so that a shorter run is no easier to pass."""
FILES_SLACK = 5
WATCHES = 100
KEYS = 1000
"""Few enough for the caches to fill in the first period."""

type Usage = tuple[float, float]
"""Memory in MiB, and file descriptors."""


async def read(agents: Datacenter) -> None:
    """Reads a key and two services on a new connection, and asks DNS for a name that may not exist."""
    host = agents.client.host
    service = partial(random.randrange, SERVICES)
    async with session(host, APPLICATION) as http:
        await http.request("GET", f"/v1/kv/k{random.randrange(KEYS)}")
        await http.request("GET", f"/v1/health/service/s{service()}")
        await http.request("GET", f"/v1/health/service/s{service()}?passing&stale")
    name = uuid.uuid4() if random.random() < 0.05 else f"s{service()}"
    question = dnslib.DNSRecord.question(f"{name}.service.consul")
    await asyncio.to_thread(question.send, host, dns.PORT, timeout=10)


async def write(agents: Datacenter) -> None:
    """Changes a key and a watched service."""
    async with session(agents.client.host, beside.MASTER) as http:
        await http.request("PUT", f"/v1/kv/k{random.randrange(KEYS)}", time.time())
        await http.request("PUT", "/v1/txn", [check(random.randrange(WATCHES), 0, time.ctime())])


async def watch(service: int, agents: Datacenter) -> None:
    """Waits for the next change of a service."""
    path = f"/v1/health/service/s{service}"
    async with session(agents.client.host, APPLICATION) as http:
        response = await http.request("GET", path)
        await http.request("GET", f"{path}?index={response.index}&wait=30s")


async def deploy(agents: Datacenter) -> None:
    """Runs a service with a new name and its own token, abandons a watch of it, and removes both."""
    name = f"job-{uuid.uuid4()}"
    host = agents.client.host
    async with session(host, beside.MASTER) as operator:
        identity = {"ServiceIdentities": [{"ServiceName": name}]}
        token = json.loads((await operator.request("PUT", "/v1/acl/token", identity)).body)
        await asyncio.sleep(1)  # Followers must know the token.
        async with session(host, token["SecretID"]) as job:
            service = {"Name": name, "Check": {"TTL": "1m", "Status": "passing"}}
            await job.request("PUT", "/v1/agent/service/register", service)
            path = f"/v1/health/service/{name}?stale"
            response = await job.request("GET", path)
            with suppress(TimeoutError):
                await asyncio.wait_for(job.request("GET", f"{path}&index={response.index}"), 0.5)
        await operator.request("PUT", f"/v1/agent/service/deregister/{name}")
        await operator.request("DELETE", f"/v1/acl/token/{token['AccessorID']}")


async def replace_node(agents: Datacenter) -> None:
    """Registers a node, a mesh service, its defaults and a lock under a new name, and removes them."""
    name = f"job-{uuid.uuid4()}"
    proxy = {"Kind": "connect-proxy", "Port": 21000, "Proxy": {"DestinationServiceName": name}}
    async with session(agents.client.host, beside.MASTER) as http:
        await http.request("PUT", "/v1/config", {"Kind": "service-defaults", "Name": name})
        for service in ({"Service": name}, {"Service": f"{name}-proxy", **proxy}):
            node = {"Node": name, "Address": "127.0.0.1", "Service": service}
            await http.request("PUT", "/v1/catalog/register", node)
        created = await http.request("PUT", "/v1/session/create", {"TTL": "1m"})
        lock = json.loads(created.body)["ID"]
        await http.request("PUT", f"/v1/kv/{name}?acquire={lock}")
        # A response is cached at its second request.
        for path in ("kv", "catalog/node", "health/connect", "discovery-chain") * 2:
            await http.request("GET", f"/v1/{path}/{name}")
        await http.request("GET", f"/v1/health/service/{name}?cached")
        await http.request("GET", f"/v1/agent/connect/ca/leaf/{name}")
        await http.request("PUT", f"/v1/session/destroy/{lock}")
        await http.request("DELETE", f"/v1/kv/{name}")
        await http.request("PUT", "/v1/catalog/deregister", {"Node": name})
        await http.request("DELETE", f"/v1/config/service-defaults/{name}")


async def crash(agents: Datacenter) -> None:
    """Starts another client agent, and kills it while it has views."""
    host = f"{agents.client.host}0"
    config = agents.client_config | {"node_name": "visitor", "node_id": str(uuid.UUID(int=1))}
    with beside.agent(beside.ours("ours", beside.ROOT), host, config):
        await asyncio.to_thread(beside.until, partial(beside.leads, host), "a client joins")
        async with session(host, APPLICATION) as http:
            for service in random.sample(range(SERVICES), 20) * 3:
                await http.request("GET", f"/v1/health/service/s{service}?stale")


async def fill_token_caches(agents: Datacenter) -> None:
    """Uses and deletes as many tokens as the caches hold. The load would take three hours to fill them."""
    numbers = iter(range(TOKENS_MAX))

    async def use_tokens() -> None:
        async with session(agents.servers.leader(), beside.MASTER) as operator:
            for number in numbers:
                identity = {"ServiceIdentities": [{"ServiceName": f"job-{uuid.uuid4()}"}]}
                token = json.loads((await operator.request("PUT", "/v1/acl/token", identity)).body)
                await asyncio.sleep(0.2)  # Followers must know the token.
                for agent in agents.agents if number < 2 * POLICIES_MAX else [agents.client]:
                    with suppress(OSError):
                        async with session(agent.host, token["SecretID"]) as job:
                            await job.request("GET", "/v1/agent/services")
                await operator.request("DELETE", f"/v1/acl/token/{token['AccessorID']}")

    await asyncio.gather(*(use_tokens() for _ in range(50)))


type Action = Callable[[Datacenter], Awaitable[None]]
ACTIONS: list[tuple[str, Action, float]] = [
    ("reads", read, 0.1),
    ("writes", write, 0.5),
    *[("deployments", deploy, 2.0)] * 2,
    ("nodes", replace_node, 1.0),
    ("crashes", crash, 120.0),
    *(("watches", partial(watch, service), 1.0) for service in range(WATCHES)),
]
"""Each is repeated with this interval in seconds."""


def usage(agent: beside.Running) -> Usage:
    """Counts anonymous memory only, because the kernel can drop the mapped pages of the Raft log."""
    return agent.memory_mib("RssAnon"), len([*Path(f"/proc/{agent.pid}/fd").iterdir()])


async def run(agents: Datacenter, seconds: float, counts: Counter[str]) -> list[list[Usage]]:
    """Returns the usage of each agent in each period, and prints it. Counts the actions and failures."""

    async def repeat(name: str, action: Action, interval_s: float) -> None:
        while True:
            due = time.monotonic() + interval_s
            try:
                await asyncio.wait_for(action(agents), 2 * beside.START_S)
                counts[name] += 1
            except OSError as error:
                counts["failures"] += 1
                print(f"{time.ctime()}: {name}: {error!r}", file=sys.stderr)
            await asyncio.sleep(due - time.monotonic())

    periods = []
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(repeat(*action)) for action in ACTIONS]
        for period in range(1, PERIODS + 1):
            periods.append(await _median_usage(agents, seconds / PERIODS))
            cells = " | ".join(f"{mib:.1f} MiB, {files:.0f}" for mib, files in periods[-1])
            print(f"| {period * seconds / PERIODS / 60:g} | {cells} |", flush=True)
        for task in tasks:
            task.cancel()
    return periods


async def _median_usage(agents: Datacenter, seconds: float) -> list[Usage]:
    samples: dict[beside.Running, list[Usage]] = {agent: [] for agent in agents.agents}
    for _ in range(SAMPLES):
        await asyncio.sleep(seconds / SAMPLES)
        for agent, taken in samples.items():
            taken.append(usage(agent))
    columns = (zip(*taken, strict=True) for taken in samples.values())
    return [(statistics.median(mib), statistics.median(files)) for mib, files in columns]


def print_verdicts(periods: list[list[Usage]], minutes: float) -> bool:
    """Prints each agent's growth in the last third of the run. Returns True if all have levelled off."""
    hours = minutes / 60 * 2 / PERIODS
    verdicts = []
    for name, (mib, files), (last_mib, last_files) in zip(
        AGENTS, periods[-3], periods[-1], strict=True
    ):
        is_level = (
            last_mib / mib - 1 <= GROWTH_PER_HOUR_MAX * hours and last_files <= files + FILES_SLACK
        )
        print(
            f"{name} {'has levelled off' if is_level else 'still grows'}: {last_mib / mib - 1:+.1%},"
            f" {(last_mib - mib) / hours:+.1f} MiB an hour, {last_files - files:+.0f} file descriptors"
        )
        verdicts.append(is_level)
    return all(verdicts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--network", default="127.59.1", help="the agents are at its .1 and so on")
    parser.add_argument("--cold", action="store_true", help="do not fill the token caches first")
    options = parser.parse_args()
    counts = Counter(failures=0)
    with datacenter(beside.ours("ours", beside.ROOT), options.network, mesh=True) as agents:
        if not options.cold:
            uvloop.run(fill_token_caches(agents))
        print(f"| Until minute | {' | '.join(AGENTS)} |\n|---|---|---|---|---|")
        periods = uvloop.run(run(agents, options.minutes * 60, counts))
    print(", ".join(f"{count:,} {name}" for name, count in counts.most_common()))
    if not print_verdicts(periods, options.minutes):
        raise SystemExit("endurance: an agent still grows")
    if counts["failures"]:
        raise SystemExit("endurance: requests failed")


if __name__ == "__main__":
    main()
