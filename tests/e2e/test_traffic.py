"""The traffic screen with steady, known traffic in two isolated datacenters.

The figures come first from the agents alone, and then from a Prometheus in each datacenter. It also
takes the pictures of that screen, for `make screenshots`.
"""

from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from proconsul.dev.load import SteadyCalls, steady_load
from proconsul.dev.mesh import Instance, Mesh, upstream
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.testing.worlds import AclSpec, DatacenterSpec, WorldSpec, running_world
from tests.e2e.console_browser import Console, chromium, tab
from tests.e2e.console_screenshots import photograph
from tests.e2e.console_traffic import (
    PORT,
    connect_console,
    scraped_service,
    shows_call,
    start_prometheus,
)

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1200), pytest.mark.nightly]

CALLS = {
    ("storefront", "frankfurt"): {"checkout": 4, "search": 9},
    ("checkout", "frankfurt"): {"payments": 3, "ledger": 2},
    ("search", "frankfurt"): {},
    ("payments", "frankfurt"): {},
    ("ledger", "frankfurt"): {},
    ("storefront", "virginia"): {"checkout": 2, "search": 5},
    ("checkout", "virginia"): {"payments": 1},
    ("payments", "virginia"): {},
    ("ledger", "virginia"): {},
}
"""The calls per second of each service. A payment takes 120 ms, and search runs only in frankfurt."""
type Shop = dict[tuple[str, str], Instance]


def start_shop(mesh: Mesh) -> Shop:
    mesh.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
    mesh.intention("*", "*", "allow")
    for name in ("checkout", "search", "payments"):
        mesh.configure("service-defaults", name, Protocol="http")
    mesh.configure("service-failover", "*", Mode="nearest")
    shop = {
        (name, dc): scraped_service(mesh, mesh.world.gateways(dc)[0], name, *map(upstream, called))
        for (name, dc), called in CALLS.items()
    }
    for caller, called in CALLS.items():
        for name in called:
            shop[caller].reaches(name, name)
    return shop


def load_of(shop: Shop) -> list[SteadyCalls]:
    return [
        SteadyCalls(shop[caller].upstreams[name], rate, delay_ms=120 if name == "payments" else 0)
        for caller, called in CALLS.items()
        for name, rate in called.items()
    ]


def about(value: float, tolerance: float = 0.1) -> tuple[float, float]:
    return (1 - tolerance) * value, (1 + tolerance) * value


def fail_over(console: Console, shop: Shop) -> None:
    for name in ("payments", "ledger"):
        shop[name, "frankfurt"].kill()
    for name, rate in CALLS["checkout", "frankfurt"].items():
        caller = "checkout frankfurt"
        shows_call(console, caller, f"{name} virginia", Rate=about(rate), State="Failover")
        shows_call(console, caller, f"{name} frankfurt", State="Skipped")


def shows_all_rates(console: Console, tolerance: float) -> None:
    for (caller, dc), called in CALLS.items():
        for name, rate in called.items():
            place = dc if (name, dc) in CALLS else "frankfurt"
            shows_call(
                console,
                f"{caller} {dc}",
                f"{name} {place}",
                Rate=about(rate, tolerance),
                State="Healthy",
            )
    shows_call(console, "checkout virginia", "payments virginia", p50=(100, 250))


@pytest.fixture
def mesh() -> Iterator[Mesh]:
    datacenters = (DatacenterSpec("frankfurt"), DatacenterSpec("virginia"))
    spec = WorldSpec(datacenters, acl=AclSpec(), log_level="INFO", agent_config={"ui": True})
    with running_world(spec, ready_s=WAIT_TIMEOUT_S) as world:
        yield Mesh(world)


@pytest.fixture
def shop(mesh: Mesh) -> Iterator[Shop]:
    started = start_shop(mesh)
    with steady_load(load_of(started)):
        yield started


@pytest.fixture
def console(mesh: Mesh, shop: Shop) -> Iterator[Console]:
    world = mesh.world
    with (
        chromium() as browser,
        tab(browser, world.url(world.gateways()[0]), world.spec.acl.master) as opened,
    ):
        yield opened


def test_the_graph_follows_a_failover_and_an_outage(
    console: Console, mesh: Mesh, shop: Shop
) -> None:
    console.visit("traffic")
    shows_all_rates(console, tolerance=0.1)
    console.page.wait_for_timeout(20_000)  # The browser's start has slowed the calls down.
    expect(console.page.locator("main :is(.bad, .warn, .notice)")).to_have_count(0)
    photograph(console, "traffic")

    search = shop["storefront", "frankfurt"].upstreams["search"]
    with steady_load([SteadyCalls(search, 1, status=500)]):
        fail_over(console, shop)
        shows_call(console, "storefront frankfurt", "search frankfurt", Errors=about(10))
        photograph(console, "traffic-failover")
    console.page.locator(".site", has_text="payments").first.click()
    console.shows("Traffic of payments")
    photograph(console, "traffic-focus")

    console.visit("traffic")
    mesh.world.envoy(mesh.world.gateways("virginia")[0]).kill()
    expect(console.page.get_by_label("ledger in virginia: Unknown", exact=True)).to_be_visible()
    console.shows("Test the path to virginia")
    shows_call(console, "storefront virginia", "checkout virginia", State="Unknown")
    photograph(console, "broken-traffic-datacenter")


def test_federated_prometheus_servers_supply_the_history(console: Console, mesh: Mesh) -> None:
    here, there = mesh.world.gateways()
    mesh.service(there, "prometheus", Port=PORT)
    central = scraped_service(mesh, here, "prometheus", upstream("prometheus", "virginia"))
    start_prometheus(mesh, there, every="15s")
    start_prometheus(mesh, here, central.upstream_ports["prometheus"], "15s")
    connect_console(mesh, here)
    console.page.wait_for_timeout(300_000)
    console.visit("traffic?period=5m")
    shows_all_rates(console, tolerance=0.05)
