"""What the console's buttons do, in the console of a secondary datacenter. All tests share one world."""

import json
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Route, expect

from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.domain.enrolment.devices import DECLARED_META
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.testing.worlds import AclSpec, Api, DatacenterSpec, World, WorldSpec, running_world
from tests.e2e.console_browser import Console, chromium, tab
from tests.e2e.console_world import token_with
from tests.support import peers
from tests.support.issuer_support import Issuer

pytestmark = [pytest.mark.peer, pytest.mark.timeout(200), pytest.mark.ci]

_LISTENERS = [
    {"Name": "http", "Port": 80, "Protocol": "http"},
    {"Name": "tcp", "Port": 81, "Protocol": "tcp"},
]
ENTRIES: dict[str, dict[str, Any]] = {
    "proxy-defaults": {"Name": "global"},
    "mesh": {"Name": "mesh"},
    "service-defaults": {"Protocol": "http"},
    "service-resolver": {"ConnectTimeout": "3s"},
    "service-failover": {"Name": "*", "Mode": "nearest"},
    "service-splitter": {"Splits": [{"Weight": 100}]},
    "service-router": {"Routes": [{"Match": {"HTTP": {"PathPrefix": "/a"}}}]},
    "service-intentions": {"Sources": [{"Name": "shop", "Action": "allow"}]},
    "jwt-provider": {"JSONWebKeySet": {"Remote": {"URI": "https://127.0.0.1:1/keys"}}},
    "exported-services": {"Name": "default"},
    "ingress-gateway": {"Name": "in", "Listeners": [{"Port": 82, "Services": [{"Name": "db"}]}]},
    "terminating-gateway": {"Name": "out", "Services": [{"Name": "legacy"}]},
    "file-system-certificate": {"Certificate": "/etc/web.pem", "PrivateKey": "/etc/web.key"},
    "api-gateway": {"Name": "edge", "Listeners": _LISTENERS},
    "http-route": {
        "Parents": [{"Name": "edge", "SectionName": "http"}],
        "Rules": [{"Services": [{"Name": "web"}]}],
    },
    "tcp-route": {
        "Parents": [{"Name": "edge", "SectionName": "tcp"}],
        "Services": [{"Name": "db"}],
    },
    "gateway-policy": {"Name": "edge"},
    "route-policy": {"RateLimit": {"RequestsPerClient": 100}},
    "datacenter-group": {"Datacenters": ["dc2"]},
    "devices": {
        "Name": "dc2",
        "Devices": [{"Name": "plc", "Address": "192.0.2.7", "Ports": ["502"]}],
    },
    "shared-keys": {"Prefix": "prices/", "Datacenters": ["*"]},
    "acme-certificate": {
        "Name": "ordered",
        "Hostnames": ["shop.example.com"],
        "Directory": "https://127.0.0.1:1/directory",
        "AgreeToTerms": True,
    },
}
"""An entry of each kind that the console edits. The default name is `web`."""


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    peers.chromium()
    datacenters = tuple(DatacenterSpec(name, gateways=0, routed=True) for name in ("dc1", "dc2"))
    spec = WorldSpec(datacenters, acl=AclSpec(), log_level="INFO", agent_config={"ui": True})
    with running_world(spec, ready_s=WAIT_TIMEOUT_S) as running:
        yield running


@pytest.fixture(scope="module")
def browser(world: World) -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture
def primary(world: World) -> Api:
    return world.api(world.servers("dc1")[0], 60.0)


@pytest.fixture
def secondary(world: World) -> Api:
    return world.api(world.servers("dc2")[0], 60.0)


@pytest.fixture
def url(world: World) -> str:
    return world.url(world.servers("dc2")[0])


@pytest.fixture
def console(browser: Browser, world: World, url: str) -> Iterator[Console]:
    with tab(browser, url, world.spec.acl.master) as opened:
        yield opened


def create(api: Api, endpoint: str, **fields: object) -> Any:
    return json.loads(api.put(f"/v1/acl/{endpoint}", fields))


def buttons(console: Console, name: str) -> Locator:
    return console.page.get_by_role("button", name=name, exact=True)


