"""The traffic screen with steady, known traffic in two isolated datacenters.

The figures come first from the agents alone, and then from a Prometheus in each datacenter. It also
takes the pictures of that screen, for `make screenshots`.
"""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from proconsul.dev.load import SteadyCalls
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
from tests.e2e.console_world import token_with

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1200)]

CALLS = {
    ("storefront", "frankfurt"): {"checkout": 4, "search": 10},
    ("checkout", "frankfurt"): {"payments": 3, "ledger": 2},
    ("search", "frankfurt"): {},
    ("payments", "frankfurt"): {},
    ("ledger", "frankfurt"): {},
    ("storefront", "virginia"): {"checkout": 2},
    ("checkout", "virginia"): {"payments": 1},
    ("payments", "virginia"): {},
    ("ledger", "virginia"): {},
}
"""The calls per second of each service. Every tenth search fails, and a payment takes 120 ms."""
VIEWER = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }'
Shop = dict[tuple[str, str], Instance]


def start_shop(mesh: Mesh) -> Shop:
    mesh.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
    mesh.intention("*", "*", "allow")
    for name in ("checkout", "search", "payments"):
        mesh.configure("service-defaults", name, Protocol="http")
    for name in ("payments", "ledger"):
        mesh.configure("service-resolver", name, Failover={"*": {"Datacenters": ["virginia"]}})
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


def about(value: float) -> tuple[float, float]:
    return 0.95 * value, 1.05 * value


def fail_over(console: Console, shop: Shop) -> None:
    for name in ("payments", "ledger"):
        shop[name, "frankfurt"].kill()
    console.page.wait_for_timeout(60_000)
    for name, rate in CALLS["checkout", "frankfurt"].items():
        caller = "checkout frankfurt"
        shows_call(console, caller, f"{name} virginia", Rate=about(rate), State="Failover")
        shows_call(console, caller, f"{name} frankfurt", State="Skipped")


def test_the_graph_follows_a_failover_and_an_outage() -> None:
    datacenters = (DatacenterSpec("frankfurt"), DatacenterSpec("virginia"))
    spec = WorldSpec(datacenters, acl=AclSpec(), log_level="INFO", agent_config={"ui": True})
    with running_world(spec, ready_s=WAIT_TIMEOUT_S) as world, chromium() as browser:
        mesh = Mesh(world)
        (here, there) = world.gateways()
        shop = start_shop(mesh)
        mesh.service(there, "prometheus", Port=PORT)
        central = scraped_service(mesh, here, "prometheus", upstream("prometheus", "virginia"))
        start_prometheus(mesh, there, every="15s")
        prometheus = start_prometheus(mesh, here, central.upstream_ports["prometheus"], "15s")
        token = token_with(mesh.primary, "viewer", VIEWER)
        with steady_traffic(shop), tab(browser, world.url(here), token) as console:
            console.visit("traffic")
            shows_call(console, "storefront virginia", "checkout virginia", State="Configured")
            photograph(console, "traffic-without-prometheus")
            connect_console(mesh, here)
            console.page.wait_for_timeout(60_000)
            for (caller, dc), called in CALLS.items():
                for name, rate in called.items():
                    errors = about(10 if name == "search" else 0)
                    shows_call(
                        console, f"{caller} {dc}", f"{name} {dc}", Rate=about(rate), Errors=errors
                    )
            shows_call(console, "checkout virginia", "payments virginia", p50=(100, 250))
            photograph(console, "traffic-before-failover")

            fail_over(console, shop)
            photograph(console, "traffic")
            console.page.locator(".site", has_text="payments").first.click()
            console.shows("Traffic of payments")
            photograph(console, "traffic-focus")

            console.visit("traffic")
            world.envoy(there).kill()
            expect(
                console.page.get_by_label("ledger in virginia: Unknown", exact=True)
            ).to_be_visible()
            console.shows("Test the path to virginia")
            shows_call(console, "storefront virginia", "checkout virginia", State="Unknown")
            photograph(console, "broken-traffic-datacenter")
            prometheus.kill()
            console.shows("Prometheus cannot be queried")
            photograph(console, "broken-traffic-prometheus")
