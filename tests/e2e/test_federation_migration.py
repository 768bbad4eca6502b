"""A federation of real Consul behind gateways of real Consul becomes ours while it is used: first the
servers and the gateway of the secondary, then the primary's.

Each datacenter has a single server, so that ours is started beside it, and it leaves when ours votes.
Requests succeed throughout, except while a datacenter's only gateway is replaced.
"""

import threading
import time
from collections import Counter
from functools import partial
from typing import override

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import DatacenterSpec, Host, WorldSpec
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.deployments import CONFIG, OURS, THEIRS, is_interruption, normal
from tests.e2e.e2e_support import QUIET_MACHINE, gateways_pass, measured, proven
from tests.e2e.migration_steps import stop

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(330),
    pytest.mark.nightly,
    pytest.mark.timed,
]

BEAT_S = 0.1
GAP_S_MAX = 15.0
SERVICE = "db"
SETTINGS = {**CONFIG, "autopilot": {"server_stabilization_time": "1s"}, "leave_on_terminate": False}


class Application(threading.Thread):
    """Asks its agent for the other datacenter's key and service, and writes keys there."""

    def __init__(self, world: World, host: Host, elsewhere: str) -> None:
        super().__init__(name=f"application at {host.label}", daemon=True)
        self._world = world
        self._host = host
        self._elsewhere = elsewhere
        self._stopped = threading.Event()
        self.exchanging = threading.Event()
        """A gateway is away: what happens now is not an error."""
        self.errors: Counter[str] = Counter()
        self.acknowledged: list[str] = []
        self.gap_s_max = 0.0

    @override
    def run(self) -> None:
        api = self._world.api(self._host)
        there = self._elsewhere
        number = 0
        last = time.monotonic()
        while not self._stopped.wait(BEAT_S):
            number += 1
            excused = self.exchanging.is_set()
            key = f"app/{self._host.label}/{number}"
            try:
                if api.kv_get("known", dc=there) != there:
                    raise OSError("another value")
                if not api.get(f"/v1/health/service/{SERVICE}", dc=there, passing=1):
                    raise OSError("no instance")
                api.kv_put(key, there, dc=there)
            except OSError as error:
                if not (excused or self.exchanging.is_set()):
                    self.errors[normal(str(error))] += 1
            else:
                self.acknowledged.append(key)
                now = time.monotonic()
                self.gap_s_max = max(self.gap_s_max, now - last)
                last = now

    def goes_on(self) -> None:
        """Waits until five more rounds have succeeded."""
        wanted = len(self.acknowledged) + 5

        def check() -> None:
            if len(self.acknowledged) < wanted:
                raise Missing(f"errors: {self.errors}")

        measured(f"the {self.name} goes on", check)

    def close(self) -> None:
        self._stopped.set()
        self.join(WAIT_TIMEOUT_S)
        assert not self.is_alive()


def _votes(world: World, server: Host) -> None:
    """Raises Missing."""
    raft = world.api(server, 2.0).get("/v1/operator/raft/configuration")["Servers"]
    voters = {server["Node"] for server in raft if server["Voter"]}
    here = {host.name for host in world.servers(server.datacenter.name)}
    if voters != here:
        raise Missing(f"of {sorted(here)} vote {sorted(voters)}")


def _restart_envoy(world: World, gateway: Host) -> None:
    """It is told of servers by its file alone."""
    world.envoy(gateway).kill()
    world.start_envoy(gateway)


def _add_ours(world: World, datacenter: str) -> Host:
    server = world.add_server(datacenter, start=False)
    world.become(server, OURS)
    world.start_agent(server)
    return server


def _leaves(world: World, host: Host) -> None:
    stop(world, host)
    world.retire(host)


def _exchange(world: World, gateway: Host) -> None:
    stop(world, gateway)
    world.envoy(gateway).kill()
    world.become(gateway, OURS)
    world.start_host(gateway)


def test_a_used_federation_becomes_ours(worlds: Worlds) -> None:
    parts = tuple(DatacenterSpec(name, software=THEIRS, clients=1) for name in ("dc1", "dc2"))
    with worlds(WorldSpec(parts, log_level="INFO", agent_config=SETTINGS)) as world:
        proof.whole(world, WAIT_TIMEOUT_S)
        for client in world.clients():
            world.api(client).put("/v1/agent/service/register", {"Name": SERVICE, "Port": 5432})
            world.api(client).kv_put("known", client.datacenter.name)
        one, two = world.clients()
        applications = [Application(world, one, "dc2"), Application(world, two, "dc1")]
        # Both are replaced concurrently, since real Consul's autopilot looks every 10 s
        for server in [_add_ours(world, "dc2"), _add_ours(world, "dc1")]:
            measured(f"{server.label} votes", partial(_votes, world, server), WAIT_TIMEOUT_S)
        for gateway in world.gateways():
            _restart_envoy(world, gateway)
        proven("ours stand beside the real ones", proof.whole, world)
        for application in applications:
            application.start()
        try:
            for name in ("dc2", "dc1"):
                _leaves(world, world.servers(name)[0])
                proven(f"{name} has our servers behind its real gateway", proof.whole, world)
                for application in applications:
                    application.goes_on()
                    application.exchanging.set()
                _exchange(world, world.gateways(name)[0])
                proven(f"{name} has our gateway", proof.whole, world)
                gateways_pass(world)
                for application in applications:
                    application.goes_on()
                    application.exchanging.clear()
        finally:
            for application in applications:
                application.close()
        for application, there in zip(applications, ("dc2", "dc1"), strict=True):
            print(f"[measured] gap {application.gap_s_max:.1f} s, errors {application.errors}")
            assert [error for error in application.errors if not is_interruption(error)] == []
            if QUIET_MACHINE:
                assert application.gap_s_max < GAP_S_MAX
            keys = world.api(world.servers(there)[0]).get("/v1/kv/app/", keys=1, consistent=1)
            assert set(application.acknowledged) <= set(keys)