def test_an_intention_that_has_become_a_denial_is_not_deleted_unasked(
    console: Console, primary: Api
) -> None:
    def actions() -> list[str]:
        rows = primary.get("/v1/connect/intentions")
        return [row["Action"] for row in rows if row["SourceName"] == "crawler"]

    console.visit("intentions?q=crawler")  # Other tests leave intentions behind.
    console.settles()
    path = "/v1/connect/intentions/exact?source=crawler&destination=search"
    primary.put(path, {"Action": "allow"})
    console.press("Delete")
    primary.put(path, {"Action": "deny"})
    console.submit("Delete")
    expect(console.page.locator("dialog ins")).to_contain_text(['"Action": "deny"'])
    assert actions() == ["deny"]
    console.submit("Delete anyway")
    console.shows("Deleted the intention")
    assert actions() == []


@pytest.mark.nightly
def test_a_policy_that_has_changed_is_neither_replaced_nor_deleted_unasked(
    console: Console, primary: Api
) -> None:
    path = f"/v1/acl/policy/{create(primary, 'policy', Name='raced')['ID']}"
    console.visit("policies?name=raced")
    console.press("Edit")
    primary.put(path, {"Name": "raced", "Description": "theirs"})
    console.submit("Save", Description="mine")
    expect(console.page.locator("dialog ins")).to_contain_text(["theirs"])
    console.submit("Save anyway")
    expect(console.page.locator(".facts")).to_contain_text("mine")
    console.press("Delete")
    primary.put(path, {"Name": "raced", "Rules": 'operator = "deny"'})
    console.submit("Delete")
    console.shows("Somebody else has changed this")
    assert primary.get(path)["Rules"] == 'operator = "deny"'


@pytest.mark.nightly
def test_a_secondary_edits_every_kind_of_config_entry(
    console: Console, primary: Api, secondary: Api
) -> None:
    assert set(ENTRY_TYPES) - set(ENTRIES) == {"inline-certificate", "bound-api-gateway"}

    def has_status(api: Api, kind: str) -> None:
        if not any(row["Status"].get("Conditions") for row in api.get(f"/v1/config/{kind}")):
            raise Missing(kind)

    for kind, fields in ENTRIES.items():
        owner = secondary if kind == "exported-services" else primary
        owner.put("/v1/config", {"Kind": kind, "Name": "web", **fields})
    for api in (primary, secondary):
        until(lambda api=api: has_status(api, "http-route"), "the route has a status", 60, 0.2)
    for kind, fields in ENTRIES.items():
        name = fields.get("Name", "web")
        console.visit(f"config-entries?kind={kind}&name={name}")
        console.shows(f'"Kind": "{kind}"')
        console.press("Edit")
        shown = json.loads(console.page.get_by_role("textbox", name="Entry").input_value())
        console.submit("Save", Entry=json.dumps(shown | {"Meta": {"edited": kind}}))
        if kind == "devices":  # No machine serves them.
            console.submit("Save anyway")
        console.shows(f"Saved {kind} {name}")
        console.shows(f'"edited": "{kind}"')
    console.visit("config-entries?kind=http-route&name=web")
    console.press("Edit")
    lower = {"kind": "http-route", "name": "web", "rules": ENTRIES["http-route"]["Rules"]}
    console.submit("Save", Entry=json.dumps(lower | {"parents": [{"name": "edje"}]}))
    console.shows('gets no calls from the gateway "edje"')
    console.submit("Save anyway")
    console.shows("Saved http-route web")


@pytest.mark.parametrize(
    "leave", ["Sign out", pytest.param("Use another token", marks=pytest.mark.nightly)]
)
def test_the_token_of_a_login_is_deleted_or_said_to_stay_valid(
    browser: Browser, world: World, url: str, secondary: Api, leave: str
) -> None:
    issuer = Issuer()
    method = leave.lower().replace(" ", "-")
    create(secondary, f"auth-method/{method}", Type="jwt", Config=issuer.config())
    create(secondary, "binding-rule", AuthMethod=method, BindType="service", BindName="web")
    with tab(browser, url) as console:
        console.visit("policies")
        console.press("Use an auth method")
        with console.page.expect_event("load"):
            console.submit("Sign in", Auth=method, JWT=issuer.sign())
        console.page.route("**/acl/logout", lambda route: route.abort(), times=1)
        console.press(leave)
        if leave != "Sign out":
            console.submit("Sign in", Secret=world.spec.acl.master)
        console.shows("Your token may still be valid")
        (token,) = secondary.get("/v1/acl/tokens", authmethod=method)
        with console.page.expect_event("load"):
            console.press("Try again")
        if leave == "Sign out":
            console.shows("You are not signed in")
            console.page.goto(f"{url}/ui/?state=old&error=planted")
            console.shows("This return from the provider is outdated")
            expect(console.page.locator("body")).not_to_contain_text("planted")
    assert token["AccessorID"] not in str(secondary.get("/v1/acl/tokens"))


