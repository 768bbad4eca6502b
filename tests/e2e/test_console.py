"""The console in a real browser, against three federated datacenters with ACLs.

All tests share one world. Those that damage it come last.
"""

import json
import re
from base64 import b64encode
from collections.abc import Iterator
from copy import replace
from functools import partial
from urllib.parse import quote

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from playwright.sync_api import Browser, Route, expect

from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.waiting import until
from proconsul.domain.diagnosis.causes.peering import IMPORT_REFUSED
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation.machines import MachineContact, MachineList, MachineSummary
from proconsul.domain.peering.remedies import ask_peer
from proconsul.peering.status.report import PeeringReport, PeerRow, quoted
from proconsul.testing.worlds import Api, World
from tests.e2e.console_browser import PHONE, Console, chromium, tab
from tests.e2e.console_traffic import (
    await_scrape,
    connect_console,
    forget_samples,
    scraped_service,
    shows_call,
    start_prometheus,
)
from tests.e2e.console_world import register_callers, register_many, register_pod, shop, token_with
from tests.e2e.e2e_support import status_shows
from tests.support import peers
from tests.support.issuer_support import Issuer

pytestmark = [pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.ci]

HOSTILE = "\"'><img src=x onerror=alert(1)><script>alert(2)</script>${3}`#?%&"
OVERLAPS = """[...document.querySelectorAll(".graph a rect")].map((box) => box.getBoundingClientRect())
  .filter((a, at, all) => all.slice(0, at).some((b) =>
    a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom)).length"""
VIOLATIONS = """async (rules) => {
  const { violations } = await axe.run({ runOnly: rules, resultTypes: ["violations"] });
  return violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
}"""


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    peers.chromium()
    with shop() as running:
        yield running


@pytest.fixture(scope="module")
def browser(world: World) -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture
def api(world: World) -> Api:
    return world.api(world.servers()[0], 60.0)


@pytest.fixture
def console(browser: Browser, world: World) -> Iterator[Console]:
    """The console of the primary's server, with the token that may do everything."""
    with tab(browser, world.url(world.servers()[0]), world.spec.acl.master) as opened:
        yield opened


def test_the_first_picture_needs_less_than_200_kb_from_the_agent_alone(
    console: Console, world: World
) -> None:
    console.visit("federation")
    expect(console.page.locator(".map .site")).to_have_count(3)
    loaded = console.page.evaluate(
        "performance.getEntries().filter(e => e.initiatorType).map(e => [e.name, e.transferSize])"
    )
    assert all(url.startswith(world.url(world.servers()[0])) for url, _ in loaded)
    assert 20_000 < sum(size for _, size in loaded) < 200_000


@pytest.mark.nightly
def test_every_screen_shows_the_world_and_is_accessible(console: Console) -> None:
    console.visit("federation")
    console.page.evaluate(peers.axe().read_text())
    for _ in console.tour():
        console.evaluates(VIOLATIONS, [], argument=["wcag2a", "wcag2aa"])


@pytest.mark.nightly
def test_every_screen_fits_a_phone(console: Console) -> None:
    console.resize(PHONE)
    for _ in console.tour():
        console.evaluates("document.documentElement.scrollWidth", PHONE["width"])


@pytest.mark.nightly
def test_the_dark_theme_is_remembered_and_legible(console: Console) -> None:
    console.visit("services")
    console.press("Light or dark")
    console.page.reload()
    console.shows("1 of 6 critical")
    expect(console.page.locator("html")).to_have_css("color-scheme", "dark")
    console.page.evaluate(peers.axe().read_text())
    console.evaluates(VIOLATIONS, [], argument=["color-contrast"])


@pytest.mark.nightly
def test_a_path_and_a_loss_are_chosen_on_their_screens(console: Console) -> None:
    console.visit("path-test")
    console.shows("virginia")
    target = console.page.get_by_role("group", name="To")
    target.locator("[name=kind]").select_option("Server")
    target.locator("[name=name]").fill("virginia-s1")
    target.locator("[name=datacenter]").select_option("virginia")
    console.tests_path("frankfurt reaches virginia-s1")
    console.visit("what-if")
    console.press("server virginia-s1")
    console.shows("Quorum lost")
    console.visit("what-if?datacenter=frankfurt")
    console.shows("If the primary is lost for good")
    expect(console.page.get_by_role("main")).not_to_contain_text("enable_token_replication")


def test_a_key_is_created_edited_and_deleted(console: Console, api: Api) -> None:
    console.visit("keys")
    console.press("New key")
    console.submit("Save", Key="notes/greeting", Value="hello")
    console.shows("Flags 0")
    console.page.get_by_label("Value").fill("grüß dich")
    console.press("Save")
    console.shows("Saved notes/greeting")
    assert api.kv_get("notes/greeting") == "grüß dich"
    console.shows(f"Index {api.get('/v1/kv/notes/greeting')[0]['ModifyIndex']} ")
    console.press("Delete")
    console.submit("Delete")
    console.shows("No such key")


