"""What one replicated change costs a primary and a secondary with 50 and with 2,000 rows, beside Consul.

Each kind of rows gets new datacenters of one real server each, with ACLs that deny by default. The changes
create, update and delete random rows in turn. A cost is the mean CPU time of a process, less its idle use.

In one run on two cores, a replicated change cost each side 3 to 5 ms at both sizes. The next change after
2,000 entries arrived after 0.3 s.
"""

import json
import random
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from copy import replace
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any, NamedTuple

from bench import beside
from bench.datacenter import write_policy
from bench.sites.compared import programs
from bench.sites.figure import Figure

FEW = 50
MANY = 2000
CHANGES = 18
PERIOD_S = 1.2
"""The time between two changes in one primary. Consul replicates at most once a second."""
WINDOW_S = 30.0
"""It has the changes and the work that follows them, and each of the servers' inspections once."""
LAG_S_MAX = 10
WRITERS = 8


@dataclass(frozen=True, slots=True)
class _Kind:
    """How the HTTP API writes one kind of rows. `fields(name, version)` returns a row."""

    title: str
    path: str
    fields: Callable[[str, str], dict[str, Any]]
    id_field: str = "ID"
    create_method: str = "PUT"

    def write(self, host: str, name: str, path: str = "") -> str:
        """Creates a row, or updates the one at `path`. Returns the path of the row."""
        row = self.fields(name, f"{random.getrandbits(64):x}")
        if not self.id_field:
            _request(host, "PUT", self.path, row)
            return f"{self.path}/{row['Kind']}/{name}"
        if path:
            _request(host, "PUT", path, row)
            return path
        created = json.loads(_request(host, self.create_method, self.path, row))
        return f"{self.path}/{created[self.id_field]}"


def _entry(name: str, version: str) -> dict[str, Any]:
    return {"Kind": "service-defaults", "Name": name, "Protocol": "http", "ExternalSNI": version}


def _intention(name: str, version: str) -> dict[str, Any]:
    return {"SourceName": "web", "DestinationName": name, "Action": "allow", "Description": version}


def _policy(name: str, version: str) -> dict[str, Any]:
    return {"Name": name, "Rules": f'key_prefix "{version}" {{ policy = "write" }}'}


def _role(name: str, version: str) -> dict[str, Any]:
    return {"Name": name, "Description": version, "Policies": [{"Name": "linked"}]}


def _token(name: str, version: str, *, is_local: bool = False) -> dict[str, Any]:
    return {"Description": name + version, "Policies": [{"Name": "linked"}], "Local": is_local}


ENTRY = _Kind("config entry", "/v1/config", _entry, id_field="")
TOKEN = _Kind("token", "/v1/acl/token", _token, id_field="AccessorID")
LOCAL_TOKEN = replace(TOKEN, title="local token", fields=partial(_token, is_local=True))
KINDS = (
    ENTRY,
    _Kind("intention", "/v1/connect/intentions", _intention, create_method="POST"),
    _Kind("policy", "/v1/acl/policy", _policy),
    _Kind("role", "/v1/acl/role", _role),
    TOKEN,
)


class _Cost(NamedTuple):
    primary_ms: float
    secondary_ms: float

    def __str__(self) -> str:
        return f"{self.primary_ms:.1f}, {self.secondary_ms:.1f}"


@dataclass(slots=True)
class _Pair:
    """A primary and its secondary."""

    primary: beside.Running
    secondary: beside.Running
    paths: dict[str, str] = field(default_factory=dict)
    """The rows that `change` may choose, by name."""

    def fill(self, kind: _Kind, count: int) -> float:
        """Writes rows concurrently, and then one more. Returns the lag of that one in seconds."""
        names = [f"row-{number}" for number in range(count - 1)]
        with ThreadPoolExecutor(WRITERS) as pool:
            paths = pool.map(partial(kind.write, self.primary.host), names)
            self.paths = dict(zip(names, paths, strict=True))
        return self.lag_s(kind)

    def lag_s(self, kind: _Kind) -> float:
        """Creates a row, and returns the time until the secondary has it."""
        path = kind.write(self.primary.host, f"last-{time.time_ns()}")
        began = time.monotonic()
        beside.until(
            partial(_has, self.secondary.host, path), f"the {kind.title} arrives", timeout_s=600
        )
        return time.monotonic() - began

    def change(self, kind: _Kind, number: int) -> None:
        """Creates, updates or deletes a row, depending on the number."""
        name = random.choice(list(self.paths)) if number % 3 else f"new-{number}"
        if number % 3 == 2:
            _request(self.primary.host, "DELETE", self.paths.pop(name))
        else:
            self.paths[name] = kind.write(self.primary.host, name, self.paths.get(name, ""))