@pytest.mark.nightly
def test_a_removed_person_learns_that_her_session_has_ended_and_keeps_her_text(
    browser: Browser, world: World, primary: Api
) -> None:
    rules = 'key_prefix "" { policy = "write" }'
    secret = token_with(primary, "ada", rules, Description="person ada")
    primary.kv_put("diary", "old")
    with tab(browser, world.url(world.servers("dc1")[0]), secret) as console:
        console.visit("keys?key=diary")
        console.page.get_by_label("Value").fill("unsaved")
        primary.put("/v1/operator/people/remove", name="ada")
        console.shows("Your session has ended")
        expect(console.page.locator(".menu a")).to_have_count(0)
        console.press("Sign in again")
        console.press("Use an auth method")
        console.submit("Sign in", Auth="absent", JWT="x")
        expect(console.page.get_by_role("alert")).to_contain_text('"absent" not found')
        console.press("Cancel")
        console.press("Sign in again")
        expect(console.page.get_by_label("dc1/diary")).to_have_value("unsaved")
        with console.page.expect_event("load"):
            console.submit("Sign in", Secret=world.spec.acl.master)
        expect(console.page.get_by_label("Value")).to_have_value("old")


@pytest.mark.nightly
def test_a_link_to_a_missing_item_shows_no_other_one(console: Console, secondary: Api) -> None:
    secondary.put("/v1/config", {"Kind": "service-defaults", "Name": "present"})
    create(secondary, "auth-method/present", Type="jwt", Config=Issuer().config())
    secondary.post("/v1/peering/token", {"PeerName": "present"})
    for address, thing in {
        "config-entries?kind=service-defaults&name=gone": "service-defaults",
        "config-entries?kind=gone": "kind of entry",
        "policies?name=gone": "policy",
        "auth-methods?name=gone": "auth method",
        "peers?peer=gone": "peer",
        "nodes?node=gone": "node",
        "keys?key=gone": "key",
        "federation?dc=gone": "datacenter",
        "tokens?accessor=11111111-1111-1111-1111-111111111111": "token",
    }.items():
        console.visit(address)
        console.shows(f"No such {thing}")
        expect(buttons(console, "Delete")).to_have_count(0)


@pytest.mark.nightly
def test_a_failing_row_opens_its_own_instances_with_the_whole_output(
    console: Console, primary: Api, secondary: Api
) -> None:
    output = "dial tcp 10.0.0.1:80: " + "and then " * 30 + "connection refused"
    tags = [f"tag-{number}" for number in range(12)]
    service = {"Service": "cart", "Tags": tags, "Meta": {"owner": "shop"}}
    for api, status in ((primary, "critical"), (secondary, "passing")):
        check = {"Name": "answers", "ServiceID": "cart", "Status": status, "Output": output}
        check["Notes"] = "Ask the shop team"
        node = {"Node": status, "Address": "10.0.0.1"}
        api.put("/v1/catalog/register", {**node, "Service": service, "Check": check})
    for place, state, node_name in (
        ("dc1", "1 of 1 critical", "critical"),
        ("", "1 of 2 critical", "critical"),
        ("dc2", "1 passing", "passing"),
    ):
        console.visit(f"services?q=cart&in={place}")
        console.shows(state)
        console.follow("cart")
        expect(console.page.get_by_role("link", name=node_name, exact=True)).to_be_visible()
        expect(console.page.locator(".output")).to_have_text([output] * (node_name == "critical"))
        expect(console.page.locator(".notes")).to_have_text("Ask the shop team")
        expect(console.row(node_name).locator(".chip")).to_have_text([*tags, "owner=shop"])
        expect(console.page.locator(".heading .chip")).to_have_count(len(tags))