@pytest.mark.nightly
def test_an_edit_does_not_overwrite_somebody_elses(console: Console, api: Api) -> None:
    api.kv_put("contested", "first")
    console.visit("keys?key=contested")
    console.page.get_by_label("Value").fill("mine")
    api.kv_put("contested", "theirs")
    console.shows("Somebody else has changed this key")
    console.press("Save")
    console.shows("nothing was written")
    assert api.kv_get("contested") == "theirs"
    console.press("Let mine replace theirs")
    console.press("Save")
    console.shows("Saved contested")
    assert api.kv_get("contested") == "mine"


@pytest.mark.nightly
def test_a_lock_keeps_binary_values_and_large_flags(console: Console, api: Api) -> None:
    api.request("PUT", f"/v1/kv/binary?flags={2**64 - 3}", b"\xff\x00\r")
    console.visit("keys?key=binary")
    console.shows("Value in Base64")
    console.press("Lock")
    console.page.get_by_role("combobox", name="Node").select_option("frankfurt-s1")
    console.submit("Lock", Name="by-hand")
    console.shows("Locked by session")
    console.press("Unlock")
    console.submit("Unlock")
    console.shows("Unlocked binary")
    (entry,) = api.get("/v1/kv/binary")
    assert (entry["Value"], entry["Flags"], entry.get("Session")) == ("/wAN", 2**64 - 3, None)
    console.visit("sessions")
    console.row("by-hand").get_by_role("button").click()
    console.submit("Delete")
    console.shows("Deleted the session by-hand")


