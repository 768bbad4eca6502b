"""Time from a service's registration with an agent until the catalog has it: ours beside Consul 1.8.7.

    .venv/bin/python -m bench.registration [--rounds 5] [--seconds 2] [--base DIRECTORY]

Each program runs a server and a client. Services are registered with the client, one at a time, and the
server is asked until it lists them. The time therefore includes at least one read. Under load, `wrk`
writes a key through the client as fast as the program allows.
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

from bench import beside

SERVERS, CLIENTS = "127.63.2", "127.63.3"
CONNECTIONS = 32
PAUSE_S = 0.001
WRITES = 'wrk.method = "PUT"\nwrk.body = "hello"\n'


def registration_s(client: str, server: str) -> float:
    """Times the registration of a new service, and removes it again. Raises SystemExit if it fails."""
    name = f"web-{uuid.uuid4().hex}"
    began = time.perf_counter()
    status, body = beside.request(client, "PUT", "/v1/agent/service/register", {"Name": name})
    if status != 200:
        raise SystemExit(f"{client} refused the registration: {status} {body!r}")
    while b'"ServiceID"' not in beside.request(server, "GET", f"/v1/catalog/service/{name}")[1]:
        if time.perf_counter() > began + beside.START_S:
            raise SystemExit(f"{name} did not reach the catalog of {server}")
        time.sleep(PAUSE_S)
    elapsed_s = time.perf_counter() - began
    beside.request(client, "PUT", f"/v1/agent/service/deregister/{name}")
    return elapsed_s


def idle(client: str, server: str, seconds: int) -> list[float]:
    """Returns the times of all registrations of one turn, in seconds."""
    deadline = time.monotonic() + seconds
    times_s = []
    while time.monotonic() < deadline:
        times_s.append(registration_s(client, server))
    return times_s


def loaded(client: str, server: str, seconds: int) -> list[float]:
    """Returns the times of one turn during which keys are written, in seconds."""
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script, ThreadPoolExecutor(1) as pool:
        script.write(WRITES)
        script.flush()
        url = f"http://{client}:{beside.PORT}/v1/kv/load"
        load = pool.submit(beside.wrk, url, seconds + 1, CONNECTIONS, script=script.name)
        time.sleep(0.5)  # The load begins before the turn and ends after it.
        times_s = idle(client, server, seconds)
        load.result()
    return times_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    beside.arguments(parser)
    options = parser.parse_args()
    chosen = beside.programs(options)
    times_s: dict[str, list[float]] = {}
    with beside.servers(chosen, SERVERS, {}) as servers, ExitStack() as stack:
        hosts = {}
        for number, program in enumerate(chosen, 1):
            client, server = f"{CLIENTS}.{number}", servers[program.name].host
            stack.enter_context(beside.agent(program, client, {"retry_join": [server]}))
            beside.until(f"the client of {program.name} joins", partial(beside.leads, client))
            registration_s(client, server)  # The first one opens connections.
            hosts[program.name] = client, server
        for _ in range(options.rounds):
            for what, turn in (("idle", idle), ("under load", loaded)):
                for name, pair in hosts.items():
                    times_s.setdefault(f"{what}, {name}", []).extend(turn(*pair, options.seconds))
    print(f"{'milliseconds':20}{'median':>9}{'99%':>9}{'longest':>9}{'count':>9}")
    for title, times in times_s.items():
        times.sort()
        figures = statistics.median(times), times[len(times) * 99 // 100], times[-1]
        print(f"{title:20}" + "".join(f"{s * 1e3:9.1f}" for s in figures) + f"{len(times):9}")


if __name__ == "__main__":
    main()
