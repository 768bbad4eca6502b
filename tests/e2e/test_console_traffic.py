"""Live traffic, colours, peers and remedies in a real browser, with the services of the README.

web in dc1 calls api, which runs only in dc2. There is no Prometheus. All tests share one world.
"""

from collections.abc import Iterator
from functools import partial

import pytest
from msgspec import to_builtins
from playwright.sync_api import Browser, expect

from proconsul.dev.load import SteadyCalls, steady_load
from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation import remedies
from proconsul.testing.worlds import AclSpec, DatacenterSpec, WorldSpec, running_world
from tests.e2e.console_browser import INSECURE_HOST, PHONE, Console, chromium, tab
from tests.e2e.console_traffic import shows_call
from tests.e2e.console_world import token_with
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.ci]

VIEWER = """operator = "read"
    node_prefix "" { policy = "read" }
    service_prefix "" { policy = "read" }"""
TRAFFIC = "**/v1/internal/mesh/traffic*"
COLOURED = (
    """[...document.querySelectorAll("main :is(.bad, .warn)")].map((part) => part.textContent)"""
)
SET_HIDDEN = """(value) => {
  Object.defineProperty(document, "hidden", { value, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""
OVERLAPS = """[...document.querySelectorAll(".map :is(.site, .peer) > rect")]
  .map((box) => box.getBoundingClientRect())
  .filter((a, at, all) => a.left < 0 || a.right > innerWidth || all.slice(0, at).some((b) =>
    a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom)).length"""


@pytest.fixture(scope="module")
def mesh() -> Iterator[Mesh]:
    peers.chromium()
    datacenters = (DatacenterSpec("dc1"), DatacenterSpec("dc2"))
    spec = WorldSpec(datacenters, acl=AclSpec(), log_level="INFO", agent_config={"ui": True})
    with running_world(spec, ready_s=WAIT_TIMEOUT_S) as world:
        mesh = Mesh(world)
        here, there = world.gateways()
        mesh.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
        mesh.configure("service-failover", "*", Mode="nearest")
        mesh.configure("service-defaults", "api", Protocol="http")
        mesh.intention("web", "api", "allow")
        mesh.service(there, "api")
        web = mesh.service(here, "web", upstream("api"))
        web.reaches("api", "api")
        with steady_load([SteadyCalls(web.upstreams["api"], 5, delay_ms=30)]):
            yield mesh


@pytest.fixture(scope="module")
def browser(mesh: Mesh) -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture(scope="module")
def token(mesh: Mesh) -> str:
    secret = token_with(mesh.primary, "viewer", VIEWER)
    mesh.token("web")  # waits for the replication of both tokens
    return secret


@pytest.fixture
def console(browser: Browser, mesh: Mesh, token: str) -> Iterator[Console]:
    """The console of a client agent, over plain HTTP as from another machine."""
    url = mesh.world.url(mesh.world.gateways()[0]).replace("127.0.0.1", INSECURE_HOST)
    with tab(browser, url, token) as opened:
        yield opened


def nothing_is_coloured(console: Console) -> None:
    for address, text in {
        "traffic?service=api": "Healthy",
        "services": "web",
        "services?service=api": "dc1 → dc2",
        "services?service=web": "dc1 → dc2",
    }.items():
        console.visit(address)
        console.shows(text)
        console.settles()
        console.evaluates(COLOURED, [])
    console.visit("path-test?from=service:web@dc1&to=service:api")
    console.tests_path("Not used: api in dc1")
    expect(console.page.get_by_role("heading", name="To api in dc1")).to_have_count(0)


def test_a_service_that_runs_elsewhere_has_live_figures_and_no_colour(console: Console) -> None:
    console.visit("traffic")
    shows_call(
        console, "web dc1", "api dc2", State="Healthy", Rate=(0.1, 6), Errors="0%", p50=(25, 2000)
    )
    expect(console.page.locator(".graph .site")).to_have_count(2)
    nothing_is_coloured(console)
    console.visit("federation")
    console.shows("Every called service has a healthy instanceChecked in 2 datacenters.")
    expect(console.page.get_by_text("Up to date in 1 of 1 datacenter")).to_be_visible()
    expect(console.page.get_by_text("Up to date", exact=True).first).to_be_hidden()


def test_a_gap_shows_one_step_to_copy_and_folds_the_rest(console: Console) -> None:
    restart = remedies.restart_agent("dc2", ["s1`proconsul leave; reboot`"])
    remedy = (
        *remedies.run("dc2", "services", "add", "a. If b; on c", "-shared"),
        *remedies.look_there("dc2"),
        *remedies.provided(remedies.NO_HELP, restart),
    )
    gap = to_builtins(
        FindingRow(datacenter="dc2", cause="x", reason="An agent is silent.", steps=remedy)
    )
    page = console.page
    report = {"Calls": [], "Measured": [], "Gaps": [gap]}
    page.route(TRAFFIC, lambda route: route.fulfill(json=report))
    console.visit("traffic")
    console.shows("There are no figures for web in dc1")
    commands = page.locator(".remedy .copyable:visible")
    expect(commands).to_have_count(1)
    assert page.evaluate("navigator.clipboard") is None
    console.press("Copy")
    search = page.get_by_role("searchbox")
    search.press("Control+V")
    expect(search).to_have_value("proconsul services add 'a. If b; on c' -shared")
    page.get_by_text("1 more step and 1 alternative").click()
    expect(commands).to_have_count(3)
    expect(commands.filter(has_text="reboot")).to_have_count(0)


@pytest.mark.nightly
def test_a_raw_error_is_folded_and_the_topology_stays(console: Console) -> None:
    console.expected_400.add("internal/mesh/traffic")
    console.page.route(TRAFFIC, lambda route: route.fulfill(status=400, body="Bad request: no way"))
    console.visit("traffic")
    console.shows("The traffic cannot be measured")
    shows_call(console, "web dc1", "api dc2", State="Configured")
    error = console.page.get_by_text("Bad request: no way", exact=True)
    expect(error).to_be_hidden()
    console.page.get_by_text("The agent's error").click()
    expect(error).to_be_visible()


@pytest.mark.nightly
def test_connections_to_a_peer_get_a_lane_and_totals_of_their_own(console: Console) -> None:
    source = {"Source": "web", "SourceDatacenter": "dc1", "Protocol": "tcp"}
    destination = {"Destination": "db", "DestinationDatacenter": "", "DestinationPeer": "acme"}
    figures = {"Rate": 2, "Errors": 0, "Rejected": 0, "Open": 8, "Bytes": 100}
    call = {**source, **destination, **figures, "P50": None, "P95": None}
    report = {"Calls": [call], "Measured": [{"Service": "web", "Datacenter": "dc1"}], "Gaps": []}
    console.page.route(TRAFFIC, lambda route: route.fulfill(json=report))
    console.visit("traffic")
    shows_call(console, "web dc1", "db.acme.peer acme.peer", State="Healthy", Rate="2 conn/s")
    shows_call(console, "web dc1", "api dc2", State="Idle")
    console.shows("Open connections8")
    console.evaluates(COLOURED, [])


@pytest.mark.nightly
def test_a_tab_that_is_hidden_or_elsewhere_asks_for_no_traffic(console: Console) -> None:
    page = console.page
    page.add_init_script(
        """window.asked = 0;
        const send = fetch;
        fetch = (url, options) => (asked += url.includes("mesh/traffic"), send(url, options));"""
    )
    console.visit("traffic")
    for look_away in (partial(page.evaluate, SET_HIDDEN, True), partial(console.visit, "nodes")):
        console.evaluates("asked > 1", True)
        look_away()
        page.evaluate("asked = 0")
        page.wait_for_timeout(5000)
        assert page.evaluate("asked") == 0
        page.evaluate(SET_HIDDEN, False)


@pytest.mark.nightly
def test_the_map_has_the_peers_of_all_datacenters(console: Console, mesh: Mesh) -> None:
    for datacenter, names in {"dc1": ("acme", "bank", "cargo"), "dc2": ("depot", "east")}.items():
        api = mesh.world.api(mesh.world.servers(datacenter)[0], WAIT_TIMEOUT_S)
        for name in names:
            api.post("/v1/peering/token", {"PeerName": name})
    console.visit("federation")
    expect(console.page.locator(".map .peer")).to_have_count(5)
    console.evaluates(OVERLAPS, 0)
    console.resize(PHONE)
    console.evaluates(OVERLAPS, 0)
    console.page.get_by_label("Peer depot of dc2").click()
    expect(console.page.get_by_role("heading", name="depot")).to_be_visible()


@pytest.mark.nightly
def test_a_caller_without_a_port_and_an_external_service_are_healthy(
    console: Console, mesh: Mesh
) -> None:
    host = mesh.world.gateways()[0]
    address = mesh.world.network.ports(host).envoy_admin[0]
    mesh.intention("cron", "db", "allow")
    db = mesh.service(host, "db", proxy={"Config": {"external_host": address}})
    caller = {"Upstreams": [{**upstream("db"), "LocalBindPort": mesh.port()}]}
    sidecar = {"Port": mesh.port(), "Proxy": caller, "Check": {"TTL": "1h", "Status": "passing"}}
    mesh.register(
        host,
        {"Name": "cron", "Meta": {"outbound-only": "true"}, "Connect": {"SidecarService": sidecar}},
    )
    for screen, text in {
        "services?service=cron": "Only makes calls",
        "services?service=db": "(external)",
        "traffic?service=db": "Some proxies in dc1 have no figures",  # cron has no Envoy
    }.items():
        console.visit(screen)
        console.shows(text)
        console.settles()
        console.evaluates(COLOURED, [])
    mesh.world.api(host).put("/v1/agent/service/deregister/cron")
    mesh.remove(db)


@pytest.mark.nightly
def test_a_failure_and_a_loss_are_coloured_but_a_drain_is_not(console: Console, mesh: Mesh) -> None:
    remote, web = mesh.all_instances[:2]
    local = mesh.service(web.host, "api", instance="api-here")
    web.reaches("api", local.id)
    agent = mesh.world.api(web.host, WAIT_TIMEOUT_S)
    shows = partial(shows_call, console, "web dc1")

    agent.put("/v1/agent/service/maintenance/api-here", enable="true")
    console.visit("traffic")
    shows("api dc1", State="Drained")
    nothing_is_coloured(console)

    local.kill()
    agent.put("/v1/agent/service/maintenance/api-here", enable="false")
    console.visit("traffic")
    shows("api dc2", State="Failover", Errors="0%")
    expect(console.page.locator(".site.bad")).to_contain_text("1 of 1 critical")
    assert console.page.evaluate(COLOURED)

    mesh.remove(local)
    remote.kill()
    shows("api dc2", Errors="100%")
    expect(console.page.locator(".graph .site")).to_have_count(2)
    console.visit("federation")
    expect(console.page.locator("main .card summary").first).to_contain_text("api is down in dc2")
    console.visit("traffic")

    mesh.remove(remote)
    expect(console.page.locator(".site.bad").first).to_contain_text("No instance")
