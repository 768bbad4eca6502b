"""What an idle federation costs: no new connections for gossip packets, few bytes.

Probes take about 200 B/s, and the keepalives of TCP and yamux 90 B/s. To notice a lost connection within
seconds, pings during blocking queries and acknowledgements of gossip packets add about 285 B/s.
The two persistent connections for the membership record take about 70 B/s (docs/design/membership-record.md).

Once a minute, beginning at a random time, each server also opens a connection for a push/pull.
These are counted apart from the rest.
"""

import time
from collections.abc import Iterator

import pytest

from proconsul.dev import proof
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import world_spec
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import cluster_stat, counter, proven

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

IDLE_S = 60.0
PUSH_PULLS_MAX = 4
"""A little more than a minute can contain two of each server."""
PUSH_PULL_BYTES = 6000
"""The size of one, with its TLS handshake."""
BYTES_PER_S_MAX = 373 + 285 + 70
"""Real Consul 1.8.7 in the same world: 208 to 373 B/s, without pings, acknowledgements and the record."""


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    telemetry = {"telemetry": {"prometheus_retention_time": "10m"}}
    with worlds(world_spec(2, log_level="INFO", agent_config=telemetry)) as world:
        proven("whole", proof.whole, world)
        yield world
        proof.isolated(world)


def _seen(world: World) -> dict[str, float]:
    seen = {"seconds": time.monotonic()}
    for server in world.servers():
        name = "consul.federation.packet_conn"
        seen[f"{server.label} packet connections opened"] = counter(world, server, f"{name}.opened")
        seen[f"{server.label} packet connections reused"] = counter(world, server, f"{name}.reused")
    for gateway in world.gateways():
        seen[f"{gateway.label} connections accepted"] = cluster_stat(
            world, gateway, r"^tcp\.mesh_gateway\..*downstream_cx_total$"
        )
    network = world.network
    assert isinstance(network, NetnsNetwork)
    for gateway in world.gateways():
        seen[f"{gateway.datacenter.name} WAN bytes"] = network.wan_bytes(gateway)
    return seen


def _excesses(world: World, grown: dict[str, float]) -> Iterator[str]:
    for server in world.servers():
        if grown[f"{server.label} packet connections opened"]:
            yield f"{server.label} opened a connection for packets"
    for gateway in world.gateways():
        streams = grown[f"{gateway.label} connections accepted"]
        if streams > PUSH_PULLS_MAX:
            yield f"{gateway.label} accepted {streams:g} connections"
        other_bytes = grown[f"{gateway.datacenter.name} WAN bytes"] - streams * PUSH_PULL_BYTES
        if (rate := other_bytes / grown["seconds"]) > BYTES_PER_S_MAX:
            yield f"{gateway.datacenter.name} had {rate:.0f} B/s beside push/pulls"


def test_sixty_idle_seconds(world: World) -> None:
    """The traffic of the start ends at no fixed time, so this waits until the last minute was idle."""
    samples: list[dict[str, float]] = []

    def last_minute() -> dict[str, float]:
        samples.append(now := _seen(world))
        earlier = [sample for sample in samples if sample["seconds"] <= now["seconds"] - IDLE_S]
        if not earlier:
            raise Missing("the first minute has not passed")
        grown = {name: now[name] - earlier[-1][name] for name in now}
        if excesses := list(_excesses(world, grown)):
            raise Missing(", ".join(excesses))
        return grown

    grown = until(last_minute, "an idle minute", IDLE_S + WAIT_TIMEOUT_S, interval_s=2.0)
    print(f"[measured] {grown}")
    assert all(samples[-1].values()), "every counter has to count"
    for server in world.servers():
        assert grown[f"{server.label} packet connections reused"] > 0