@pytest.mark.nightly
def test_a_policy_that_would_grant_nothing_is_saved_only_on_request(
    console: Console, primary: Api
) -> None:
    console.visit("policies")
    console.press("New policy")
    console.submit("Save", Name="typo", Rules='key "a" { policy = "allow" }')
    console.shows('The rule key "a" has policy = "allow". Write read, list, write or deny.')
    console.submit("Save", Rules='key_prefx "a/" { policy = "read" }', Valid="dc9")
    console.shows('neither allow nor deny anything: "key_prefx"')
    console.submit("Save anyway")
    console.shows("No datacenter dc9 is known")
    assert "typo" not in [policy["Name"] for policy in primary.get("/v1/acl/policies")]
    console.submit("Save", Valid="All datacenters")
    assert not primary.get("/v1/acl/policy/name/typo").get("Datacenters")


@pytest.mark.nightly
def test_a_binding_rule_loses_its_role_only_on_request(console: Console, primary: Api) -> None:
    create(primary, "role", Name="on-call")
    create(primary, "auth-method/staff", Type="jwt", Config=Issuer().config())
    console.visit("roles")
    console.shows("on-call")
    console.visit("auth-methods?dc=dc1&name=staff")
    console.press("New rule")
    console.page.get_by_role("combobox", name="Grants").select_option("role")
    console.submit("Save", With="oncall", Selector="Every login")
    console.shows("No role oncall exists")
    console.submit("Save", With="on-call")
    console.shows("role: on-call")
    console.visit("roles?q=on-call")
    console.press("Edit")
    console.submit("Save", Name="pager")
    console.shows("A binding rule of staff in dc1 names the role on-call")
    assert [role["Name"] for role in primary.get("/v1/acl/roles")].count("on-call") == 1


@pytest.mark.nightly
def test_typed_text_is_discarded_only_on_request_and_never_stored(
    console: Console, secondary: Api
) -> None:
    page = console.page

    def refuses_reload() -> None:
        with page.expect_event("dialog") as asked:
            page.evaluate("setTimeout(() => location.reload())")
        asked.value.dismiss()

    secondary.kv_put("motto", "old")
    console.visit("keys?key=motto")
    console.press("New key")
    page.keyboard.press("Escape")
    expect(page.locator("dialog")).to_have_count(0)
    console.press("New key")
    console.fill(Value="precious")
    for _ in range(3):
        page.keyboard.press("Escape")
        expect(page.get_by_text("Discard what you have typed?")).to_be_visible()
    console.press("Keep editing")
    refuses_reload()
    expect(page.get_by_role("dialog").get_by_role("textbox", name="Value")).to_have_value(
        "precious"
    )
    console.discard()
    expect(page.locator("dialog")).to_have_count(0)
    page.get_by_label("Value").fill("precious")
    refuses_reload()
    expect(page.get_by_label("Value")).to_have_value("precious")
    assert "precious" not in page.evaluate("JSON.stringify([localStorage, sessionStorage])")


@pytest.mark.nightly
def test_a_change_that_is_being_sent_cannot_be_discarded(console: Console, secondary: Api) -> None:
    page = console.page
    held: list[Route] = []
    page.route("**/v1/kv/slow?*cas=*", lambda route: held.append(route))  # noqa: PLW0108 - Playwright marks its handlers
    console.visit("keys")
    console.press("New key")
    console.fill(Key="slow", Value="1")
    for outcome in "Created slow", "Saved slow":
        with page.expect_request("**/v1/kv/slow?*cas=*"):
            console.press("Save")
        page.keyboard.press("Escape")
        console.shows("Sending. This cannot be called back.")
        expect(buttons(console, "Discard")).to_have_count(0)
        expect(page.get_by_role("button", name="Cancel", disabled=False)).to_have_count(0)
        held.pop().continue_()
        console.shows(outcome)
        expect(buttons(console, "Delete")).to_be_visible()
        page.get_by_label("Value").fill(outcome)
    assert secondary.kv_get("slow") == "Created slow"
    console.press("Discard")


