"""What 2,000 global tokens cost the primary of 100 branches of real agents in the simulation.

`SITES` and `TOKENS` in the environment change these numbers. Every branch gets every token, which is the
most expensive case. The CPU time includes TLS and the simulated network's share of sending.

In one run, the objects of the primary's agent took 90 MB, and an idle branch caused 157 B/s.
"""

import gc
import os
import sys
import time
from collections.abc import Iterator, Sequence
from statistics import median
from types import FunctionType, ModuleType

from msgspec import Raw, Struct
from msgspec.structs import astuple

from bench.sites.figure import Figure
from proconsul.state.table import TOKENS
from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.machine import Machine
from tests.support.simulation.many_sites import add_hub, add_sites, mean_usage
from tests.support.simulation.record_costs import measured
from tests.support.simulation.replicas import server_of
from tests.support.simulation.wan_meter import WanMeter

POLICIES = 20
REPEATS = 5
WINDOW_S = 3
"""A token must reach all branches in this time. The CPU time of an idle window is subtracted."""
SETTLE_S = 140
"""Within this time, unused connections close."""
IDLE_S = 320
"""Each blocking query of replication returns once in this time."""


def measure() -> Iterator[Figure]:
    """Yields the figures of one federation."""
    branches = [f"dc{number}" for number in range(2, int(os.environ.get("SITES", "100")) + 2)]
    tokens = int(os.environ.get("TOKENS", "2000"))
    situation = f"{len(branches)} simulated branches and {tokens:,} tokens"
    with simulate() as federation, WanMeter(federation.network).installed() as meter:
        add_hub(federation)
        hub = federation.server()
        for number in range(POLICIES):
            rules = f'key_prefix "team-{number}/" {{ policy = "write" }}'
            hub.put("/v1/acl/policy", {"Name": f"team-{number}", "Rules": rules})
        for number in range(tokens):
            last = _create_token(hub, number)
        alone_mb = _reachable_mb(hub)
        add_sites(federation, branches, branches)
        federation.until(lambda: _all_have(federation, branches, last), 600)
        _report("all sites have joined")
        federation.sleep(20)
        costs_ms = [_token_ms(federation, branches, tokens + number) for number in range(REPEATS)]
        yield _figure(
            f"The primary's CPU for one token, with {situation}",
            f"{median(costs_ms):.0f} ms ({min(costs_ms):.0f} to {max(costs_ms):.0f})",
        )
        yield _figure(
            f"The objects of the primary's agent, with {situation}",
            f"{_reachable_mb(hub):.0f} MB ({alone_mb:.0f} MB before the first branch)",
        )
        federation.sleep(SETTLE_S)
        meter.take()
        federation.sleep(IDLE_S)
        _, rates = mean_usage(meter.take(), branches, IDLE_S)
        rpc = sum(rate for protocol, rate in rates.items() if protocol.startswith("rpc"))
        yield _figure(
            f"The server of an idle branch, with {situation}",
            f"{sum(rates.values()):.0f} B/s, of which RPCs take {rpc:.0f}",
        )
        assert not federation.journal.crashes, federation.journal.crashes[0]


def _create_token(hub: Machine, number: int) -> str:
    """Returns the token's description."""
    token = {"Description": f"token {number}", "Policies": [{"Name": f"team-{number % POLICIES}"}]}
    return str(hub.put("/v1/acl/token", token)["Description"])


def _all_have(federation: Federation, branches: Sequence[str], description: str) -> bool:
    tables = (server_of(federation.server(name)).store.tables for name in branches)
    return all(
        any(token.description == description for token in TOKENS.rows(each).values())
        for each in tables
    )


def _token_ms(federation: Federation, branches: Sequence[str], number: int) -> float:
    """The collector is off, because its pauses depend on the objects of all simulated agents."""
    hub = federation.server()
    gc.disable()
    with measured() as idle:
        federation.sleep(WINDOW_S)
    with measured() as busy:
        description = _create_token(hub, number)
        federation.sleep(WINDOW_S)
    gc.enable()
    assert _all_have(federation, branches, description)
    return (busy.cpu_s[hub.name] - idle.cpu_s[hub.name]) * 1e3


def _reachable_mb(machine: Machine) -> float:
    """Returns the size of the objects that an agent and its tasks refer to, without code.

    All agents share one process, so resident memory says nothing. The walk ends at the simulation's own
    objects, through which it would reach the other machines.
    """
    pending = [machine.agent, *machine.running["agent"].tasks]
    seen = set()
    size = 0
    while pending:
        item = pending.pop()
        is_foreign = str(type(item).__module__).startswith(("tests.", "logging"))
        if id(item) in seen or is_foreign or isinstance(item, type | ModuleType):
            continue
        seen.add(id(item))
        # For a Raw, `getsizeof` returns an arbitrary number.
        size += len(item) if isinstance(item, Raw) else sys.getsizeof(item)
        if isinstance(item, FunctionType):
            pending += item.__closure__ or ()
        elif isinstance(item, Struct):  # The collector does not know all rows, or all keys.
            pending += astuple(item)
        elif isinstance(item, dict):
            pending += (*item.keys(), *item.values())
        else:
            pending += gc.get_referents(item)
    return size / 1e6


def _figure(work: str, measured_text: str) -> Figure:
    _report(f"{work}: {measured_text}")
    return Figure(work, measured_text)


def _report(progress: str) -> None:
    sys.stderr.write(f"{time.process_time():5.0f} CPU s: {progress}\n")
