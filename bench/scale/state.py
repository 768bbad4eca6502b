"""The cost of many keys and service instances, measured over HTTP at one real, durable server.

The server is filled by transactions up to each size in turn. Memory is the PSS of the whole process
after the filling. Times of requests are medians over one connection, and include the client's share.
Every read follows a write to the data that it reads, so that no cache can answer it. After saving a
snapshot, the server is killed, and the restart lasts until it answers a consistent read.
"""

import base64
import json
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

from bench import beside
from bench.scale.agents import connect, fetch, memory_mb, wait_for
from bench.transactions import transactions

_HOST = "127.17.0.1"
_WRITERS = 4
_SAMPLES = 100
_SCAN_SAMPLES = 3
_VALUE = base64.b64encode(b"1234567890" * 10).decode()
_GROUP = 10
"""Keys per folder, instances per node, and instances per service other than `web`."""

type Operations = Callable[[int, int], Iterator[dict[str, object]]]
"""(number, version) -> the operations that write this version of a key or an instance."""
type Read = tuple[str, Callable[[int], str]]
"""A label, and a function from the number of a key or an instance to a path that reads it."""


def keys(sizes: Sequence[int]) -> list[dict[str, float]]:
    """Returns the figures for each number of keys. Values have 100 bytes."""
    point = "read one key, ms", lambda number: f"/v1/kv/{_key(number)}"
    scan = "list all keys, ms", lambda _: "/v1/kv/?keys"
    return _grow(sizes, _key_operations, point, scan)


def instances(sizes: Sequence[int]) -> list[dict[str, float]]:
    """Returns the figures for each number of instances, which must be a multiple of 100.

    Every instance has a check. A tenth of them belong to `web`, the others to services of ten.
    """
    point = "health of 10 instances, ms", lambda number: f"/v1/health/service/{_service(number)}"
    scan = "health of a tenth of all, ms", lambda _: "/v1/health/service/web"
    return _grow(sizes, _instance_operations, point, scan)


def _key(number: int) -> str:
    return f"config/{number // _GROUP}/setting-{number % _GROUP}"


def _key_operations(number: int, version: int) -> Iterator[dict[str, object]]:
    yield {"KV": {"Verb": "set", "Key": _key(number), "Value": _VALUE, "Flags": version}}


def _service(number: int) -> str:
    node, place = divmod(number, _GROUP)
    return f"service-{node // _GROUP}-{place}" if place else "web"


def _instance_operations(number: int, version: int) -> Iterator[dict[str, object]]:
    node = f"node-{number // _GROUP}"
    service = _service(number)
    if number % _GROUP == 0:
        address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        yield {"Node": {"Verb": "set", "Node": {"Node": node, "Address": address}}}
    yield {"Service": {"Verb": "set", "Node": node, "Service": {
        "ID": service, "Service": service, "Port": 8000, "Meta": {"version": str(version)},
    }}}  # fmt: skip
    yield {"Check": {"Verb": "set", "Check": {
        "Node": node, "CheckID": service, "Name": "answers", "Status": "passing", "ServiceID": service,
    }}}  # fmt: skip


def _grow(
    sizes: Sequence[int], operations: Operations, point: Read, scan: Read
) -> list[dict[str, float]]:
    results = []
    with tempfile.TemporaryDirectory() as data_dir, ExitStack() as running:
        program = beside.ours("ours", beside.ROOT)
        config = {"server": True, "bootstrap": True, "node_name": "s1", "data_dir": data_dir}
        server = running.enter_context(beside.agent(program, _HOST, config))
        wait_for(_HOST, "/v1/catalog/nodes?consistent")
        for filled, size in zip((0, *sizes), sizes, strict=False):
            _fill(operations, filled, size)
            figures = {"memory of the server, MB": memory_mb(server)}
            figures |= _requests(size, operations, point, scan)
            running.close()
            began = time.perf_counter()
            server = running.enter_context(beside.agent(program, _HOST, config))
            wait_for(_HOST, f"{point[1](size - 1)}?consistent", lambda body: bool(json.loads(body)))
            results.append(figures | {"restart, s": time.perf_counter() - began})
    return results


def _fill(operations: Operations, start: int, stop: int) -> None:
    """Writes the numbers from `start` to `stop`. A group has one writer, so that its node comes first."""

    def write(groups: range) -> None:
        numbers = (number for first in groups for number in range(first, first + _GROUP))
        pending = (operation for number in numbers for operation in operations(number, 0))
        with closing(connect(_HOST)) as connection:
            for batch in transactions(pending):
                fetch(connection, "PUT", "/v1/txn", json.dumps(batch).encode())

    groups = range(start, stop, _GROUP)
    with ThreadPoolExecutor(_WRITERS) as pool:
        list(pool.map(write, [groups[writer::_WRITERS] for writer in range(_WRITERS)]))


def _requests(size: int, operations: Operations, point: Read, scan: Read) -> dict[str, float]:
    # Odd numbers are never instances of `web`, and 0 always is one.
    samples = [(number | 1, point) for number in range(0, size, size // _SAMPLES)]
    samples += [(0, scan)] * _SCAN_SAMPLES
    times_ms: dict[str, list[float]] = {}
    with closing(connect(_HOST)) as connection:
        for version, (number, (label, path)) in enumerate(samples, size):
            change = json.dumps(list(operations(number, version))).encode()
            write_ms = _time_ms(connection, "PUT", "/v1/txn", change)
            times_ms.setdefault("durable write, ms", []).append(write_ms)
            times_ms.setdefault(label, []).append(_time_ms(connection, "GET", path(number)))
        snapshot_s = _time_ms(connection, "GET", "/v1/snapshot") / 1e3
    medians = {label: statistics.median(times) for label, times in times_ms.items()}
    return medians | {"save a snapshot, s": snapshot_s}


def _time_ms(connection: HTTPConnection, method: str, path: str, body: bytes = b"") -> float:
    began = time.perf_counter()
    fetch(connection, method, path, body)
    return (time.perf_counter() - began) * 1e3
