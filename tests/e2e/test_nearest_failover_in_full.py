"""Failover to the nearest datacenter with three servers, cached DNS, long distances and continuous calls."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from proconsul.dev import proof
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, ApiError, DatacenterSpec, Software, Worlds, WorldSpec
from tests.e2e.mesh_failures import killed
from tests.e2e.nearest_deployment import PORTS, Deployment, resolve

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.nightly]


@contextmanager
def repeated(title: str, request: Callable[[], str], *allowed: str) -> Iterator[None]:
    """Repeats the request during the block, and fails unless each result is allowed."""
    results = Counter[str]()
    durations: list[float] = []
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(0.05):
            started = time.monotonic()
            try:
                results[request()] += 1
            except OSError as error:
                results[repr(error)] += 1
            durations.append(time.monotonic() - started)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        running.result()
    print(f"{title}: {dict(results)}, slowest {max(durations):.2f} s")
    assert set(results) <= set(allowed)


@pytest.mark.parametrize(("protocol", "use_cache"), [("tcp", False), ("http", True)])
def test_calls_and_dns_survive_changes_of_the_ranking(
    worlds: Worlds, protocol: str, use_cache: bool
) -> None:
    datacenters = (DatacenterSpec("dc1"), DatacenterSpec("dc2", servers=3), DatacenterSpec("dc3"))
    config = {**PORTS, "dns_config": {"use_cache": use_cache}}
    with worlds(WorldSpec(datacenters, acl=AclSpec(open_reads=True), agent_config=config)) as world:
        deployment = Deployment(world, protocol)
        for datacenter, distance_s in (("dc1", 0.4), ("dc3", 0.3)):
            deployment.start_api(datacenter)
            deployment.network.add_distance(world.gateways(datacenter), distance_s)
        until(lambda: deployment.resolve("api.service"), accept=equals("NXDOMAIN"))
        deployment.mesh.configure("service-failover", "api", Mode="nearest")
        until(deployment.order, accept=equals(["dc3", "dc1"]))
        deployment.is_served_by("dc3")
        _survive_failures(deployment)


def _survive_failures(deployment: Deployment) -> None:
    world = deployment.world

    def call() -> str:
        return deployment.web.call("api")

    leader = deployment.api.get("/v1/status/leader")
    host = next(host for host in world.servers("dc2") if leader.startswith(f"{host.lan}:"))
    with repeated("calls, new leader", call, "dc3"), killed(world.agent(host)):
        time.sleep(15)
    with repeated("calls, new order", call, "dc3", "dc1"):
        deployment.network.add_distance(world.gateways("dc1"), 0.02)
        until(deployment.order, accept=equals(["dc1", "dc3"]))
        deployment.is_served_by("dc1")
    with (
        repeated("DNS, partition", lambda: deployment.resolve("api.service"), "dc1", "dc3"),
        deployment.partitioned("dc1"),
    ):
        deployment.web.reaches("api", "dc3")  # calls on open HTTP connections may be lost
        until(deployment.order, accept=equals(["dc3"]))
        until(lambda: deployment.resolve("api.service"), accept=equals("dc3"))
        time.sleep(3)
    deployment.is_served_by("dc1")
    deployment.start_api("dc2")
    deployment.is_served_by("dc2")
    others = [world.agent(world.host(label)) for label in ("dc1-s1", "dc3-s1")]
    with killed(*others):
        with repeated("local calls, no other servers", call, "dc2"):
            until(deployment.order, accept=equals([]))
            time.sleep(3)
        deployment.set_maintenance("dc2", "true")
        deployment.web.reaches("api", "dc1")


@pytest.mark.parametrize("consul", ["dc1", "dc2"])
def test_real_consul_refuses_the_entry_as_primary_and_is_a_target_as_secondary(
    worlds: Worlds, consul: str
) -> None:
    programs = {"dc1": Software.PROCONSUL, "dc2": Software.PROCONSUL, consul: Software.CONSUL}
    datacenters = tuple(DatacenterSpec(name, software=runs) for name, runs in programs.items())
    with worlds(WorldSpec(datacenters, agent_config=PORTS)) as world:
        proof.ready(world, 120)
        first, second = (world.api(world.gateways(name)[0]) for name in programs)
        entry = {"Kind": "service-failover", "Name": "*", "Mode": "nearest"}
        if consul == "dc1":
            with pytest.raises(ApiError, match="service-failover") as refusal:
                second.put("/v1/config", entry)
            print(refusal.value)
            return
        first.put("/v1/config", entry)
        first.put("/v1/config", {"Kind": "service-defaults", "Name": "later"})
        second.put("/v1/agent/service/register", {"Name": "api", "Port": 80})
        until(
            lambda: second.get("/v1/config/service-defaults/later")["Name"], accept=equals("later")
        )
        until(lambda: resolve(world, "api.service", label="dc1-g1"), accept=equals("dc2"))