@pytest.mark.nightly
def test_shared_keys_say_where_they_are_deleted_and_their_copies_offer_no_change(
    console: Console, primary: Api, secondary: Api
) -> None:
    primary.kv_put("menus/lunch/soup", "pea")
    entry = {"Kind": "shared-keys", "Name": "menus", "Prefix": "menus/lunch/", "Datacenters": ["*"]}
    primary.put("/v1/config", entry)
    until(lambda: secondary.kv_get("menus/lunch/soup"), accept=bool)
    console.visit("keys?key=menus/lunch/soup")
    console.shows("read-only copy of those in dc1")
    expect(console.page.get_by_label("Value")).not_to_be_editable()
    for verb in "Save", "Delete", "Lock", "New key":
        expect(buttons(console, verb)).to_have_count(0)
    console.visit("keys")
    console.press("New key")
    for key in "menus/lunch/salad", "/menus/lunch/salad":
        console.fill(Key="menus/dinner/salad")
        expect(buttons(console, "Save")).to_be_enabled()
        console.fill(Key=key)
        console.shows("read-only copy of those in dc1")
        expect(buttons(console, "Save")).to_be_disabled()
    console.discard()
    for address, verb in ("key=menus/lunch/soup", "Delete"), ("folder=menus/", "Delete folder"):
        console.visit(f"keys?dc=dc1&{address}")
        console.press(verb)
        console.shows("this also deletes the copies in 1 other datacenter: dc2")
        console.press("Cancel")


@pytest.mark.nightly
def test_the_token_in_use_loses_access_only_on_request(
    browser: Browser, world: World, primary: Api
) -> None:
    policy = create(primary, "policy", Name="admins", Rules='acl = "write"')
    role = create(primary, "role", Name="admins", Policies=[{"ID": policy["ID"]}])
    links = {"Policies": [{"Name": "global-management"}], "Roles": [{"ID": role["ID"]}]}
    token = create(primary, "token", **links)
    with tab(browser, world.url(world.servers("dc1")[0]), token["SecretID"]) as console:
        for address, held, question in (
            ("tokens?accessor=self", "global-management", "takes global-management off the token"),
            ("roles?q=admins", "admins", "takes admins off a role of the token"),
        ):
            console.visit(address)
            console.press("Edit")
            console.page.get_by_label(held, exact=True).first.uncheck()
            console.submit("Save")
            console.shows(question)
            console.discard()
        console.visit("policies?name=admins")
        console.press("Edit")
        console.submit("Save", Rules='acl = "read"')
        console.shows("The token that you are using has this policy")
        console.discard()
    assert primary.get(f"/v1/acl/token/{token['AccessorID']}")["Policies"]
    assert primary.get(f"/v1/acl/role/{role['ID']}")["Policies"]


@pytest.mark.nightly
def test_the_token_in_use_gets_a_denial_only_on_request(
    browser: Browser, world: World, primary: Api
) -> None:
    policy = create(primary, "policy", Name="no-acls", Rules='acl = "deny"')
    create(primary, "policy", Name="harmless", Rules='operator = "read"')
    create(primary, "role", Name="guests", Policies=[{"ID": policy["ID"]}])
    role = create(primary, "role", Name="owners", Policies=[{"Name": "global-management"}])
    token = create(primary, "token", Roles=[{"ID": role["ID"]}])
    with tab(browser, world.url(world.servers("dc1")[0]), token["SecretID"]) as console:
        for address, added in (
            ("tokens?accessor=self", "no-acls"),
            ("tokens?accessor=self", "guests"),
            ("roles?q=owners", "no-acls"),
        ):
            console.visit(address)
            console.press("Edit")
            console.page.get_by_label(added, exact=True).check()
            console.submit("Save")
            console.shows("The policy no-acls has a denial")
            console.discard()
        console.press("Edit")
        console.page.get_by_label("harmless").check()
        console.submit("Save")
        console.shows("Saved the role owners")


@pytest.mark.nightly
def test_the_next_login_of_the_user_is_put_at_risk_only_on_request(
    browser: Browser, url: str, secondary: Api
) -> None:
    issuer = Issuer()
    question = "The token that you are using is from admins, so your next login may fail"
    create(secondary, "auth-method/admins", Type="jwt", Config=issuer.config())
    grant = {"BindType": "policy", "BindName": "global-management"}
    rule = create(secondary, "binding-rule", AuthMethod="admins", **grant)
    login = {"AuthMethod": "admins", "BearerToken": issuer.sign()}
    with tab(
        browser, url, json.loads(secondary.post("/v1/acl/login", login))["SecretID"]
    ) as console:
        console.visit("auth-methods?name=admins")
        method_button = console.page.locator(".card:has(.facts)").get_by_role("button", name="Edit")
        rule_button = console.row("Every login").get_by_role("button", name="Edit")
        for button, change in (
            (method_button, {"Configuration": json.dumps(Issuer().config())}),
            (method_button, {"Last day": "2099-01-31"}),
            (rule_button, {"Selector": "nobody in list.groups"}),
            (rule_button, {"With": "builtin/global-read-only"}),
        ):
            button.click()
            console.submit("Save", **change)
            console.shows(question)
            console.discard()
        console.row("Every login").get_by_role("button", name="Delete").click()
        console.submit("Delete")
        console.shows(question)
        console.press("Cancel")
        assert secondary.get(f"/v1/acl/binding-rule/{rule['ID']}") == rule
        for button, outcome in (method_button, "auth method"), (rule_button, "binding rule"):
            button.click()
            console.submit("Save", Description="Our staff")
            console.shows(f"Saved the {outcome}")
        expect(console.row("Every login")).to_contain_text("Our staff")


