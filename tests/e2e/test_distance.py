"""A federation over a WAN with a round-trip time of 160 ms. `bench.wan` measures the same beside Consul."""

import time

import pytest

from proconsul.dev import proof
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import AclSpec, NetnsNetwork, WanLink, Worlds, world_spec
from tests.e2e.e2e_support import QUIET_MACHINE, counter

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

ROUND_TRIP_S = 0.16


def test_long_responses_are_fast_and_forgotten_connections_are_replaced(worlds: Worlds) -> None:
    telemetry = {"telemetry": {"prometheus_retention_time": "10m"}}
    spec = world_spec(2, wan=WanLink(ROUND_TRIP_S), acl=AclSpec(), agent_config=telemetry)
    network = NetnsNetwork()
    with worlds(spec, network) as world:
        proof.ready(world, 120)

        def gossips() -> None:
            if not counter(world, world.servers("dc1")[0], "consul.federation.packet_conn.reused"):
                raise Missing("a connection for packets")

        until(gossips, "gossip has a connection that can be forgotten")
        primary, secondary = (world.api(host, 30) for host in world.gateways())
        for number in range(16):
            primary.kv_put(f"large/{number}", "x" * 500_000)
        began = time.monotonic()
        assert len(until(lambda: secondary.get("/v1/kv/large/?recurse&dc=dc1"), "8 MB")) == 16
        round_trips = (time.monotonic() - began) / ROUND_TRIP_S

        network.forget_connections()
        began = time.monotonic()
        primary.put("/v1/config", {"Kind": "service-defaults", "Name": "web"})
        until(lambda: primary.get("/v1/catalog/nodes?dc=dc2"), "a read in dc2")
        until(lambda: secondary.get("/v1/config/service-defaults/web"), "replication")
        recovery_s = time.monotonic() - began

        def replaced() -> None:
            for name in ("rpc.pool.replaced", "federation.packet_conn.replaced"):
                if not any(counter(world, host, f"consul.{name}") for host in world.servers()):
                    raise Missing(name)

        until(replaced, "the servers noticed it before TCP did")
        print(f"[measured] {round_trips:.1f} round trips, recovery in {recovery_s:.1f} s")
        assert round_trips > 3, "the WAN has a delay"
        if QUIET_MACHINE:
            assert round_trips < 20
            assert recovery_s < 6