@pytest.mark.nightly
def test_an_intention_is_created_denied_and_deleted(console: Console, api: Api) -> None:
    console.visit("intentions?source=crawler&destination=search")
    console.press("New intention")
    console.submit("Save", Source="crawler", Destination="search")
    console.shows("crawler may call search")
    for action, verdict in (("Deny", "crawler may not call"), ("By HTTP request", "It depends")):
        console.row("crawler").get_by_role("button", name="Edit").click()
        console.page.get_by_role("combobox", name="Action").select_option(action)
        expect(console.page.get_by_label("Permissions")).to_have_count(int(action != "Deny"))
        console.submit("Save")
        console.shows(verdict)
        expect(console.row("crawler")).to_contain_text(action.replace("HTTP ", ""))
    console.row("crawler").get_by_role("button", name="Delete").click()
    console.submit("Delete")
    console.shows("Deleted the intention")
    assert "crawler" not in [row["SourceName"] for row in api.get("/v1/connect/intentions")]

    reads = {"Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}
    for sides in (
        "source=dc:frankfurt/crawler&destination=search",
        "source=crawler&destination=dc:virginia/search",
    ):
        api.put(f"/v1/connect/intentions/exact?{sides}", reads)
        console.visit(
            "intentions?source=crawler&destination=search" + "&dc=virginia" * ("virginia" in sides)
        )
        console.shows("It depends")
        api.delete(f"/v1/connect/intentions/exact?{sides}")


@pytest.mark.nightly
def test_an_intention_names_a_group_and_a_dotted_site_is_refused(
    console: Console, api: Api
) -> None:
    group = {"Kind": "datacenter-group", "Name": "far", "Datacenters": ["singapore"]}
    api.put("/v1/config", group)
    console.visit("intentions?source=fitter&destination=press.singapore")
    console.shows("Write dc:singapore/press")
    console.visit("intentions?source=fitter&destination=dc:singapore/press")
    console.press("New intention")
    console.submit("Save", Source="fitter", Destination="press.far")
    console.shows("Write group:far/press")
    for name in "singapore/press", "press@singapore":
        console.submit("Save", Destination=name)
        console.shows(f'No service is named "{name}"')
    console.submit("Save", Destination="dc:mars/press")
    console.shows("No datacenter mars is known")
    assert "fitter" not in [row["SourceName"] for row in api.get("/v1/connect/intentions")]
    console.submit("Save", Destination="group:far/press")
    console.shows("fitter may call dc:singapore/press")
    expect(console.row("fitter")).to_contain_text(re.compile(r"in the group far\s*singapore"))
    exact = "/v1/connect/intentions/exact?source=fitter&destination=group:far/press"
    api.put(exact, {"Action": "allow", "Meta": {"ticket": "7"}, "Description": "for now"})
    console.visit("intentions?source=fitter&destination=dc:singapore/press")
    console.shows("for now")  # The edit of an older row would be interrupted by a question.
    console.row("fitter").get_by_role("button", name="Edit").click()
    console.submit("Save", Description="until May")
    expect(console.row("fitter")).to_contain_text("until May")
    assert api.get(exact)["Meta"] == {"ticket": "7"}
    console.row("fitter").get_by_role("button", name="Edit").click()
    console.page.get_by_role("combobox", name="Action").select_option("Deny")
    console.submit("Save")
    console.shows("fitter may not call dc:singapore/press")

    console.visit("config-entries?kind=datacenter-group&name=far")
    console.press("New entry")
    lower = {"kind": "service-intentions", "name": "press.singapore"}
    denial = lower | {"sources": [{"name": "fitter", "action": "deny"}]}
    console.page.get_by_role("textbox", name="Entry").fill(json.dumps(denial))
    console.press("Save")
    console.shows('No service is named "press.singapore"')
    console.discard()
    api.put(exact, {"Action": "allow"})
    console.press("Edit")
    larger = group | {"Datacenters": ["singapore", "virginia"]}
    console.page.get_by_role("textbox", name="Entry").fill(json.dumps(larger))
    console.press("Save")
    console.shows("allows fitter => press in virginia")
    console.press("Done")
    console.visit("intentions")
    console.row("fitter").get_by_role("button", name="Delete").click()
    console.submit("Delete")
    console.shows("Deleted the intention fitter → group:far/press")
    api.delete("/v1/config/datacenter-group/far")


@pytest.mark.nightly
def test_a_client_of_a_secondary_edits_a_config_entry_safely(
    browser: Browser, world: World, api: Api
) -> None:
    entry = '{"Kind": "service-defaults", "Name": "mail", "Protocol": "%s"}'
    with tab(browser, world.url(world.gateways("virginia")[0]), world.spec.acl.master) as console:
        console.visit("config-entries")
        console.press("New entry")
        console.submit("Save", Entry=entry % "tcp")
        console.shows('"Protocol": "tcp"')
        console.press("Edit")
        api.request("PUT", "/v1/config", (entry % "grpc").encode())
        console.submit("Save", Entry=entry % "http2")
        console.shows("Somebody else has changed this")
        console.discard()
        console.shows('"Protocol": "grpc"')
        console.press("Edit")
        console.submit("Save", Entry=entry % "http2")
        console.shows('"Protocol": "http2"')
        console.press("Delete")
        console.submit("Delete")
        console.shows("Deleted service-defaults mail")


@pytest.mark.nightly
def test_a_client_of_a_secondary_edits_acls_and_intentions_by_check_and_set(
    browser: Browser, world: World, api: Api
) -> None:
    policy = {"Name": "raced", "Rules": ""}
    policy_path = f"/v1/acl/policy/{json.loads(api.put('/v1/acl/policy', policy))['ID']}"
    api.put("/v1/connect/intentions/exact?source=racer&destination=track", {"Action": "allow"})

    def change_first(route: Route) -> None:
        api.put(policy_path, policy | {"Description": "theirs"})
        route.continue_()

    with tab(browser, world.url(world.gateways("virginia")[0]), world.spec.acl.master) as console:
        console.visit("policies?name=raced")
        console.shows("raced")
        console.press("Edit")
        console.page.route(re.compile("cas="), change_first, times=1)
        console.submit("Save", Description="mine")
        console.shows("somebody else has changed it")
        console.discard()
        console.shows("theirs")
        console.press("Edit")
        console.submit("Save", Description="mine")
        console.shows("Saved")
        console.visit("intentions")
        console.row("racer").get_by_role("button", name="Delete").click()
        console.submit("Delete")
        console.shows("Deleted the intention")


@pytest.mark.nightly
def test_a_policy_a_role_and_a_token_are_written_and_tried(console: Console) -> None:
    console.visit("policies")
    console.press("New policy")
    console.submit("Save", Name="auditing", Rules='key_prefix "audit/" { policy = "read" }')
    console.shows("Saved the policy")
    console.visit("roles")
    console.press("New role")
    console.page.get_by_label("auditing").check()
    console.submit("Save", Name="auditor")
    console.row("auditor").get_by_role("button", name="Edit").click()
    console.submit("Save", Description="Reads the books")
    console.shows("Reads the books")
    console.visit("tokens")
    console.press("New token")
    console.page.get_by_label("auditor").check()
    console.fill(Description="Ada", Expires="2h")
    console.press("Save")
    console.submit("Done")
    console.follow("Ada")
    console.press("Edit")
    console.submit("Save", Service="books", Templated="builtin/node:n1")
    console.shows("builtin/node:n1")
    console.shows("service: books")
    console.page.get_by_label("with the name").fill("audit/2026")
    console.press("Try")
    console.shows('The rule key_prefix "audit/" of auditing decides')
    console.press("Delete")
    console.submit("Delete")
    console.shows("Deleted Ada")


@pytest.mark.nightly
def test_an_auth_method_is_written_and_signs_in(
    console: Console, browser: Browser, world: World, api: Api
) -> None:
    issuer = Issuer()
    console.visit("auth-methods")
    console.press("New auth method")
    console.submit("Save", Name="staff", Configuration=json.dumps(issuer.config()))
    console.shows("nobody can log in")
    console.press("New rule")
    console.submit("Save", With="${value.name}")
    console.shows("service: ${value.name}")
    with tab(browser, world.url(world.servers()[0])) as visitor:
        visitor.visit("tokens?accessor=self")
        visitor.press("Use an auth method")
        with visitor.page.expect_event("load"):
            visitor.submit("Sign in", Auth="staff", JWT=issuer.sign())
        visitor.shows("by a login with staff")
        with visitor.page.expect_event("load"):
            visitor.press("Sign out")
    assert not api.get("/v1/acl/tokens", authmethod="staff")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("endpoint", "fields", "address"),
    [
        ("acl/policy", {"Name": "disputed"}, "policies?name=disputed"),
        ("acl/role", {"Name": "disputed"}, "roles?q=disputed"),
        ("acl/token", {}, "tokens?accessor={}"),
        (
            "connect/intentions",
            {"SourceName": "disputed", "DestinationName": "search", "Action": "deny"},
            "intentions?q=disputed",
        ),
    ],
)
def test_a_dialog_does_not_overwrite_a_change_made_meanwhile(
    console: Console, api: Api, endpoint: str, fields: dict[str, str], address: str
) -> None:
    method = "PUT" if endpoint.startswith("acl") else "POST"
    _, _, response = api.request(method, f"/v1/{endpoint}", json.dumps(fields).encode())
    created = json.loads(response)
    identifier = created.get("AccessorID") or created["ID"]
    console.visit(address.format(identifier))
    console.press("Edit")
    api.put(f"/v1/{endpoint}/{identifier}", fields | {"Description": "theirs"})
    console.submit("Save", Description="mine")
    console.shows("Somebody else has changed this")
    assert api.get(f"/v1/{endpoint}/{identifier}")["Description"] == "theirs"
    console.discard()
    console.shows("theirs")
    console.press("Edit")
    console.submit("Save", Description="mine")
    console.shows("Saved")


