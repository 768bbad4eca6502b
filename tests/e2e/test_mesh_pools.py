"""When real Envoys keep and renew their HTTP connections between datacenters (docs/design/calls.md)."""

import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from proconsul.dev import proof
from proconsul.dev.mesh import Mesh, call, upstream
from proconsul.dev.waiting import Missing, equals, until
from proconsul.mesh.envoy.http import CALLER_CONNECTION_S_MAX
from proconsul.mesh.envoy.pooled_callers import SMALL_BODY_BYTES_MAX
from proconsul.mesh.envoy.pools import POOL_HINT, SPREAD_REQUESTS
from proconsul.testing.worlds import Worlds, world_spec

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(360)]


class Sites:
    """`web` calls `api` through two gateways."""

    def __init__(self, mesh: Mesh) -> None:
        self.mesh = mesh
        mesh.configure("service-defaults", "api", Protocol="http")
        self.api = mesh.service(mesh.world.host("dc2-s1"), "api")
        self.web = mesh.service(mesh.world.host("dc1-g1"), "web", upstream("api", "dc2", "local"))
        self.web.reaches("api", "api")

    def wait_for_pool(self, *, is_kept: bool = True) -> None:
        def check() -> None:
            if (
                POOL_HINT
                in str(self.web.admin.api.get("/config_dump", resource="dynamic_active_clusters"))
            ) != is_kept:
                raise Missing("the cluster has not changed")

        until(check, "the pool changes", 60, 0.5)

    def handshakes(self) -> int:
        return sum(self.web.admin.stats(r"^cluster\..*api\..*ssl\.handshake$").values())

    def call(self, count: int, pause_s: float = 0) -> set[str]:
        """Returns the instances that have responded."""
        instances = set()
        for _ in range(count):
            time.sleep(pause_s)
            instances.add(self.web.call("api"))
        return instances


@pytest.fixture(scope="module")
def sites(worlds: Worlds) -> Iterator[Sites]:
    with worlds(world_spec(2)) as world:
        proof.whole(world)
        yield Sites(Mesh(world))


def test_infrequent_calls_share_a_connection_until_the_called_proxy_changes(sites: Sites) -> None:
    sites.wait_for_pool()
    sites.call(1)
    before = sites.handshakes()
    sites.call(6, CALLER_CONNECTION_S_MAX / 5)
    assert sites.handshakes() == before

    # Without its agent, the caller misses the change, so only the called proxy can close the connection.
    agent = sites.mesh.world.agent(sites.web.host)
    with ExitStack() as cleanup:
        entry = {"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}}}
        cleanup.callback(agent.signal, signal.SIGCONT)
        agent.signal(signal.SIGSTOP)
        sites.mesh.primary.put("/v1/config", entry)
        until(lambda: "tls_minimum" in str(sites.api.admin.listener("public")), accept=equals(True))
        for _ in range(2):
            call(sites.web.upstreams["api"], body="x" * SMALL_BODY_BYTES_MAX)
        assert sites.handshakes() == before
        until(lambda: sites.call(1) and sites.handshakes() - before, timeout_s=40, accept=bool)
        sites.call(3)
        assert sites.handshakes() == before + 1


def test_calls_spread_and_leave_an_instance_of_which_the_gateway_learns_late(sites: Sites) -> None:
    world = sites.mesh.world
    with ExitStack() as cleanup:
        second = sites.mesh.service(sites.api.host, "api", instance="second")
        cleanup.callback(sites.mesh.remove, second)
        sites.web.reaches("api", "second")
        sites.wait_for_pool()
        # Each of the gateway's threads has a round robin of its own.
        seen: set[str] = set()
        for _ in range(8):
            seen |= sites.call(SPREAD_REQUESTS) if len(seen) < 2 else set()
        assert seen == {"api", "second"}

        agent = world.agent(world.host("dc2-g1"))
        cleanup.callback(agent.signal, signal.SIGCONT)
        agent.signal(signal.SIGSTOP)
        world.api(second.host).put("/v1/agent/service/maintenance/second", enable="true")
        sites.wait_for_pool(is_kept=False)
        sites.call(2)
        agent.signal(signal.SIGCONT)
        sites.call(8, 1)
        assert sites.call(8, 1) == {"api"}
