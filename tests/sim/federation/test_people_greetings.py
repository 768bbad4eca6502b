"""What a person reads at an SSH entrance: her list, the reasons of refusals, and her sign-in."""

import asyncio
import re
from typing import Any

import pytest

from proconsul.mesh.entrance import wording
from proconsul.mesh.entrance.greeter import ALLOWED_S
from proconsul.mesh.entrance.visit import Obstacle, SshTarget
from proconsul.mesh.intentions import reach
from proconsul.net.http import json_client
from proconsul.server.context import ServerContext
from tests.sim.federation.layouts import starts_from
from tests.support.oidc_support import REDIRECT, Provider
from tests.support.simulation.entrances import Entrance, add_with_key, one_entrance
from tests.support.simulation.federation import Federation
from tests.support.simulation.greetings import Conversation, register
from tests.support.simulation.machine import Machine
from tests.support.simulation.people import CALLBACK, begin

ADA = "ada@example.com"


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Provider:
    provider = Provider()
    monkeypatch.setattr(json_client, "fetch", provider.fetch)
    return provider


def entrances_and_branch(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway", e1="ssh")
    federation.add_datacenter("dc2", t1="server,gateway", e2="ssh")
    federation.add_branch("dc3", u1="server,gateway")


def names_in(screen: str) -> list[str]:
    return re.findall(r"^  (\S.*)", screen, re.MULTILINE)


def denial_of(host: str) -> str:
    return wording.reason(Obstacle.DENIED, SshTarget.parse(host, 1))


def allow(server: Machine, *intentions: str) -> None:
    for arguments in intentions:
        server.run(f"intention create {arguments}")


def add_ada(server: Machine, provider: Provider) -> None:
    """She needs a sign-in. The group `ops` dials as her identity, and `sales` as another."""
    method = {"Name": "staff", "Type": "oidc", "Config": provider.config()}
    server.put("/v1/acl/auth-method", method)
    server.run("people roles -identity contractor -identity seller")
    for group, identity in (("ops", "contractor"), ("sales", "seller")):
        rule = {"BindName": f"people-dial-{identity}", "Selector": f"{group} in list.groups"}
        server.put("/v1/acl/binding-rule", {"AuthMethod": "staff", "BindType": "role", **rule})
    add_with_key(server, f"-identity contractor -sign-in staff {ADA}")
    register(server, "plc", 502)
    allow(server, "contractor plc")


def returned_address(provider: Provider, text: str, **claims: object) -> str:
    """Signs in at the address in the text, and returns where the provider sends her browser."""
    state, code = provider.authorize(re.findall(r"https://\S+", text)[0], **claims)
    return f"{REDIRECT}?state={state}&code={code}"


@starts_from(one_entrance)
def test_she_learns_only_of_what_her_intentions_allow(federation: Federation) -> None:
    server = federation["s1"]
    add_with_key(server, "-identity contractor carl")
    for name, port in (("plc", 502), ("HMI", 80), ("payroll", 5432), ("wiki", 80)):
        register(server, name, port)
    register(server, "ssh", 22, "critical")
    allow(server, *(f"contractor {name}" for name in ("plc", "HMI", "ssh", "gone")), "'*' wiki")
    carl = Conversation(federation["e1"], "carl")

    screen = carl.open()
    assert names_in(screen) == ["hmi.dc1", "plc.dc1", "ssh.dc1 (down)"]
    assert "ssh -N -p 2222 -L 8502:plc.dc1:502 carl@10.0.0.1\n" in screen
    hosts = ("plc", "plc.dc1", "hmi.dc1", "payroll.dc1", "wiki.dc1", "nothing.dc1", "nothing.dc9")
    assert list(filter(carl.is_refused, hosts)) == list(hosts[3:])
    for host in ("gone.dc1", "plc.dc9", "payroll.dc1"):
        assert carl.failure(host) == denial_of(host)
    assert "You may reach ssh.dc1, but it is down" in carl.failure("ssh.dc1")

    allow(server, "contractor '*'", "-deny contractor payroll")
    assert not carl.is_refused("wiki.dc1")
    assert carl.is_refused("payroll.dc1")
    assert carl.failure("nothing.dc1") == denial_of("nothing.dc1")
    assert names_in(carl.type("")) == ["hmi.dc1", "plc.dc1", "ssh.dc1 (down)", "wiki.dc1"]

    for path in ("reach?person=carl", "check?person=carl&target=plc.dc1"):
        assert server.http("GET", f"/v1/entrance/{path}").status == 403
        assert server.http("GET", f"/v1/entrance/{path}", token=carl.token)
        other = path.replace("carl", "eve")
        assert server.http("GET", f"/v1/entrance/{other}", token=carl.token).status == 403


@starts_from(one_entrance)
def test_only_her_own_sign_in_with_her_role_counts_and_the_entrance_gets_no_token(
    federation: Federation, provider: Provider
) -> None:
    server = federation["s1"]
    add_ada(server, provider)
    entrance = Entrance(federation["e1"])
    ada = Conversation(entrance.machine, ADA)
    invitation = ada.open()
    for claims, cause in (
        (
            {"email": "eve@example.com"},
            "failed: you have signed in as eve@example.com, but this key",
        ),
        ({"groups": ["sales"]}, "the role people-dial-contractor"),
        ({"groups": []}, "grants anything"),
    ):
        assert cause in ada.type(returned_address(provider, invitation, **claims))
        invitation = ada.type("login")
    assert "plc" not in ada.type("")

    # Neither kind of sign-in can be finished as the other.
    address = returned_address(provider, invitation)
    state, code = re.findall(r"=([^&]+)", address)
    as_ordinary = {"State": state, "Code": code, "ClientNonce": ADA}
    assert entrance.machine.http("POST", CALLBACK, as_ordinary, ada.token).status == 403
    ordinary = begin(server, provider)
    assert "another client" in ada.type(f"{REDIRECT}?state={ordinary['State']}&code=x")
    body = {"Person": ADA, "State": state, "Code": code}
    assert server.http("POST", "/v1/entrance/callback", body).status == 403
    assert not server.get("/v1/acl/tokens?authmethod=staff")
    assert entrance.request_leaf(ADA).status == 403

    assert names_in(ada.type(address, until="Ctrl-C ends")) == ["plc.dc1"]
    assert entrance.request_leaf(ADA)
    [token] = server.get("/v1/acl/tokens?authmethod=staff")
    assert token["SecretID"] not in "".join(ada.responses)

    late = returned_address(provider, ada.type("login", until="Paste"))
    server.run(f"people remove {ADA}")
    body = dict(zip(("State", "Code"), re.findall(r"=([^&]+)", late), strict=True), Person=ADA)
    assert server.http("POST", "/v1/entrance/callback", body, ada.token).status == 403
    add_with_key(server, f"-identity contractor -sign-in staff {ADA}")
    assert entrance.people()[ADA].signed_in_until_s == 0


@pytest.mark.ci
@starts_from(one_entrance)
def test_she_is_told_of_redirects_http_rules_and_ports(federation: Federation) -> None:
    server = federation["s1"]
    add_with_key(server, "-identity contractor carl")
    for name in ("api", "hmi"):
        register(server, name, 8080, external_host="192.0.2.7", external_further_ports=["5900"])
    rule = {"Action": "allow", "HTTP": {"PathPrefix": "/public"}}
    sources = [{"Name": "contractor", "Permissions": [rule]}]
    for entry in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        {"Kind": "service-intentions", "Name": "api", "Sources": sources},
        {"Kind": "service-resolver", "Name": "alias", "Redirect": {"Service": "api"}},
        {"Kind": "service-resolver", "Name": "old", "Redirect": {"Service": "payroll"}},
    ):
        server.put("/v1/config", entry)
    allow(server, "contractor old", "contractor hmi")
    carl = Conversation(federation["e1"], "carl")
    screen = carl.open()
    assert names_in(screen) == ["api.dc1 (only some HTTP requests)", "hmi.dc1"]
    assert re.findall(r"-L \d+:(\S+)", screen) == ["api.dc1:8080", "hmi.dc1:8080", "hmi.dc1:5900"]
    assert carl.failure("api", 5900) == "You may not reach the port 5900 of api, but only: 8080."
    assert list(filter(carl.is_refused, ("api", "alias", "old"))) == ["old"]
    assert "You may reach alias, but" in carl.failure("alias", 8080)

    server.power_off()
    federation.sleep(ALLOWED_S)
    assert not carl.is_refused("old")
    assert "unknown reason" in carl.failure("api")
    assert "is unknown" in carl.type("")