@pytest.mark.nightly
def test_a_token_with_few_permissions_learns_which_it_lacks(
    browser: Browser, world: World, api: Api
) -> None:
    secret = token_with(api, "banner", 'key "shop/banner" { policy = "read" }')
    with tab(browser, world.url(world.servers()[0])) as console:
        console.visit("federation")
        console.submit("Sign in", Secret="wrong")
        console.shows("The servers do not know this token")
        with console.page.expect_event("load"):
            console.submit("Sign in", Secret=secret)
        for address, text in (
            ("federation", 'It needs operator = "read"'),
            ("tokens", 'It needs acl = "read"'),
            ("services", "your token lacks service:read"),
            ("tokens?accessor=self", 'key "shop/banner"'),
            ("keys?key=shop/leader", "It needs key:read"),
            ("keys?key=shop/banner", "Flags 0"),
        ):
            console.visit(address)
            console.shows(text)
        expect(console.page.get_by_label("Value")).not_to_be_editable()
        assert console.page.context.storage_state() == {"cookies": [], "origins": []}


@pytest.mark.nightly
def test_a_local_token_is_offered_only_the_changes_of_its_datacenter(
    browser: Browser, world: World
) -> None:
    server = world.servers("virginia")[0]
    token = {"Local": True, "Policies": [{"Name": "global-management"}]}
    secret = json.loads(world.api(server, 60.0).put("/v1/acl/token", token))["SecretID"]
    with tab(browser, world.url(server), secret) as console:
        for address, buttons in {
            "keys": 1,
            "keys?dc=frankfurt": 0,
            "tokens": 1,
            "intentions": 0,
        }.items():
            console.visit(address)
            console.settles()
            expect(console.page.get_by_role("button", name="New ")).to_have_count(buttons)


def test_hostile_names_stay_text(console: Console, api: Api) -> None:
    service = {"Service": HOSTILE, "Tags": [HOSTILE]}
    check = {"Name": HOSTILE, "ServiceID": HOSTILE, "Status": "critical", "Output": HOSTILE}
    api.put(
        "/v1/catalog/register",
        {"Node": HOSTILE, "Address": "10.6.6.6", "Service": service, "Check": check},
    )
    api.put("/v1/session/create", {"Name": HOSTILE})
    api.put("/v1/acl/token", {"Description": HOSTILE})
    stored = {"Key": f"a/../../agent/self{HOSTILE}", "Value": b64encode(b"the right key").decode()}
    api.put("/v1/txn", [{"KV": {"Verb": "set", **stored}}])
    key = quote(stored["Key"], safe="")
    name = quote(HOSTILE, safe="")
    for address in (
        "services",
        f"services?service={name}",
        "nodes",
        f"nodes?node={name}",
        "sessions",
        "tokens",
        f"keys?key={key}",
    ):
        console.visit(address)
        expect(console.page.locator(".card", has_text=HOSTILE).first).to_be_visible()
        assert console.page.locator("main img, main script").count() == 0
    expect(console.page.get_by_label("Value")).to_have_value("the right key")