@pytest.mark.nightly
def test_a_form_that_is_being_sent_takes_neither_input_nor_a_second_save(
    console: Console, primary: Api
) -> None:
    page = console.page
    held: list[Route] = []
    page.route("**/v1/acl/token", lambda route: held.append(route))  # noqa: PLW0108 - Playwright marks its handlers
    console.visit("tokens")
    console.press("New token")
    console.fill(Description="hurried")
    with page.expect_request("**/v1/acl/token"):
        page.get_by_role("button", name="Save").dblclick()
    description = page.get_by_role("textbox", name="Description")
    description.press_sequentially("lost\n")
    page.get_by_label("global-management").click(force=True)
    assert description.input_value() == "hurried"
    assert not page.get_by_label("global-management").is_checked()
    (request,) = held
    request.continue_()
    console.shows("The secret of hurried")
    assert [row["Description"] for row in primary.get("/v1/acl/tokens")].count("hurried") == 1


def register(api: Api, service: str, meta: dict[str, str]) -> None:
    node = {"Node": f"{service}-host", "Address": "192.0.2.9"}
    api.put("/v1/catalog/register", node | {"Service": {"Service": service, "Meta": meta}})


def opens_intention(console: Console, service: str) -> Locator:
    """Opens the dialog on the page of a service, and returns its field for the destination."""
    console.visit(f"services?service={service}")
    console.shows(f"{service}-host")
    console.press("New intention")
    return console.page.get_by_role("textbox", name="Destination")


def test_an_intention_for_a_device_names_its_site_and_its_message_spares_the_menu(
    console: Console, primary: Api, secondary: Api
) -> None:
    register(secondary, "hmi", DECLARED_META)
    expect(opens_intention(console, "hmi")).to_have_value("dc:dc2/hmi")
    console.shows("It applies to hmi only in dc2.")
    console.submit("Save", Source="scada")
    [saved] = [row for row in primary.get("/v1/connect/intentions") if row["SourceName"] == "scada"]
    assert saved["DestinationDatacenter"] == "dc2"
    console.shows("scada → dc:dc2/hmi. It applies to hmi only in dc2.")
    message, menu = (console.page.locator(name).bounding_box() for name in (".message", ".side"))
    assert message
    assert menu
    assert message["x"] >= menu["x"] + menu["width"]


@pytest.mark.parametrize(
    ("branches", "destination", "scope"),
    [([], "till", "in every site"), (["dc2"], "dc:dc2/till", "only in dc2")],
)
def test_an_intention_for_a_service_names_its_site_in_a_branch(
    console: Console, secondary: Api, branches: list[str], destination: str, scope: str
) -> None:
    register(secondary, "till", {})
    row = {
        "Name": "till",
        "Tags": [],
        "Instances": {"dc2": [1, 0, 0]},
        "Unknown": [],
        "Drained": {},
    }
    listing = {
        "Datacenters": [{"Name": "dc2", "Status": "ok"}],
        "Services": [row],
        "Branches": branches,
    }
    console.page.route(
        "**/internal/federation/services*", lambda route: route.fulfill(json=listing)
    )
    expect(opens_intention(console, "till")).to_have_value(destination)
    console.shows(f"It applies to till {scope}")


def test_signing_in_begins_in_the_field_for_the_token(browser: Browser, url: str) -> None:
    with tab(browser, url) as console:
        console.visit("services")
        expect(console.page.get_by_label("Secret ID")).to_be_focused()