@pytest.mark.nightly
@starts_from(entrances_and_branch)
def test_the_list_covers_all_sites_and_says_what_is_unknown(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = federation["s1"]
    add_with_key(hub, "-identity contractor carl")
    for name in ("s1", "t1", "u1"):
        register(federation[name], "plc", 502)
        register(federation[name], "hmi", 80)
    allow(hub, "contractor plc", "-deny contractor dc:dc1/plc", "dc:dc2/contractor 'dc:dc3/*'")
    at_hub = Conversation(federation["e1"], "carl")
    carl = Conversation(federation["e2"], "carl")
    assert names_in(at_hub.open()) == ["plc.dc2", "plc.dc3"]
    assert names_in(carl.open()) == ["plc.dc2", "hmi.dc3", "plc.dc3"]
    hosts = ("plc.dc1", "hmi.dc2", "hmi.dc3", "plc.dc3")
    assert list(filter(at_hub.is_refused, hosts)) == list(hosts[:3])
    assert list(filter(carl.is_refused, hosts)) == list(hosts[:2])

    with monkeypatch.context() as patch:
        patch.setattr(reach, "REACHED_MAX", 2)
        screen = carl.type("")
    assert names_in(screen) == ["plc.dc2", "plc.dc3"]
    assert "cut short" in screen

    federation.sleep(60)  # until the servers know the names in the branch
    federation["u1"].power_off()
    names = names_in(carl.type(""))
    assert "hmi.dc3 (unknown, because its site does not respond)" in names
    assert names[0] == "plc.dc2"
    assert "The site of plc.dc3 does not respond" in carl.failure("plc.dc3")


@pytest.mark.ci
@starts_from(entrances_and_branch)
def test_a_secondary_does_not_refuse_by_its_outdated_copy(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = federation["s1"]
    add_with_key(hub, "-identity contractor carl")
    carl = Conversation(federation["e2"], "carl")
    assert carl.is_refused("plc.dc1")
    apply = ServerContext.apply

    async def stall_in_secondary(context: ServerContext, *arguments: Any, **options: Any) -> Any:
        if context.datacenter == "dc2":
            await asyncio.Event().wait()
        return await apply(context, *arguments, **options)

    monkeypatch.setattr(ServerContext, "apply", stall_in_secondary)
    allow(hub, "contractor plc")
    federation.sleep(1)
    assert not federation["t1"].get("/v1/connect/intentions?stale")
    assert not carl.is_refused("plc.dc1")


@pytest.mark.ci
@starts_from(entrances_and_branch)
def test_a_sign_in_by_the_browser_holds_at_every_entrance_while_the_primary_is_away(
    federation: Federation, provider: Provider
) -> None:
    hub = federation["s1"]
    add_ada(hub, provider)
    register(federation["t1"], "plc", 502)
    at_hub = Conversation(federation["e1"], ADA)
    ada = Conversation(federation["e2"], ADA)
    at_hub.open()
    redirect = ada.browse("/")
    assert redirect.startswith("HTTP/1.1 303")
    path = returned_address(provider, redirect).removeprefix("http://localhost:8550")
    assert "another client" in at_hub.browse(path)
    assert f"You are signed in as {ADA} until" in ada.browse(path)
    assert ada.browse(path).startswith("HTTP/1.1 403")
    assert names_in(at_hub.read()) == ["plc.dc1", "plc.dc2"]

    hub.power_off()
    assert "plc.dc2" in names_in(ada.open())
    assert Entrance(federation["e2"]).request_leaf(ADA)
    assert list(filter(ada.is_refused, ("plc.dc2", "hmi.dc2"))) == ["hmi.dc2"]
    assert "The sign-in has failed" in ada.type("login")


@pytest.mark.nightly
@starts_from(entrances_and_branch)
def test_for_the_identity_of_a_service_the_called_sites_default_policy_counts(
    federation: Federation,
) -> None:
    hub = federation["s1"]
    register(hub, "web", 80)
    add_with_key(hub, "-identity web -as-service carl")
    carl = Conversation(federation["e1"], "carl", "web")
    assert carl.is_refused("db.dc1")
    assert carl.is_refused("db.dc2")
    federation["t1"].power_off()
    assert not carl.is_refused("db.dc2")