@pytest.mark.nightly
@pytest.mark.parametrize(
    "name",
    [
        "..",
        *(
            pytest.param(name, marks=pytest.mark.nightly)
            for name in (".", "__proto__", "/a/../..\\?#%2e")
        ),
    ],
)
def test_a_name_never_leads_to_another_object(console: Console, api: Api, name: str) -> None:
    service = {"Service": name, "Port": 666}
    api.put("/v1/catalog/register", {"Node": name, "Address": "10.6.6.7", "Service": service})
    api.put("/v1/config", {"Kind": "service-defaults", "Name": name})
    api.put("/v1/txn", [{"KV": {"Verb": "set", "Key": name, "Flags": 666}}])
    for address, text in (
        ("services?service=", "10.6.6.7:666"),
        ("nodes?node=", "Network distance"),
        ("keys?key=", "Flags 666"),
        ("config-entries?kind=service-defaults&name=", "All instances"),
    ):
        console.visit(address + quote(name, safe=""))
        console.shows(text)
    expect(console.page.get_by_role("heading", name=name, exact=True)).to_be_visible()
    console.press("Delete")
    console.submit("Delete")
    assert name not in [entry["Name"] for entry in api.get("/v1/config/service-defaults")]


@pytest.mark.nightly
def test_config_entries_are_counted_and_open_on_a_kind_that_has_some(
    browser: Browser, world: World, api: Api
) -> None:
    api.put("/v1/config", {"Kind": "service-resolver", "Name": "lonely"})
    secret = token_with(api, "lonely", 'service "lonely" { policy = "read" }')
    with tab(browser, world.url(world.servers()[0]), secret) as console:
        console.visit("config-entries")
        expect(console.page.get_by_role("button", pressed=True)).to_have_text("Service resolver 1")
        defaults = console.page.get_by_role("button", name="Service defaults")
        expect(defaults).to_have_text("Service defaults")  # ACLs may hide some, so no 0.


@pytest.mark.nightly
def test_tokens_are_sorted(console: Console, api: Api) -> None:
    names = ["sorted 2", "Sorted 10", "sorted a", "Sorted B", "sorted c"]
    for name in reversed(names):
        api.put("/v1/acl/token", {"Description": name})
    console.visit("tokens?q=sorted")
    expect(console.page.locator("tbody a")).to_have_text(names)


@pytest.mark.nightly
def test_the_graph_shows_known_traffic_where_it_goes(browser: Browser, world: World) -> None:
    mesh = Mesh(world)
    (here, there, _) = world.gateways()
    prometheus = start_prometheus(mesh, here)
    mesh.intention("kiosk", "*", "allow")
    for name in ("quotes", "kiosk", "retired", "absent"):
        mesh.configure("service-defaults", name, Protocol="http")
    mesh.configure("service-resolver", "retired", Failover={"*": {"Service": "kiosk"}})
    for name in ("quotes", "archive"):
        mesh.configure("service-resolver", name, Failover={"*": {"Datacenters": ["virginia"]}})
        mesh.service(there, name)
    upstreams = map(upstream, ("quotes", "archive", "retired", "absent"))
    kiosk = scraped_service(mesh, here, "kiosk", *upstreams)
    connect_console(mesh, here)

    def send(name: str, times: int, status: int = 200, delay_ms: int = 0) -> None:
        headers = {"x-respond-status": str(status), "x-respond-after-ms": str(delay_ms)}
        for _ in range(times):
            kiosk.upstreams[name].request("GET", "/", headers=headers)

    # Prometheus must have seen each counter before the traffic that is to be measured.
    for name, instance in (("quotes", "quotes"), ("archive", "archive"), ("retired", "kiosk")):
        kiosk.reaches(name, instance)
    for name, status in (("quotes", 500), ("quotes", 404), ("absent", 200)):
        send(name, 1, status)
    kiosk.admin.api.post("/reset_counters", None)
    await_scrape(mesh, here, "count(envoy_cluster_zone_upstream_rq_xx == 0) >= 4")
    await_scrape(mesh, here, 'count(envoy_cluster_zone_upstream_rq_time_bucket{le="1"}) >= 2')
    forget_samples(mesh, here)
    await_scrape(mesh, here, "envoy_cluster_zone_upstream_rq_xx")
    for status, times in ((200, 39), (404, 6), (500, 15)):
        send("quotes", times, status)
    send("archive", 30)
    send("retired", 3, delay_ms=260)
    send("absent", 3)
    with tab(browser, world.url(here), world.spec.acl.master) as console:
        console.visit("traffic?service=kiosk&period=5m")
        shows = partial(shows_call, console, "kiosk frankfurt")
        # 60 requests in 300 s. Prometheus extrapolates a young counter by up to a scrape.
        shows("quotes virginia", Rate=(0.2, 0.25), Errors="25%", **{"4xx": "10%"})
        shows("archive virginia", Rate=(0.1, 0.125), Errors="0%", State="Healthy")
        expect(console.row("quotes frankfurt")).to_have_count(0)
        shows("retired frankfurt", State="Skipped")
        shows("kiosk frankfurt", p50=(250, 1000), State="Failover")
        shows("absent frankfurt", Errors="100%")
        console.page.evaluate(peers.axe().read_text())
        console.page.emulate_media(color_scheme="dark")
        console.evaluates(VIOLATIONS, [], argument=["wcag2a", "wcag2aa"])
        prometheus.kill()
        shows("quotes virginia", Rate="", State="Configured")
        console.shows("Prometheus cannot be queried")
    mesh.remove(kiosk)