def measure() -> Iterator[Figure]:
    """Yields the figures of each kind."""
    for kind in KINDS:
        yield from _figures(kind)


def _figures(kind: _Kind) -> Iterator[Figure]:
    chosen = programs()
    consul = chosen[1].title()
    sizes = list(product(chosen, (FEW, MANY)))
    with ExitStack() as stack:
        pairs = [
            stack.enter_context(_pair(program, f"127.64.{number}"))
            for number, (program, _) in enumerate(sizes, 1)
        ]
        lags_s = [pair.fill(kind, rows) for pair, (_, rows) in zip(pairs, sizes, strict=True)]
        if kind is ENTRY:
            yield Figure(
                f"Lag of the next change after {MANY:,} entries",
                f"{lags_s[1]:.1f} s. {consul}: {lags_s[3]:.1f}",
                f"Under {LAG_S_MAX} s",
                lags_s[1] < LAG_S_MAX,
            )
        few, many, consul_few, consul_many = _costs(pairs, kind)
        assert all(pair.lag_s(kind) < LAG_S_MAX for pair in pairs), "a secondary has fallen behind"
        yield Figure(
            f"CPU for one {kind.title} of {MANY:,}: primary, secondary",
            f"{many} ms ({few} with {FEW}). {consul}: {consul_many} ({consul_few})",
            f"At most twice the cost with {FEW}",
            all(large <= 2 * small for large, small in zip(many, few, strict=True)),
        )
        if kind is TOKEN:
            for pair in pairs:
                pair.paths = {}
                pair.change(LOCAL_TOKEN, 3 * CHANGES)
            _, local, _, consul_local = _costs(pairs, LOCAL_TOKEN)
            yield Figure(
                f"CPU for a local token, beside {MANY:,} global ones",
                f"{local} ms. {consul}: {consul_local}",
                "No work in a secondary: under a fifth of a global token's, which is the noise",
                local.secondary_ms < many.secondary_ms / 5,
            )


def _costs(pairs: Sequence[_Pair], kind: _Kind) -> list[_Cost]:
    """Compares a window with changes and an idle one.

    The history and the findings follow a change seconds later. If short periods with and without a change
    alternated, that work would fall into both, and the difference would hide it.
    """
    agents = [agent for pair in pairs for agent in (pair.primary, pair.secondary)]

    def used_s(changes: int) -> list[float]:
        before = [agent.cpu_s() for agent in agents]
        began = time.monotonic()
        for turn, (number, pair) in enumerate(product(range(changes), pairs), 1):
            pair.change(kind, number)
            time.sleep(max(0, began + turn * PERIOD_S / len(pairs) - time.monotonic()))
        time.sleep(max(0, began + WINDOW_S - time.monotonic()))
        return [agent.cpu_s() - earlier for agent, earlier in zip(agents, before, strict=True)]

    time.sleep(WINDOW_S - CHANGES * PERIOD_S)
    windows = zip(used_s(CHANGES), used_s(0), strict=True)
    means_ms = [(busy_s - idle_s) / CHANGES * 1e3 for busy_s, idle_s in windows]
    costs = list(map(_Cost, means_ms[::2], means_ms[1::2], strict=False))
    print(f"  {kind.title}: {'; '.join(map(str, costs))}", file=sys.stderr)
    return costs


@contextmanager
def _pair(program: beside.Program, network: str) -> Iterator[_Pair]:
    common = {
        "server": True,
        "bootstrap": True,
        "primary_datacenter": "dc1",
        "connect": {"enabled": True},
        "performance": {"raft_multiplier": 1},
        "ports": {"dns": -1},
    }
    tokens = {"agent": beside.MASTER, "replication": beside.MASTER}
    acl = beside.ACL["acl"] | {"tokens": tokens, "enable_token_replication": True}
    joining = {"retry_join_wan": [f"{network}.1"], "retry_interval_wan": "1s"}
    with beside.agent(program, f"{network}.1", common | beside.ACL) as primary:
        write_policy(primary.host, "linked", 'node_prefix "" { policy = "read" }')
        config = common | joining | {"datacenter": "dc2", "acl": acl}
        with beside.agent(program, f"{network}.2", config) as secondary:
            pair = _Pair(primary, secondary)
            pair.lag_s(TOKEN)
            yield pair


def _has(host: str, path: str) -> bool:
    return beside.request(host, "GET", f"{path}?stale", b"", token=beside.MASTER)[0] == 200


def _request(host: str, method: str, path: str, body: object = b"") -> bytes:
    status, response = beside.request(host, method, path, body, token=beside.MASTER)
    if status != 200:
        raise OSError(f"{method} {path} at {host}: {status} {response!r}")
    return response
