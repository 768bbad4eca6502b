"""What the console states about denials, holders, splits and unknown callers, in a real browser.

web calls api over HTTP and db over TCP, through real Envoys. All tests share one world.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Locator, expect

from proconsul.dev.load import SteadyCalls, steady_load
from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.testing.worlds import AclSpec, DatacenterSpec, WorldSpec, running_world
from tests.e2e.console_browser import Console, chromium, tab
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.nightly]


@pytest.fixture(scope="module")
def mesh() -> Iterator[Mesh]:
    peers.chromium()
    spec = WorldSpec((DatacenterSpec("dc1"),), acl=AclSpec(), agent_config={"ui": True})
    with running_world(spec, ready_s=WAIT_TIMEOUT_S) as world:
        mesh = Mesh(world)
        [host] = world.gateways()
        mesh.configure("service-defaults", "api", Protocol="http")
        for name in ("api", "db"):
            mesh.service(host, name)
        web = mesh.service(host, "web", upstream("api"), upstream("db"))
        with steady_load([SteadyCalls(client, 3) for client in web.upstreams.values()]):
            yield mesh


@pytest.fixture(scope="module")
def browser(mesh: Mesh) -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture
def console(browser: Browser, mesh: Mesh) -> Iterator[Console]:
    world = mesh.world
    assert world.spec.acl
    with tab(browser, world.url(world.servers()[0]), world.spec.acl.master) as opened:
        yield opened


def _figure(console: Console, label: str) -> Locator:
    return console.page.locator(".figures > div").filter(has_text=label)


def test_the_totals_of_traffic_show_denials_and_failed_connections(console: Console) -> None:
    console.visit("traffic")
    expect(_figure(console, "Denied calls")).to_contain_text("2of 2")
    for label in ("Failed requests", "Failed connections"):
        expect(_figure(console, label)).to_contain_text(re.compile(r"(100|9\d(\.\d)?)%"))
        expect(_figure(console, label)).to_have_class("bad")


def test_the_headline_says_that_a_misspelt_source_is_not_registered(
    console: Console, mesh: Mesh
) -> None:
    warning = "wbe is not registered in dc1, so the verdict holds only for connect dial."
    console.visit("path-test?from=service:wbe&to=service:db")
    console.tests_path(f"{warning} With it, wbe does not reach db")
    intention = mesh.intention("*", "db", "allow")
    console.tests_path(f"{warning} With it, wbe reaches db")
    expect(console.page.locator(".notice.good, summary .good")).to_have_count(0)
    mesh.primary.delete(intention)


def test_a_policy_lists_the_tokens_that_have_it_through_a_role(
    console: Console, mesh: Mesh
) -> None:
    mesh.primary.put("/v1/acl/role", {"Name": "ops", "Policies": [{"Name": "global-management"}]})
    mesh.primary.put("/v1/acl/token", {"Description": "Anna", "Roles": [{"Name": "ops"}]})
    console.visit("policies?name=global-management")
    expect(console.row("Anna")).to_contain_text("through the role ops")
    console.follow("Anna")
    console.shows("role: ops")
    console.visit("tokens?q=global-management")
    expect(console.row("Anna")).to_be_visible()


def test_a_split_with_the_weight_0_gets_no_calls(console: Console, mesh: Mesh) -> None:
    for name in ("shop", "shop-v2"):
        mesh.configure("service-defaults", name, Protocol="http")
    splits = [{"Weight": 0, "Service": "shop-v2"}, {"Weight": 100}]
    mesh.configure("service-splitter", "shop", Splits=splits)
    route = {"Match": {"HTTP": {"PathPrefix": "/beta"}}, "Destination": {"Service": "shop-v2"}}
    mesh.configure("service-router", "shop", Routes=[route])
    console.visit("config-entries?kind=service-splitter&name=shop")
    rows = console.page.get_by_role("table", name="Targets").locator("tbody tr")
    expected = (
        r"/beta\*\s*shop-v2.*dc1100%",
        r"others\s*shop-v2.*dc10%",
        r"others\s*shop\s.*dc1100%",
    )
    expect(rows).to_have_text([re.compile(text, re.DOTALL) for text in expected])