@pytest.mark.nightly
def test_the_graph_of_300_services_stays_legible(console: Console, api: Api) -> None:
    register_callers(api, 300)
    console.visit("traffic?q=team-")
    console.shows("30 worst and busiest of 900 lines")
    console.shows("Lines are the configured upstreams")
    console.evaluates(OVERLAPS, 0)
    console.page.locator(".site", has_text="team-001").press("Enter")
    expect(console.page.locator(".call")).to_have_count(6)
    console.evaluates(OVERLAPS, 0)
    api.put("/v1/catalog/deregister", {"Node": "teams"})


@pytest.mark.nightly
def test_a_node_shows_its_distance_to_others(console: Console, api: Api) -> None:
    for node, position_s in (("frankfurt-app1", 0.0), ("frankfurt-app2", 0.04)):
        coordinate = {"Vec": [position_s, *[0.0] * 7], "Height": 0.001, "Error": 0.1}
        api.put("/v1/coordinate/update", {"Node": node, "Coord": coordinate})
    console.visit("nodes?node=frankfurt-app1")
    expect(console.row("frankfurt-app2")).to_contain_text("42 ms")


@pytest.mark.nightly
def test_a_pod_is_shown_with_its_namespace_and_its_own_address(console: Console, api: Api) -> None:
    register_pod(api, "orders-7d9c6b5f4-x2k8q", "10.244.1.17")
    for address, text in {
        "services?service=orders": "10.244.1.17:8080",
        "nodes?node=k1-virtual": "Kubernetes, no agent",
    }.items():
        console.visit(address)
        console.shows(text)
        for cell in ("orders-7d9c6b5f4-x2k8q", "retail"):
            expect(console.page.get_by_role("cell", name=cell, exact=True).first).to_be_visible()
        expect(console.page.get_by_role("main")).not_to_contain_text("127.0.0.1")


def test_neither_an_unreachable_machine_nor_its_instance_is_green(
    console: Console, world: World
) -> None:
    host = world.add_gateway("virginia", start=False)
    world.start_agent(host)
    agent = world.api(host, 60.0)
    check = {"Name": "courier answers", "TTL": "1h", "Status": "passing"}
    service = {"Name": "courier", "Check": check}
    until(lambda: agent.put("/v1/agent/service/register", service), "it registers", 120, 0.5)
    screens = {
        "nodes?dc=virginia": console.row(host.name),
        f"nodes?dc=virginia&node={host.name}": console.page.locator(".rows", has_text="courier"),
        "services?q=courier": console.row("courier"),
        "services?service=courier": console.row(host.name),
    }

    def all_show(tone: str, *, but_not: str) -> None:
        for address, part in screens.items():
            console.visit(address)
            expect(part.locator(tone).first).to_be_visible()
            expect(part.locator(but_not)).to_have_count(0)

    all_show(".good", but_not=".bad")
    for enable, summary in (("true", "Maintenance"), ("false", "2 passing")):
        agent.put("/v1/agent/service/maintenance/courier", enable=enable)
        expect(console.row(host.name)).to_contain_text(summary)
    world.retire(host)
    all_show(".bad", but_not=".good")
    expect(console.row(host.name)).to_contain_text("Unreachable")
    world.api(world.servers("virginia")[0]).put(f"/v1/agent/force-leave/{host.name}")


