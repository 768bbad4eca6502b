"""Time from a service's registration with an agent until the catalog has it: ours beside Consul 1.8.7.

    .venv/bin/python -m bench.registration [--rounds 5] [--seconds 2] [--base DIRECTORY]

Each program runs a server and a client. Services are registered with the client, one at a time, and the
server is asked until it lists them. The time therefore includes at least one read. Under load, `wrk`
writes a key through the client as fast as the program allows. The column "late" counts services that the
catalog did not have yet when their registration had been answered.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from bench import beside

SERVERS = "127.63.2"
CLIENTS = "127.63.3"
CONNECTIONS = 32
PAUSE_S = 0.001
WRITES = 'wrk.method = "PUT"\nwrk.body = "hello"\n'


class Sample(NamedTuple):
    """One registration."""

    elapsed_s: float
    is_late: bool


def registration(client: str, server: str) -> Sample:
    """Times the registration of a new service, and removes it again. Raises SystemExit if it fails."""
    name = f"web-{uuid.uuid4().hex}"
    began = time.perf_counter()
    status, body = beside.request(client, "PUT", "/v1/agent/service/register", {"Name": name})
    if status != 200:
        raise SystemExit(f"{client} refused the registration: {status} {body!r}")
    is_late = False
    while b'"ServiceID"' not in beside.request(server, "GET", f"/v1/catalog/service/{name}")[1]:
        if time.perf_counter() > began + beside.START_S:
            raise SystemExit(f"{name} did not reach the catalog of {server}")
        is_late = True
        time.sleep(PAUSE_S)
    elapsed_s = time.perf_counter() - began
    beside.request(client, "PUT", f"/v1/agent/service/deregister/{name}")
    return Sample(elapsed_s, is_late)


def idle(client: str, server: str, seconds: int) -> list[Sample]:
    """Returns all registrations of one turn."""
    deadline = time.monotonic() + seconds
    samples = []
    while time.monotonic() < deadline:
        samples.append(registration(client, server))
    return samples


def loaded(client: str, server: str, seconds: int) -> list[Sample]:
    """Returns all registrations of one turn during which keys are written."""
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script, ThreadPoolExecutor(1) as pool:
        script.write(WRITES)
        script.flush()
        url = f"http://{client}:{beside.PORT}/v1/kv/load"
        load = pool.submit(beside.wrk, url, seconds + 1, CONNECTIONS, script=script.name)
        time.sleep(0.5)  # The load begins before the turn and ends after it.
        samples = idle(client, server, seconds)
        load.result()
    return samples


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    beside.arguments(parser)
    options = parser.parse_args()
    chosen = beside.programs(options)
    samples: dict[str, list[Sample]] = {}
    with beside.servers(chosen, SERVERS, {}) as servers, ExitStack() as stack:
        hosts = {}
        for number, program in enumerate(chosen, 1):
            client = f"{CLIENTS}.{number}"
            server = servers[program.name].host
            stack.enter_context(beside.agent(program, client, {"retry_join": [server]}))
            beside.until(partial(beside.leads, client), f"the client of {program.name} joins")
            registration(client, server)  # The first one opens connections.
            hosts[program.name] = client, server
        for _ in range(options.rounds):
            for what, turn in (("idle", idle), ("under load", loaded)):
                for name, pair in hosts.items():
                    samples.setdefault(f"{what}, {name}", []).extend(turn(*pair, options.seconds))
    print(f"{'milliseconds':20}{'median':>9}{'99%':>9}{'longest':>9}{'count':>9}{'late':>9}")
    for title, taken in samples.items():
        times = sorted(sample.elapsed_s for sample in taken)
        counts = f"{len(taken):9}{sum(sample.is_late for sample in taken):9}"
        figures = statistics.median(times), times[len(times) * 99 // 100], times[-1]
        print(f"{title:20}" + "".join(f"{s * 1e3:9.1f}" for s in figures) + counts)


if __name__ == "__main__":
    main()
