"""A large datacenter on one server: its memory, the restore of a snapshot, and a restart after SIGKILL.

    make bench NAME=large [CONSUL=path] [ARGS="--nodes 5000"]

For each node there are 10 instances with a check each, and 40 keys of 100 bytes. The nodes are rows of the
catalog and run no agents; `bench.sizing` measures the load of agents. Each program restores its own snapshot
into a new server. Each figure is one measurement, and a restart includes the election.
"""

import argparse
import base64
import json
import random
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack

from bench import beside
from bench.mesh_support import Agent
from bench.table.figures import Row, markdown
from bench.table.quorum import transact
from bench.transactions import TxnOperation

HOST = "127.59.2.1"
SERVER = {"server": True, "bootstrap": True}
INSTANCES_PER_NODE = 10
KEYS_PER_NODE = 40
VALUE_BYTES = 100
TIMEOUT_S = 600


def _operations(nodes: int) -> Iterator[TxnOperation]:
    """Yields the writes. There are as many services as nodes."""
    values = random.Random(1)
    for number in range(nodes):
        node = {"Node": f"n{number}"}
        address = f"10.1.{number >> 8}.{number & 255}"
        yield {"Node": {"Verb": "set", "Node": node | {"Address": address}}}
        for instance in range(INSTANCES_PER_NODE):
            name = f"s{(number + instance) % nodes}"
            service = {"Service": name, "ID": name, "Port": 80, "Tags": ["a", "b"]}
            service["Meta"] = {"version": "1.2.3"}
            check = {"CheckID": name, "Name": name, "ServiceID": name, "Status": "passing"}
            yield {"Service": {"Verb": "set", **node, "Service": service}}
            yield {"Check": {"Verb": "set", "Check": node | check}}
        for key in range(KEYS_PER_NODE):
            value = base64.b64encode(values.randbytes(VALUE_BYTES)).decode()
            yield {"KV": {"Verb": "set", "Key": f"data/{number}/{key}", "Value": value}}


def _request(method: str, path: str, body: bytes | None = None) -> bytes:
    request = urllib.request.Request(f"http://{HOST}:{beside.PORT}/v1/{path}", body, method=method)
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        return response.read()


def _wait_for_write() -> None:
    beside.until(lambda: beside.leads(HOST), "the server accepts a write", timeout_s=TIMEOUT_S)


def _verify(nodes: int) -> None:
    keys = len(json.loads(_request("GET", "kv/data/?keys")))
    checks = json.loads(_request("GET", "health/state/passing"))
    instances = sum(bool(check["ServiceID"]) for check in checks)
    if (keys, instances) != (nodes * KEYS_PER_NODE, nodes * INSTANCES_PER_NODE):
        raise SystemExit(f"data was lost: {keys} keys and {instances} instances are left")


def measure(program: beside.Program, nodes: int) -> Iterator[tuple[str, float]]:
    """Yields figures with their labels. Raises SystemExit or OSError if the server fails or loses data."""
    with ExitStack() as stack:
        server = Agent(stack, HOST, SERVER, program)
        _wait_for_write()
        transact(HOST, _operations(nodes))
        yield "Resident memory after the writes, MB", server.memory_mb()
        began = time.monotonic()
        snapshot = _request("GET", "snapshot")
        yield "Saving a snapshot, s", time.monotonic() - began
    with ExitStack() as stack:
        server = Agent(stack, HOST, SERVER, program)
        _wait_for_write()
        began = time.monotonic()
        _request("PUT", "snapshot?foreign", snapshot)  # the wait has written a key
        _wait_for_write()
        yield "Restore until the first write, s", time.monotonic() - began
        yield "Resident memory after the restore, MB", server.memory_mb()
        began = time.monotonic()
        server.restart()
        _wait_for_write()
        yield "Restart until the first write, s", time.monotonic() - began
        yield "CPU time of the restart, s", server.cpu_s()
        yield "Resident memory after the restart, MB", server.memory_mb()
        _verify(nodes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    beside.program_arguments(parser)
    parser.add_argument("--nodes", type=int, default=5000, help="at least 10")
    options = parser.parse_args()
    programs = beside.programs(options)
    nodes = options.nodes
    rows: dict[str, Row] = {}
    for program in programs:
        for label, value in measure(program, nodes):
            print(f"{program.name}: {label}: {value:.1f}", flush=True)
            rows.setdefault(label, Row(label, less_is_better=True)).add(program.name, value)
    print(
        f"\n{nodes:,} nodes, {nodes * INSTANCES_PER_NODE:,} instances, {nodes * KEYS_PER_NODE:,} keys"
    )
    print(markdown(list(rows.values()), {program.name: program.title() for program in programs}))


if __name__ == "__main__":
    main()