@pytest.mark.nightly
def test_enrolled_machines_are_filtered_by_their_state(console: Console) -> None:
    at = "2026-01-05T10:00:00Z"
    rows = (
        MachineSummary("dc1", "s1", ("gateway", "server"), ("9f" * 32,), "", at, "active", ""),
        MachineSummary("dc2", "web7", ("client",), ("3c" * 32,), "3f9a1c07b2e4", at, "revoked", at),
    )
    tones = {"connected": ".good", "unreachable": ".bad", "datacenter-unreachable": ".warn"}
    rows += tuple(replace(rows[0], node=name, contact=MachineContact(name)) for name in tones)
    listed = msgspec.to_builtins(MachineList(rows, managed=True))  # this world has its own CA
    console.page.route("**/v1/operator/machines*", lambda route: route.fulfill(json=listed))
    console.visit("machines")
    expect(console.row("dc2/web7")).to_contain_text("Revoked")
    expect(console.page.get_by_role("main").locator(".notice")).to_have_count(0)
    for name, tone in tones.items():
        expect(console.row(f"dc1/{name}").locator(tone)).to_be_visible()
    console.visit("machines?state=revoked")
    expect(console.row("dc1/s1")).to_have_count(0)


@pytest.mark.nightly
def test_a_peering_is_created_diagnosed_and_deleted(console: Console) -> None:
    console.visit("peers")
    console.press("Generate a token")
    console.page.get_by_label("Our name for the peer").fill("acme")
    console.press("Generate")
    expect(console.page.locator("dialog .copyable code")).not_to_be_empty()
    console.submit("Done")
    console.shows("On a server of the peer acme, run proconsul peering establish")
    console.visit("history")
    expect(console.page.get_by_text("acme: token-unused")).to_be_visible(timeout=60_000)
    console.visit("federation")
    console.shows("Peer acme of frankfurt: Token unused")
    console.follow("Show the peer")
    console.press("Delete")
    console.submit("Delete")
    console.shows("No peers")


@pytest.mark.nightly
def test_ended_findings_do_not_take_the_lanes_of_ongoing_ones(console: Console, api: Api) -> None:
    history = api.get("/v1/internal/federation/history")
    span = {"Began": history["Since"], "Until": history["Until"]}
    findings = [(f"old-{number}", "critical", "ended") for number in range(12)]
    findings += [("cart", "warning", "ongoing"), ("mail", "critical", "ongoing")]
    entries = [
        {**span, "Cause": "service-down", "Name": name, "Severity": severity, "End": end}
        for name, severity, end in findings
    ]
    history["Sites"] = [{"Name": "frankfurt", "Unknown": [], "Entries": entries}]
    console.page.route("**/federation/history*", lambda route: route.fulfill(json=history))
    console.visit("history")
    console.shows("The list below has 2 more")
    labels = console.page.locator(".lanes .lane > span[title]")
    expect(labels).to_contain_text(["mail", "cart", "old-0"])


@pytest.mark.nightly
def test_the_strings_of_a_peer_stay_text_and_fit_a_phone(console: Console) -> None:
    problem = FindingRow.of(
        IMPORT_REFUSED.found(f"we refuse {quoted(HOSTILE * 4)}", remedy=ask_peer("acme"))
    )
    strings = (HOSTILE, "x" * 300)
    row = PeerRow("acme", "fails", "dialer", True, None, None, strings, HOSTILE * 4, strings)
    report = msgspec.to_builtins(PeeringReport((replace(row, problems=(problem,)),)))
    console.page.route("**/peering-status*", lambda route: route.fulfill(json=report))
    console.visit("peers")
    console.shows(HOSTILE)
    expect(console.page.locator("main :is(img, script)")).to_have_count(0)
    expect(console.page.locator("main code")).to_have_text(["proconsul federation status"])
    console.page.evaluate(peers.axe().read_text())
    console.evaluates(VIOLATIONS, [], argument=["wcag2a", "wcag2aa"])
    console.resize(PHONE)
    console.evaluates("document.documentElement.scrollWidth", PHONE["width"])


@pytest.mark.nightly
def test_an_intention_for_a_peer_is_not_one_for_our_service(console: Console, api: Api) -> None:
    sources = [{"Name": "storefront", "Peer": "acme", "Action": "allow"}]
    api.put("/v1/config", {"Kind": "service-intentions", "Name": "archive", "Sources": sources})
    console.visit("intentions?source=storefront&destination=archive")
    console.shows("storefront may not call archive")
    expect(console.row("archive")).to_contain_text("storefront of peer acme")
    console.follow("Config entry")
    console.press("Delete")
    console.submit("Delete")