def test_a_connection_shows_its_reason_and_its_whole_port(console: Console) -> None:
    row = {
        "Began": "2027-01-10T05:22:25Z",
        "Ended": "2027-01-10T05:22:26Z",
        "Person": "carl",
        "Target": "large-printer.factory1:9100",
        "Outcome": "refused",
        "Reason": "no intention allows contractor to call printer",
        "BytesSent": 0,
        "BytesReceived": 0,
        "Address": "192.168.100.104:33562",
    }
    report = {"Connections": [row], "Gaps": [], "Entrances": [], "Note": ""}
    console.page.route("**/entrance/connections*", lambda route: route.fulfill(json=report))
    console.visit("connections")
    expect(console.row("carl")).to_contain_text("no intention allows contractor")
    lines_of_port = """cell => {
        const range = new Range(), text = cell.lastChild;
        range.setStart(text, text.length - 4);
        range.setEnd(text, text.length);
        return range.getClientRects().length;
    }"""
    target = console.page.get_by_title("large-printer.factory1:9100")
    for width in range(1100, 1400, 10):
        console.resize({"width": width, "height": 860})
        assert target.evaluate(lines_of_port) == 1


@pytest.mark.nightly
def test_a_misspelt_condition_does_not_widen_an_intention(console: Console, primary: Api) -> None:
    console.expected_400.add("internal/config/review")
    primary.put("/v1/config", {"Kind": "service-defaults", "Name": "vault", "Protocol": "http"})
    rules = [{"action": "allow", "http": {"path_prefix": "/public", "methods": ["GET"]}}]
    console.visit("intentions")
    console.press("New intention")
    console.page.get_by_role("combobox", name="Action").select_option("By HTTP request")
    console.submit("Save", Source="guest", Destination="vault", Permissions=json.dumps(rules))
    assert "vault" not in str(primary.get("/v1/connect/intentions"))
    console.shows('unknown field "path_prefix"')


@pytest.mark.nightly
def test_an_entry_of_one_datacenter_names_it(console: Console, secondary: Api) -> None:
    secondary.put("/v1/config", {"Kind": "exported-services", "Name": "default"})
    console.visit("config-entries?kind=exported-services")
    expect(console.page.locator(".heading")).to_contain_text("only in dc2")
    console.press("Edit")
    services = [{"name": "*", "consumers": [{"peer": "amce"}]}]
    console.submit(
        "Save",
        Entry=json.dumps({"kind": "exported-services", "name": "default", "services": services}),
    )
    console.shows('dc2 has no peer "amce"')


@pytest.mark.nightly
def test_the_form_of_an_auth_method_follows_its_type_and_keeps_a_last_day(
    console: Console, primary: Api, url: str
) -> None:
    page = console.page
    console.visit("auth-methods?dc=dc1")
    console.press("New auth method")
    page.get_by_role("combobox", name="Type").select_option("oidc")
    expect(page.locator("dialog .copyable code")).to_have_text(f"{url}/ui/")
    expect(page.locator("[name=TokenLocality] option")).to_have_text(["All datacenters"])
    example = json.loads(page.get_by_role("textbox", name="Configuration").input_value())
    assert example["AllowedRedirectURIs"] == [f"{url}/ui/"]
    console.fill(Configuration=json.dumps(Issuer().config()))
    page.get_by_role("combobox", name="Type").select_option("jwt")
    expect(page.locator("[name=TokenLocality]")).to_have_value("local")
    console.submit("Save", Name="interns", **{"Tokens expire after": "2099-01-31"})
    console.shows("Logins and tokens end2099-0")
    stored = primary.get("/v1/acl/auth-method/interns")
    assert "MaxTokenTTL" not in stored
    assert datetime.fromisoformat(stored["MaxExpirationTime"]) == datetime(2099, 2, 1).astimezone()


@pytest.mark.nightly
def test_the_rules_of_an_intention_outlast_a_switch_of_its_action(console: Console) -> None:
    rules = '[{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]'
    console.visit("intentions")
    console.press("New intention")
    action = console.page.get_by_role("combobox", name="Action")
    action.select_option("By HTTP request")
    console.fill(Source="a", Destination="b", Permissions=rules)
    action.select_option("Allow")
    console.submit("Save")
    console.shows("the rules for HTTP requests are dropped")
    action.select_option("By HTTP request")
    expect(console.page.get_by_role("textbox", name="Permissions")).to_have_value(rules)
    console.discard()


