"""What the console states about denials, holders, splits and unknown callers, in a real browser.

web calls api over HTTP and db over TCP, through real Envoys. All tests share one world.
"""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Locator, expect

from proconsul.dev.load import SteadyCalls, steady_load
from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.testing.worlds import AclSpec, DatacenterSpec, WorldSpec, running_world
from tests.e2e.console_browser import Console, chromium, tab
from tests.e2e.console_world import token_with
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


def test_requests_that_an_http_rule_denies_have_failed(console: Console, mesh: Mesh) -> None:
    rules = [{"Action": "allow", "HTTP": {"PathPrefix": "/never-called"}}]
    mesh.configure("service-intentions", "api", Sources=[{"Name": "web", "Permissions": rules}])
    console.visit("traffic")
    expect(console.row("api")).to_contain_text(re.compile(r"(100|9\d(\.\d)?)% denied"))
    expect(_figure(console, "Failed requests")).to_have_text(re.compile(r"(100|9\d(\.\d)?)%$"))
    mesh.primary.delete("/v1/config/service-intentions/api")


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
    for column, texts in (
        (1, ["/beta*", "All others", "All others"]),
        (4, ["100%", "0%, no calls", "100%"]),
    ):
        expect(rows.locator(f"td:nth-child({column})")).to_have_text(texts)
    expect(rows.get_by_role("link")).to_have_text(["shop-v2", "shop-v2", "shop"])


def test_a_narrow_token_is_not_told_that_hidden_things_are_absent(
    browser: Browser, mesh: Mesh
) -> None:
    rules = (
        'operator = "read"\nservice "api" { policy = "read" }\nnode_prefix "" { policy = "read" }'
    )
    token = token_with(mesh.primary, "team", rules)
    with tab(browser, mesh.world.url(mesh.world.servers()[0]), token) as console:
        console.visit("services")
        console.shows("Only the services and instances that your token may read")
        expect(console.row("api")).to_contain_text("Unknown")
        console.follow("api")
        console.shows("The answer for dc1 is incomplete")
        console.shows("No calls are known")
        console.visit("certificates")
        console.shows("Not all leaves are known")
        console.visit("config-entries")
        console.shows("Service defaults 1")
        expect(console.page.get_by_role("main")).not_to_contain_text("Service router 0")


def test_a_declared_device_without_a_machine_is_shown_as_not_served(
    console: Console, mesh: Mesh
) -> None:
    plc = {"Name": "plc", "Address": "192.0.2.7", "Ports": ["502", "5900-5903"]}
    mesh.configure("devices", "factory1", Devices=[plc])
    console.visit("devices")
    for text in ("502,5900-5903", "Not served", "no machine is named"):
        expect(console.row("plc")).to_contain_text(text)
    console.follow("Show the entry")
    console.shows("192.0.2.7")
