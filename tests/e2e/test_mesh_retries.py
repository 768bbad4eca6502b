"""What real Envoys repeat, eject and fail over by default. No check watches the applications.

See docs/design/calls.md.
"""

import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from proconsul.client import calls
from proconsul.dev import proof
from proconsul.dev.api import Api
from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.waiting import equals, until
from proconsul.mesh.envoy.clusters import POOLED_S_MAX
from proconsul.mesh.envoy.names import UNREACHED_HEADER
from proconsul.testing.worlds import Worlds, world_spec

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(360)]
POOLED = "cluster.local_app.upstream_cx_active"
TO_DC2 = {"Failover": {"*": {"Datacenters": ["dc2"]}}}


class Site:
    """`web` calls `api`, which has two instances beside it and a spare one behind the gateways."""

    def __init__(self, mesh: Mesh) -> None:
        self.mesh = mesh
        here = mesh.world.host("dc1-g1")
        self.configure("http", "local", **TO_DC2)
        self.home = [mesh.service(here, "api", instance=name) for name in "ab"]
        mesh.service(mesh.world.host("dc2-g1"), "api", instance="spare")
        self.web = mesh.service(here, "web", upstream("api"))

    def configure(self, protocol: str, mode: str, **resolver: object) -> None:
        self.mesh.configure(
            "service-defaults", "api", Protocol=protocol, MeshGateway={"Mode": mode}
        )
        self.mesh.configure("service-resolver", "api", **resolver)

    def answering(self) -> set[str]:
        return {self.web.call("api") for _ in range(8)}

    def status(self, headers: dict[str, str]) -> int:
        return self.web.upstreams["api"].request("GET", "/", headers=headers)[0]


@pytest.fixture(scope="module")
def running(worlds: Worlds) -> Iterator[Site]:
    with worlds(world_spec(2)) as world:
        proof.whole(world)
        site = Site(Mesh(world))
        for mode in ("remote", "local"):
            site.configure("http", mode, Redirect={"Datacenter": "dc2"})
            until(site.answering, accept=equals({"spare"}))
        yield site


@pytest.fixture
def site(running: Site) -> Site:
    running.configure("http", "local", **TO_DC2, RequestTimeout="4s")
    until(
        lambda: "'timeout': '4s'" in str(running.web.admin.api.get("/config_dump")),
        accept=equals(True),
    )
    until(running.answering, accept=equals({"a", "b"}))
    return running


def test_errors_of_an_application_eject_nothing(site: Site) -> None:
    assert {site.status({"x-respond-status": "500"}) for _ in range(24)} == {500}
    assert site.answering() == {"a", "b"}


def test_an_application_cannot_have_a_request_repeated(site: Site) -> None:
    retries = site.web.admin.stats("upstream_rq_retry$")
    assert site.status({"x-respond-status": "503", "x-respond-header": UNREACHED_HEADER}) == 503
    assert site.web.admin.stats("upstream_rq_retry$") == retries


def test_a_slow_request_neither_times_out_nor_is_repeated(site: Site) -> None:
    site.configure("http", "local")
    until(
        lambda: "'timeout': '4s'" in str(site.web.admin.api.get("/config_dump")),
        accept=equals(False),
    )
    address = ("127.0.0.1", site.web.upstream_ports["api"])
    client = Api(lambda limit: site.mesh.world.network.connect(site.web.host, address, limit), 40)

    def status(delay_ms: int) -> int:
        return client.request("GET", "/", headers={"x-respond-after-ms": str(delay_ms)})[0]

    def arrivals() -> int:
        counts = (row.admin.stats("local_app.upstream_rq_total") for row in site.home)
        return sum(sum(count.values()) for count in counts)

    time.sleep(POOLED_S_MAX + 1)
    before = arrivals()
    with ThreadPoolExecutor() as pool, ExitStack() as frozen:
        for instance in site.home:
            instance.envoy.signal(signal.SIGSTOP)
            frozen.callback(instance.envoy.signal, signal.SIGCONT)
        statuses = pool.map(status, (13_000, 18_000))
        time.sleep(2.5)
        frozen.close()
        assert list(statuses) == [200, 200]
    assert arrivals() == before + 2


def test_requests_that_time_out_together_cause_no_failover(site: Site) -> None:
    with ThreadPoolExecutor(16) as pool:
        assert set(pool.map(site.status, [{"x-respond-after-ms": "9000"}] * 16)) == {504}
    assert "spare" not in site.answering()


def test_no_call_is_lost_to_dead_applications(site: Site) -> None:
    with ExitStack() as stack:
        for instance, remaining in zip(site.home, ("b", "spare"), strict=True):
            stack.callback(instance.application.start)
            instance.application.kill()
            until(partial(instance.admin.stats, POOLED), accept=equals({POOLED: 0}))
            assert site.answering() == {remaining}


def test_a_frozen_sidecar_becomes_critical(site: Site) -> None:
    with ExitStack() as stack:
        stack.callback(site.home[0].envoy.signal, signal.SIGCONT)
        site.home[0].envoy.signal(signal.SIGSTOP)
        until(
            lambda: "it hangs" in str(site.mesh.primary.get("/v1/health/state/critical")),
            accept=equals(True),
        )


@pytest.mark.parametrize("protocol", ["http", "tcp"])
def test_no_new_call_fails_while_clusters_are_replaced(site: Site, protocol: str) -> None:
    redirect = {"Redirect": {"Datacenter": "dc2"}}
    changes: list[tuple[str, dict[str, object]]] = [
        ("local", {}),
        ("local", {**TO_DC2}),
        ("remote", {**TO_DC2, "ConnectTimeout": "7s"}),
        ("remote", {**redirect}),
        ("local", {**redirect}),
        ("remote", {**redirect}),
        ("local", {**redirect}),
    ]

    def change() -> None:
        for mode, resolver in changes:
            site.configure(protocol, mode, **resolver)
            time.sleep(1)
        for relays in (["dc1"], []):
            site.mesh.primary.execute(calls.federation.set_relays(relays=relays))
            time.sleep(2)

    with ThreadPoolExecutor() as pool:
        changing = pool.submit(change)
        while not changing.done():
            site.web.call("api")
        changing.result()
