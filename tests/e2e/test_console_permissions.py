"""The console's menu, its page of machines, and what it offers to each token, on an enrolled client agent."""

import uuid
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing

import pytest
from playwright.sync_api import Browser, Locator, expect

from proconsul import VERSION
from proconsul.domain.acl.viewer import viewer_rules
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.enrolment.machines import Applicant
from proconsul.enrolment.client import enrol
from proconsul.pki import agent_ca
from tests.e2e.console_browser import PHONE, Console, chromium, tab
from tests.interop.acl_support import MASTER, call_json
from tests.interop.agent_support import OURS, Agents, until
from tests.interop.documented_world import DocumentedObjects
from tests.support import peers
from tests.support.blocking import run_blocking

pytestmark = [pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.ci]

MENU = [
    "Overview",
    "Services",
    "Traffic",
    "Machines",
    "Mesh",
    "Troubleshoot",
    "Key-value",
    "Access",
]
ONLY_READING = {
    "Copy", "Details", "Export CSV", "Export JSON", "Run the test", "Show", "Try", "Use another token",
}  # fmt: skip
"""Any other button counts as a change, unless it is a switch of the view."""
CHANGES = {
    "peers": {"Use a token", "Generate a token", "New token", "Delete"},
    "services?service=web": {"New intention", "Edit", "Delete"},
    "machines": {"Invite a machine", "Revoke"},
    "intentions": {"New intention", "Edit", "Delete"},
    "config-entries?kind=proxy-defaults": {"New entry", "Edit", "Delete"},
    "keys?key=app/color": {"New key", "Lock", "Delete", "Save"},
    "sessions": {"New session", "Delete"},
    "tokens": {"New token"},
    "tokens?accessor=self": {"Edit"},
    "policies?name=web": {"New policy", "Edit", "Delete"},
    "policies?name=global-management": {"New policy"},
    "tokens?accessor=00000000-0000-0000-0000-000000000002": {"Edit"},
    "roles": {"New role", "Edit", "Delete"},
    "auth-methods": {"New auth method", "New rule", "Edit", "Delete"},
}


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    peers.chromium()
    with closing(Agents(tmp_path_factory.mktemp("console"))) as running:
        yield running


@pytest.fixture(scope="module")
def world(agents: Agents) -> DocumentedObjects:
    world = DocumentedObjects(agents)
    for path in ("kv/:key", "config", "acl/auth-method", "acl/binding-rule"):
        world.run(f"PUT /v1/{path}")
    world.run("POST /v1/peering/token")
    world.admin("PUT session/create", {"NodeChecks": []})
    world.admin("PUT kv/app/fixed", 1)
    world.admin("PUT connect/intentions/exact?source=shop&destination=db", {"Action": "allow"})
    return world


@pytest.fixture(scope="module")
def browser(world: DocumentedObjects) -> Iterator[Browser]:
    with chromium() as running:
        yield running


def signed_in(
    browser: Browser, world: DocumentedObjects, rules: str = ""
) -> AbstractContextManager[Console]:
    """Opens a tab with a token that has these rules, by default with the management token."""
    secret = MASTER
    if rules:
        policy = world.admin("PUT acl/policy", {"Name": uuid.uuid4().hex, "Rules": rules})
        token = {"Description": "ada", "Policies": [{"ID": policy["ID"]}], "ExpirationTTL": "168h"}
        secret = world.admin("PUT acl/token", token)["SecretID"]
    return tab(browser, f"http://{world.client.address}:8500", secret)


def enrol_client(node: str, line: str) -> None:
    request = agent_ca.signing_request(agent_ca.new_key())
    applicant = Applicant(node, ("client",), ("127.0.0.1", 1), request)
    run_blocking(enrol(InvitationLine.parse(line), applicant, ()))


def menu(console: Console) -> Locator:
    return console.page.get_by_role("navigation", name="Menu").get_by_role("link")


def offers(console: Console, address: str, changes: set[str]) -> None:
    """Waits until a screen is complete, and has buttons for exactly these changes."""
    console.visit(address)
    console.settles()
    script = """(ignored) => [...new Set([...document.querySelectorAll("main button:not([aria-pressed])")]
      .map((button) => button.textContent.trim()))].filter((label) => !ignored.includes(label)).sort()"""
    console.evaluates(script, sorted(changes), argument=list(ONLY_READING))


def reachable_screens(console: Console) -> list[str]:
    """Opens each entry of the menu with the keyboard, and returns the names of its screens."""
    names = []
    for entry in menu(console).all():
        entry.press("Enter")
        expect(entry).to_have_attribute("aria-current", "true")
        links = console.page.locator(".tabs a").all() or [entry]
        names += [link.get_attribute("href").removeprefix("#/") for link in links]
    return names


def test_each_name_gets_the_buttons_that_its_rule_allows(
    browser: Browser, world: DocumentedObjects
) -> None:
    rules = """key_prefix "app/" { policy = "write" }
        key "app/fixed" { policy = "read" }
        service "db" { policy = "read" }
        service_prefix "we" { policy = "read", intentions = "write" }"""
    with signed_in(browser, world, rules) as console:
        console.visit("")
        expect(menu(console)).to_have_text(["Services", "Traffic", "Mesh", "Keys"])
        expect(console.page.locator("h1")).to_have_text("Services")
        offers(console, "keys?key=app/color", {"New key", "Delete", "Save"})
        offers(console, "keys?key=app/fixed", {"New key"})
        expect(console.page.get_by_label("Value")).not_to_be_editable()
        offers(console, "intentions?q=web", {"New intention", "Edit", "Delete"})
        offers(console, "intentions?q=db", {"New intention"})
        offers(console, "config-entries?kind=service-defaults", set())