@pytest.mark.nightly
def test_a_spoke_has_arrows_only_to_its_relay(console: Console, api: Api) -> None:
    path = "/v1/operator/federation/relays"
    arrows = console.page.locator(".map .route.good")
    api.put(path, {"Relays": ["frankfurt"], "AddSpokes": ["singapore"]})
    try:
        console.visit("federation")
        console.shows("via frankfurt")
        expect(console.page.locator(".map .route")).to_have_count(4)
    finally:
        api.put(path, {"Relays": []})
    expect(arrows).to_have_count(6)


@pytest.mark.nightly
def test_a_rotation_of_the_root_is_followed(console: Console, api: Api) -> None:
    console.visit("certificates")
    console.shows("Intermediate of virginia")
    settings = api.get("/v1/connect/ca/configuration")["Config"]
    key = ec.generate_private_key(ec.SECP256R1())
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    changed = settings | {"PrivateKey": pem.decode()}
    api.put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": changed})
    console.shows("Retired")


@pytest.mark.nightly
def test_10000_services_are_scrolled_and_searched_with_few_elements(
    console: Console, api: Api
) -> None:
    register_many(api, 10_000)
    console.visit("services?q=bulk-")
    console.shows("10,000 services")
    console.page.get_by_role("group", name="Services").press("End")
    expect(console.row("bulk-09999")).to_be_in_viewport()
    assert console.page.locator("*").count() < 1500
    console.page.keyboard.press("/")
    console.page.keyboard.press("End")
    console.page.keyboard.type("04711")
    expect(console.page.locator("tbody a")).to_have_text(["bulk-04711"])


@pytest.mark.nightly
def test_a_killed_gateway_turns_red_and_old_responses_show_their_age(
    console: Console, world: World
) -> None:
    console.visit("nodes?dc=singapore")
    console.shows("singapore-app1")
    console.visit("federation")
    expect(console.page.get_by_label("frankfurt to singapore: works")).to_be_visible()
    world.envoy(world.gateways("singapore")[0]).kill()
    failing = console.page.get_by_label("frankfurt to singapore: fails")
    expect(failing.locator(".line")).to_have_css("stroke", "rgb(196, 47, 18)")
    console.shows("singapore-g1: fails")
    console.shows("What to do")
    console.page.evaluate(peers.axe().read_text())
    console.evaluates(VIOLATIONS, [], argument=["wcag2a", "wcag2aa"])
    console.visit("nodes?dc=singapore")
    console.shows("Datacenter singapore does not answer")
    console.shows("You see the answer from")
    console.shows("Test the path to singapore")
    console.shows("singapore-app1")


@pytest.mark.nightly
def test_a_first_visitor_sees_one_cause_the_unknown_services_and_the_history(
    browser: Browser, world: World, api: Api
) -> None:
    rules = """operator = "read"
        node_prefix "" { policy = "read" }
        service_prefix "" { policy = "read" }
        service_prefix "bulk-" { policy = "deny" }
        service_prefix "inventory" { policy = "deny" }"""
    token = token_with(api, "visitor", rules)
    client = world.gateways("frankfurt")[0]
    world.envoy(world.gateways("singapore")[0]).kill()
    with tab(browser, world.url(client), token) as console:
        console.visit("services")
        expect(console.row("shipping")).to_contain_text("singapore: unknown")
        console.shows("It was last seen")
        console.shows("Warning 1+")
        expect(console.row("inventory")).to_have_count(0)
        console.visit("federation")
        expect(console.page.locator(".cause summary")).to_contain_text(["Gateway singapore-g1"])
        console.shows("1 cause")
        console.shows("Affects 4 services in singapore")
        console.shows("checkout → shipping from virginia, no failover")
        expect(console.page.locator(".figures .bad").last).to_have_text("Gateways1 of 3 failing")
        console.visit("servers?dc=singapore")
        expect(console.page.get_by_role("alert")).to_contain_text(["singapore does not answer"])
        console.shows("proconsul mesh why dc:frankfurt dc:singapore")
        expect(console.page.locator(".notice")).to_have_count(1)
        console.follow("See the cause")
        console.follow("When did it begin?")
        findings = console.page.get_by_role("table", name="Findings")
        expect(findings).to_contain_text(re.compile(r"singapore.*so far"), timeout=60_000)
        console.page.evaluate(peers.axe().read_text())
        console.evaluates(VIOLATIONS, [], argument=["wcag2a", "wcag2aa"])
    lost = "singapore, not available elsewhere: inventory, shipping"
    status_shows(world, world.servers()[0], 1, lost)


@pytest.mark.nightly
def test_the_page_outlives_its_agent(console: Console, world: World) -> None:
    console.visit("roles")
    console.shows("on-call")
    world.kill_host(world.servers()[0])
    console.shows("The agent does not answer")
    world.start_host(world.servers()[0])
    expect(console.page.get_by_role("alert")).to_have_count(0)
    console.shows("on-call")
