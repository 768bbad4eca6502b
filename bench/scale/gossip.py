"""The cost of gossip in large pools, measured with the real Serf code in a simulated network.

The settings are Consul's defaults, without encryption. CPU time is real, but it covers only the
protocol: no sockets, gateways, catalog or cycle collection. All other times are simulated.
"""

import gc
import logging
import random
import time
import tracemalloc
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from bench.scale.stand_in import StandIn, encoded_table
from proconsul.gossip.core.memberlist import JoinDone, MemberlistConfig
from proconsul.gossip.core.memberlist.config import consul_lan_config, consul_wan_config
from proconsul.gossip.core.memberlist.machine import (
    CALM_AFTER_S,
    CALM_PUSH_PULL_TICKS,
    push_pull_scale,
)
from proconsul.gossip.core.serf import Serf, SerfConfig
from proconsul.util.address import Address
from tests.support.simnet import SimNet

SERVERS_PER_DATACENTER = 3
_SEED = 1
_WAN_LATENCY_S = (0.02, 0.08)
_WAIT_MAX_S = 7200.0
"""In simulated time. A new member of a pool of 10,000 passes the others on for over half an hour."""
_TAGS = {"dc": "dc1", "role": "node", "segment": "", "vsn": "2", "vsn_min": "2", "vsn_max": "3",
         "build": "1.8.7:", "acls": "0"}  # fmt: skip


class _Timed:
    """Passes calls on to a real member, and measures their CPU time apart from the simulation's."""

    def __init__(self, config: SerfConfig) -> None:
        self.serf = Serf(config, random.Random(config.node_name))
        self.cpu_s = 0.0
        self.longest_s = 0.0

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self.serf, name)

        def timed(*arguments: object) -> Any:
            began = time.thread_time()
            result = method(*arguments)
            spent_s = time.thread_time() - began
            self.cpu_s += spent_s
            self.longest_s = max(self.longest_s, spent_s)
            return result

        return timed


def pools(sizes: Sequence[int]) -> list[dict[str, float]]:
    """Returns what a LAN pool of each size costs one of its members.

    10,000 real members would hold 10^8 records. So at every size, one real member holds the whole
    table, and all others are stand-ins that exchange pings and push/pulls with it. The member joins,
    passes on what it has learnt, and is then idle for two push/pull intervals. Stand-ins do not pass
    rumours on, so these figures do not show how fast a change spreads through such a pool.
    """
    with _undisturbed():
        return [_pool(size) for size in sizes]


def wans(sizes: Sequence[int]) -> list[dict[str, float]]:
    """Returns the figures of a WAN pool for each number of datacenters. All its members are real.

    All servers join the first one within a second, and a packet takes 20 to 80 ms. Once the pool has
    slowed down, it is idle for one of its longer push/pull intervals. At last, one server changes its
    tags and is killed.
    """
    with _undisturbed():
        return [_wan(size * SERVERS_PER_DATACENTER) for size in sizes]


def _pool(size: int) -> dict[str, float]:
    own, *others = [_config(number, consul_lan_config) for number in range(size)]
    table = encoded_table(others)
    stand_ins = {other.memberlist.advertise: StandIn(table) for other in others}
    # Tracing slows the code down, so memory is measured in a join of its own.
    net = _network(stand_ins)
    tracemalloc.start()
    _join(net, own, others[0])
    memory_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    net = _network(stand_ins)
    member = _join(net, own, others[0])
    figures = {
        "memory of a member, MB": memory_bytes / 2**20,
        "CPU to join, ms": member.cpu_s * 1e3,
    }
    _settle(net, 1, own.memberlist)
    for stand_in in stand_ins.values():
        stand_in.asks_back = True
    member.longest_s = 0.0
    idle_s = 2 * own.memberlist.push_pull_interval_s * push_pull_scale(size)
    cpu_s, sent_bytes = _idle_rates(net, [member], idle_s)
    if len(member.serf.memberlist.members()) != size:
        raise SystemExit(f"the simulated pool of {size} lost members")
    return figures | {
        "idle CPU of a member, ms/s": cpu_s * 1e3,
        "idle traffic in and out, kB/s": sent_bytes / 1e3,
        "longest idle step, ms": member.longest_s * 1e3,
    }


