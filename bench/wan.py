"""A federation over a WAN with distance: ours against real Consul 1.8.7, with the same treatment.

    .venv/bin/python -m bench.wan [-rounds 3] [-lossy 60] [-only proconsul]

The worlds are those of `bench.federation`, with a round-trip time of 160 ms. Needs root.
"""

import argparse
import os
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from uuid import uuid4

from bench.federation import CONSUL, Figures
from proconsul.dev import netns, proof
from proconsul.dev.api import HttpStatusError
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.programs import Programs
from proconsul.dev.spec import Software, WanLink, WorldError, world_spec
from proconsul.dev.waiting import until
from proconsul.dev.world import World

DISTANT = WanLink(0.16)
LOSSY = WanLink(0.3, loss=0.02)
SETTLE_S = 15.0
ALARMS = ("silent", "Suspect ", "keepalive", "replication error", "RPC failed to server")
"""Parts of log lines by which either program reports a lost connection or server."""

ROWS = {
    "first": ("8 MB from another datacenter, first time, round trips", "12"),
    "later": ("the same later, median, round trips", "12"),
    "reads": ("connections forgotten -> reads work, worst, s", "6"),
    "replication": ("connections forgotten -> replication works, worst, s", "6"),
    "alarms": ("300 ms and 2% loss: failed reads and logged alarms", "0"),
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-rounds", type=int, default=3, help="repetitions of each measurement")
    parser.add_argument("-lossy", type=float, default=60.0, help="seconds on the lossy WAN")
    parser.add_argument("-only", choices=[s.value for s in Software], help="one of the two")
    options = parser.parse_args()
    try:
        netns.check_available()
    except WorldError as error:
        sys.stderr.write(f"bench: {error}\n")
        return 1
    found = {
        software.value: measure(software, options.rounds, options.lossy)
        for software in (Software.PROCONSUL, Software.CONSUL)
        if options.only in {None, software.value}
    }
    sys.stdout.write(f"{'':56}{''.join(f'{name:>11}' for name in found)}  goal\n")
    for key, (what, goal) in ROWS.items():
        cells = "".join(f"{figures[key]:11.1f}" for figures in found.values())
        sys.stdout.write(f"{what:56}{cells}  {goal}\n")
    return 0


def measure(software: Software, rounds: int, lossy_s: float) -> Figures:
    """Returns all figures of one program."""
    programs = Programs(consul=os.environ.get("PROCONSUL_CONSUL_BIN", str(CONSUL.resolve())))
    spec = world_spec(2, software=software, log_level="INFO", wan=DISTANT)
    network = NetnsNetwork()
    with World(spec, network, programs) as world:
        world.start()
        proof.ready(world, 120)
        for number in range(16):
            world.api(world.servers("dc1")[0]).kv_put(f"large/{number}", "x" * 500_000)
        _replicate(world)
        first, *later = [_large_read_s(world) / DISTANT.round_trip_s for _ in range(1 + rounds)]
        figures = {"first": first, "later": statistics.median(later)}
        network.shape_wan(LOSSY)
        figures["alarms"] = _false_alarms(world, lossy_s)
        network.shape_wan(DISTANT)
        # Each has its own outage, because a read would reveal the lost connection to replication.
        for key, use in (("reads", _read), ("replication", _replicate)):
            pauses = [1 + 2 * number / rounds for number in range(rounds)]
            figures[key] = max(_recovery_s(network, partial(use, world), each) for each in pauses)
    return figures


def _large_read_s(world: World) -> float:
    time.sleep(2)
    api = world.api(world.servers("dc2")[0], 60)
    began = time.monotonic()
    status, _, body = api.request("GET", "/v1/kv/large/?recurse&dc=dc1")
    assert (status, len(body) > 8_000_000) == (200, True), body[:200]
    return time.monotonic() - began


def _recovery_s(network: NetnsNetwork, use: Callable[[], None], pause_s: float) -> float:
    """The connections are lost `pause_s` after their last use, to meet keepalives in different phases."""
    time.sleep(SETTLE_S)
    use()
    time.sleep(pause_s)
    network.forget_connections()
    began = time.monotonic()
    use()
    return time.monotonic() - began


def _read(world: World) -> None:
    api = world.api(world.servers("dc2")[0], 1.0)
    until(lambda: api.get("/v1/catalog/nodes?dc=dc1"), "a read in dc1", 180, 0.05)


def _replicate(world: World) -> None:
    name = f"s{uuid4().hex}"
    world.api(world.servers("dc1")[0]).put("/v1/config", {"Kind": "service-defaults", "Name": name})
    api = world.api(world.servers("dc2")[0])
    until(lambda: api.get(f"/v1/config/service-defaults/{name}"), "the entry in dc2", 180, 0.05)


def _false_alarms(world: World, duration_s: float) -> int:
    def logged() -> int:
        logs = [world.agent(server).log.read_text(errors="replace") for server in world.servers()]
        return sum(log.count(alarm) for log in logs for alarm in ALARMS)

    before = logged()
    failed = 0
    end = time.monotonic() + duration_s
    while time.monotonic() < end:
        try:
            world.api(world.servers("dc2")[0]).get("/v1/catalog/nodes?dc=dc1")
        except HttpStatusError, OSError:
            failed += 1
    return failed + logged() - before


if __name__ == "__main__":
    sys.exit(main())