@pytest.mark.nightly
def test_a_viewer_can_read_every_screen_of_its_menu_and_is_offered_no_change(
    browser: Browser, world: DocumentedObjects
) -> None:
    with signed_in(browser, world, viewer_rules()) as console:
        console.visit("")
        console.shows("Expires in 7 days")
        expect(menu(console)).to_have_text([*MENU[:6], "Sessions"])
        for address in (*reachable_screens(console), "config-entries?kind=service-router"):
            offers(console, address, set())
            expect(console.page.get_by_role("main")).not_to_contain_text("Use another token")


@pytest.mark.nightly
def test_every_change_is_offered_to_a_manager_and_none_to_a_reader_of_everything(
    browser: Browser, world: DocumentedObjects
) -> None:
    with signed_in(browser, world) as console:
        for address, changes in CHANGES.items():
            offers(console, address, changes)
    with signed_in(browser, world, viewer_rules().replace("deny", "read")) as console:
        for address in CHANGES:
            offers(console, address, set())


@pytest.mark.nightly
def test_eight_entries_lead_to_all_screens_on_a_phone(
    browser: Browser, world: DocumentedObjects
) -> None:
    with signed_in(browser, world) as console:
        console.visit("machines")
        console.resize(PHONE)
        console.shows("Connected")
        console.evaluates("document.documentElement.scrollWidth", PHONE["width"])
        expect(menu(console)).to_have_text(MENU)
        assert len(set(reachable_screens(console))) == 22


@pytest.mark.nightly
def test_without_acls_all_is_offered_except_their_screens(browser: Browser, agents: Agents) -> None:
    agent = agents.make(OURS, "open", server=True, bootstrap=True, ui=True).start()
    until(lambda: call_json(agent, "GET", "/v1/status/leader"))
    with tab(browser, f"http://{agent.address}:8500") as console:
        offers(console, "keys", {"New key"})
        expect(menu(console)).to_have_text(MENU[:-1])


@pytest.mark.nightly
def test_a_new_site_is_invited_only_with_its_trust(
    browser: Browser, world: DocumentedObjects
) -> None:
    meta = {"consul-wan-federation": "1"}
    gateway = {"Kind": "mesh-gateway", "Service": "mesh-gateway", "Port": 1, "Meta": meta}
    world.admin("PUT catalog/register", {"Node": "gw", "Address": "127.0.0.1", "Service": gateway})
    until(lambda: world.admin("GET internal/federation-states/mesh-gateways").get("dc1"))
    with signed_in(browser, world) as console:
        console.visit("machines")
        console.press("Invite a machine")
        dialog = console.page.get_by_role("dialog")
        dialog.get_by_label("Datacenter, existing").fill("dc01")
        dialog.get_by_label("Role").select_option("server")
        console.press("Invite")
        console.shows("No datacenter dc01 is known, only dc1. Correct the name")
        dialog.get_by_label("Trust in").select_option("full")
        console.press("Invite")
        console.shows("This invites it as a full member")
        assert "dc01" not in str(world.admin("GET operator/federation/invitations"))
        console.press("Invite anyway")
        console.shows("dc01 is a new datacenter. It is a full member")
    world.admin("PUT catalog/deregister", {"Node": "gw"})


@pytest.mark.nightly
def test_a_machine_is_invited_found_and_revoked(browser: Browser, world: DocumentedObjects) -> None:
    with signed_in(browser, world) as console:
        console.visit("machines")
        expect(console.row("app1")).to_contain_text(f"{world.client.address}{VERSION}Connected")
        console.press("Invite a machine")
        dialog = console.page.get_by_role("dialog")
        dialog.get_by_label("Services that").fill("billing, mail")
        console.press("Invite")
        console.shows("proconsul setup -join - -role client")
        console.shows("dc1 is an existing datacenter. It is a full member")
        enrol_client("web7", dialog.locator(".copyable code").last.inner_text())
        console.submit("Done")
        console.visit("machines?q=billing")
        console.page.reload()
        expect(console.page.locator("tbody tr")).to_contain_text(["Not seen"])
        console.press("Revoke")
        console.submit("Revoke", Type="app1")
        console.shows("Type web7 to revoke it")
        assert "revoked" not in str(world.admin("GET operator/machines"))
        dialog.get_by_role("textbox").fill("web7")
        dialog.get_by_role("textbox").press("Enter")
        console.shows("Arrived in dc1")
        console.shows("proconsul keyring -rotate")
        console.submit("Done")
        expect(console.row("web7")).to_contain_text("Revoked")


@pytest.mark.nightly
def test_the_refusals_of_the_command_hold_in_the_console(
    browser: Browser, world: DocumentedObjects
) -> None:
    refusals = {"server1": "is the last server of dc1", "app1": "run this on another machine"}
    with signed_in(browser, world) as console:
        console.visit("machines")
        for node, refusal in refusals.items():
            console.row(node).get_by_role("button", name="Revoke").click()
            console.submit("Revoke", Type=node)
            expect(console.page.get_by_role("alert")).to_contain_text(refusal)
            expect(console.page.get_by_label("nevertheless")).to_have_count(int(node == "server1"))
            console.press("Cancel")