@pytest.mark.nightly
def test_a_binary_key_is_created(console: Console, secondary: Api) -> None:
    console.visit("keys")
    console.press("New key")
    console.page.get_by_role("combobox", name="Encoding").select_option("base64")
    console.submit("Save", Key="blob", Value="not base64!")
    console.shows("The value is not valid Base64")
    console.submit("Save", Value="/wAN")
    assert secondary.get("/v1/kv/blob")[0]["Value"] == "/wAN"


@pytest.mark.nightly
def test_a_new_key_loses_its_leading_slash_as_in_commands(console: Console, secondary: Api) -> None:
    console.visit("keys")
    console.press("New key")
    console.submit("Save", Key="/rooted/a", Value="x")
    assert [key for key in secondary.get("/v1/kv/", keys=1) if "rooted" in key] == ["rooted/a"]


@pytest.mark.nightly
def test_an_intention_is_not_created_twice(console: Console, primary: Api) -> None:
    path = "/v1/connect/intentions/exact?source=twin&destination=till"
    primary.put(path, {"Action": "deny"})
    console.visit("intentions")
    console.press("New intention")
    console.submit("Save", Source="twin", Destination="till")
    console.shows("This intention exists already.")
    rows = primary.get("/v1/connect/intentions")
    assert [row["Action"] for row in rows if row["SourceName"] == "twin"] == ["deny"]
    primary.delete(path)


def test_deleting_a_folder_spares_its_neighbours(console: Console, secondary: Api) -> None:
    for key in ("app", "app/a", "app/b/c", "apple"):
        secondary.kv_put(key, "x")
    console.visit("keys?folder=app/")
    console.press("Delete folder")
    console.shows("This deletes 2 keys in dc2")
    console.submit("Delete")
    assert secondary.get("/v1/kv/app", keys=1) == ["app", "apple"]


@pytest.mark.nightly
@pytest.mark.parametrize(("lifetime", "days"), [("Never", None), ("30d", 30)])
def test_a_new_token_shows_its_secret(
    console: Console, primary: Api, lifetime: str, days: int | None
) -> None:
    console.visit("tokens")
    console.press("New token")
    console.fill(Expires=lifetime)
    console.press("Save")
    secret = console.page.locator("dialog .copyable code").inner_text()
    (token,) = [row for row in primary.get("/v1/acl/tokens") if row["SecretID"] == secret]
    if days is None:
        assert "ExpirationTime" not in token
    else:
        began, ends = (
            datetime.fromisoformat(token[key]) for key in ("CreateTime", "ExpirationTime")
        )
        assert ends - began == timedelta(days=days)


@pytest.mark.nightly
def test_local_tokens_are_written_only_in_their_datacenter(
    console: Console, primary: Api, secondary: Api
) -> None:
    for api, datacenter, offers in ((primary, "dc1", 0), (secondary, "dc2", 1)):
        accessor = create(api, "token", Local=True)["AccessorID"]
        console.visit(f"tokens?dc={datacenter}&accessor={accessor}")
        console.shows(accessor)
        console.settles()
        expect(buttons(console, "Delete")).to_have_count(offers)
    console.visit("tokens?dc=dc1")
    console.press("New token")
    expect(console.page.locator("dialog option")).to_have_text(["All datacenters"])


@pytest.mark.nightly
def test_mistakes_in_json_are_explained(console: Console) -> None:
    console.expected_400.add("internal/config/review")
    console.visit("config-entries?kind=service-defaults")
    console.press("New entry")
    for text, reason in {
        "{\n Kind": '"Entry" is not valid JSON',
        "null": '"Entry" must be JSON in braces',
        '{"Kind": "service-defaults", "Name": "a", "Protokoll": 1}': "invalid config key",
    }.items():
        console.submit("Save", Entry=text)
        expect(console.page.get_by_role("alert")).to_contain_text(reason)


@pytest.mark.nightly
def test_an_unexpected_400_fails_a_test(browser: Browser, world: World, url: str) -> None:
    def send_bad_request() -> None:
        with tab(browser, url, world.spec.acl.master) as console:
            console.visit("keys")
            console.page.evaluate("fetch('/v1/config', {method: 'PUT', body: '['})")
            console.settles()

    with pytest.raises(AssertionError, match="400 for"):
        send_bad_request()