def _network(stand_ins: dict[Address, StandIn]) -> SimNet:
    net = SimNet(_SEED)
    for address, stand_in in stand_ins.items():
        net.add(stand_in, address)
    return net


def _join(net: SimNet, config: SerfConfig, contact: SerfConfig) -> _Timed:
    """Returns a new member once it has merged the table of `contact`."""
    member = _Timed(config)
    output_types = set()
    host = net.add(member, config.memberlist.advertise, lambda out: output_types.add(type(out)))
    member.join(contact.node_name, contact.memberlist.advertise, net.now)
    net.pump(host)
    _seconds_until(net, "the join", lambda: JoinDone in output_types)
    return member


def _wan(size: int) -> dict[str, float]:
    net = SimNet(_SEED, _WAN_LATENCY_S)
    configs = [_config(number, consul_wan_config) for number in range(size)]
    first = configs[0].memberlist
    servers = [_Timed(config) for config in configs]
    hosts = [net.add(server, server.serf.config.memberlist.advertise) for server in servers]
    for server, host in zip(servers[1:], hosts[1:], strict=True):
        server.join(first.name, first.advertise, net.now)
        net.pump(host)
        net.run(1 / size)

    def everywhere(what: str, seen: Callable[[Serf], bool]) -> float:
        return _seconds_until(net, what, lambda: all(seen(server.serf) for server in servers[1:]))

    everywhere("the join", lambda serf: len(serf.roster) == size)
    joined_s = net.now
    _settle(net, size, first)
    net.run(CALM_AFTER_S)
    idle_s = CALM_PUSH_PULL_TICKS * first.push_pull_interval_s * push_pull_scale(size)
    cpu_s, sent_bytes = _idle_rates(net, servers, idle_s)
    servers[0].set_tags({**configs[0].tags, "new": "1"}, net.now)
    net.pump(hosts[0])
    changed_s = everywhere("the new tag", lambda serf: "new" in serf.roster.get(first.name).tags)
    net.kill(hosts[0])
    return {
        "all know each other, s": joined_s,
        "all see a change, s": changed_s,
        "all see a failure, s": everywhere(
            "the failure", lambda serf: serf.roster.failed_count > 0
        ),
        "idle CPU of a server, ms/s": cpu_s * 1e3,
        "idle traffic from a server, kB/s": sent_bytes / 1e3,
    }


def _config(number: int, preset: Callable[[str, Address], MemberlistConfig]) -> SerfConfig:
    name = f"node-{number}"
    address = (f"10.0.{number >> 8}.{number & 255}", 8301)
    tags = {**_TAGS, "id": str(uuid.uuid5(uuid.NAMESPACE_DNS, name))}
    return SerfConfig(node_name=name, memberlist=preset(name, address), tags=tags)


def _settle(net: SimNet, real_members: int, config: MemberlistConfig) -> None:
    """Lets time pass until no rumours are left: a probe interval has only a ping and an ack per member."""

    def quiet() -> bool:
        before = net.packets_sent
        net.run(config.probe_interval_s)
        return net.packets_sent - before <= 2 * real_members

    _seconds_until(net, "the end of all rumours", quiet)


def _idle_rates(net: SimNet, members: Sequence[_Timed], idle_s: float) -> tuple[float, float]:
    """Returns CPU seconds and bytes in the network, both per real member and simulated second."""
    cpu_before_s = sum(member.cpu_s for member in members)
    bytes_before = net.bytes_sent
    net.run(idle_s)
    cpu_s = sum(member.cpu_s for member in members) - cpu_before_s
    member_seconds = len(members) * idle_s
    return cpu_s / member_seconds, (net.bytes_sent - bytes_before) / member_seconds


def _seconds_until(net: SimNet, what: str, reached: Callable[[], bool]) -> float:
    began = net.now
    if not net.run_until(reached, _WAIT_MAX_S, step_s=0.02):
        raise SystemExit(f"{what}: not within {_WAIT_MAX_S:g} simulated seconds")
    return net.now - began


@contextmanager
def _undisturbed() -> Iterator[None]:
    """Turns off logs, and the cycle collector, which would charge a member for the whole simulation."""
    logging.disable(logging.CRITICAL)
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
        logging.disable(logging.NOTSET)
