"""A WAN with distance over minutes: no false alarms, the recovery of gossip, and Consul as the sender."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import (
    DatacenterSpec,
    Software,
    WanLink,
    WorldSpec,
    world_spec,
)
from proconsul.testing.worlds import NetnsNetwork, World, Worlds
from tests.e2e.e2e_support import QUIET_MACHINE, counter

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

LARGE = "/v1/kv/large/?recurse&dc=dc1"


def store(world: World, megabytes: int) -> None:
    for number in range(2 * megabytes):
        world.api(world.servers("dc1")[0]).kv_put(f"large/{number}", "x" * 500_000)


def logged(world: World, *arguments: str) -> set[str]:
    lines = (
        line for host in world.servers() for line in world.agent(host).log.read_text().splitlines()
    )
    return {line for line in lines if any(word in line.lower() for word in arguments)}


def test_loss_a_full_link_and_a_busy_server_raise_no_alarm(worlds: Worlds) -> None:
    network = NetnsNetwork()
    alarms = ("silent", "replication error", "rpc failed")
    with worlds(world_spec(2, wan=WanLink(0.3)), network) as world, ThreadPoolExecutor() as pool:
        proof.ready(world, 120)
        store(world, 1)
        time.sleep(5)
        api = world.api(world.gateways("dc2")[0], 30)
        before = logged(world, *alarms)
        network.shape_wan(WanLink(0.3, loss=0.02))
        time.sleep(60)
        network.shape_wan(WanLink(0.3, bytes_per_s=125_000))
        for _ in range(3):
            bulk = pool.submit(api.get, LARGE)
            while not bulk.done():
                api.get("/v1/catalog/nodes?dc=dc1")
            assert len(bulk.result()) == 2
        busy = world.agent(world.servers("dc1")[0])
        busy.signal(signal.SIGSTOP)
        time.sleep(5)
        busy.signal(signal.SIGCONT)
        time.sleep(5)
        assert logged(world, *alarms) == before


def test_gossip_suspects_nobody_when_all_connections_are_forgotten(worlds: Worlds) -> None:
    telemetry = {"telemetry": {"prometheus_retention_time": "10m"}}
    network = NetnsNetwork()
    with worlds(world_spec(2, 3, wan=WanLink(0.16), agent_config=telemetry), network) as world:
        proof.ready(world, 120)
        time.sleep(30)
        before = logged(world, "suspect")
        network.forget_connections()
        time.sleep(40)
        assert logged(world, "suspect") == before
        for host in world.servers():
            assert counter(world, host, "consul.federation.packet_conn.replaced")


@pytest.mark.timed
def test_consul_fills_a_grown_window_and_responds_on_a_replacement(worlds: Worlds) -> None:
    datacenters = DatacenterSpec("dc1", software=Software.CONSUL), DatacenterSpec("dc2")
    network = NetnsNetwork()
    with worlds(WorldSpec(datacenters, wan=WanLink(0.16)), network) as world:
        proof.ready(world, 120)
        store(world, 8)
        time.sleep(15)
        api = world.api(world.servers("dc2")[0], 30)
        began = time.monotonic()
        assert len(api.get(LARGE)) == 16
        round_trips = (time.monotonic() - began) / 0.16
        print(f"[measured] {round_trips:.1f} round trips")
        assert round_trips < 20 or not QUIET_MACHINE
        assert not logged(world, "yamux:", "packet too short")
        network.forget_connections()
        api.get("/v1/catalog/nodes?dc=dc1")
