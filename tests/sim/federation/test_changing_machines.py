"""Machines change their roles, addresses and secrets, and are replaced (docs/design/certificates.md)."""

import asyncio
import json
import re
from itertools import pairwise

import pytest

from proconsul.host.setup import enrolment
from tests.sim.federation.layouts import one_server, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService

S = "server"
G = "gateway"
C = "client"
BOTH = "server,gateway"
EVERY_CHANGE = (C, S, G, BOTH, C, G, S, BOTH, G, C, BOTH, S, C)


def app_in_secondary(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1=BOTH)
    federation.add_datacenter("dc2", t1=BOTH, app=C)


pytestmark = starts_from(app_in_secondary)


def until_whole(federation: Federation) -> None:
    for datacenter in ("dc1", "dc2"):
        federation.until(lambda name=datacenter: federation.has_all_voters(name))
        federation.until(federation.server(datacenter).status)


@pytest.mark.nightly
def test_a_machine_keeps_its_service_through_every_change_of_roles(federation: Federation) -> None:
    assert len(set(pairwise(EVERY_CHANGE))) == 4 * 3
    app = federation["app"]
    t1 = federation["t1"]
    web = AddedService(federation["s1"], "web", ["api"])
    api = AddedService(app, "api")
    t1.run("intention create web api")
    (app.config / "local.hcl").write_text('node_meta { rack = "7" }')
    for roles in EVERY_CHANGE[1:]:
        result = app.change_roles(roles, token=federation.token)
        assert result, result.output
        until_whole(federation)
        federation.until(lambda: web.calls(api, "api"))
        node = t1.get("/v1/catalog/node/app")
        federation.sleep(5)  # Leaders delete the rows of revoked tokens in the background.
        tokens = t1.run("acl token list")
        assert node["Node"]["Meta"]["rack"] == "7"
        for has_role, service, kind in (
            (app.is_server, "consul", "replication"),
            (app.is_gateway, "mesh-gateway", "gateway"),
        ):
            assert (service in node["Services"]) == has_role, roles
            assert (f"{kind} token of enrolled node app" in tokens) == has_role, roles
        assert (
            ("app.dc2" in t1.run("members -wan")) == (app.data / "raft").exists() == app.is_server
        )


@starts_from(one_server)
def test_the_only_server_keeps_its_data_when_it_gains_and_loses_a_role(
    federation: Federation,
) -> None:
    """No other server could give the data back."""
    s1 = federation["s1"]
    s1.put("/v1/kv/kept", b"7")
    for roles in (BOTH, S):
        result = s1.change_roles(roles, token=federation.token)
        assert result, result.output
        assert federation.until(lambda: s1.get("/v1/kv/kept?raw")) == 7
        federation.until(s1.is_ready)


def test_a_machine_cannot_give_itself_a_role(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = federation["app"]
    t1 = federation["t1"]
    invitations = t1.get("/v1/operator/federation/invitations")
    line = federation.invite("dc2", "-role client")
    assert "federation invite -role server -uses 1 dc2" in app.change_roles(S).output
    assert "needs an operator's consent" in app.as_root("setup -dry-run -role server").output
    preview = app.as_root("setup -dry-run -role server", federation.token)
    assert "Create an invitation for one server" in preview.output
    assert len(t1.get("/v1/operator/federation/invitations")) == len(invitations) + 1
    assert "not for a server" in app.change_roles(S, f"-join {line}").output
    assert "the last server" in t1.change_roles(G, f"-join {line}").output
    assert "the last gateway" in t1.change_roles(S, f"-join {line}").output

    sign = enrolment.sign_claim
    of_server = enrolment.read_identity(t1.data)
    monkeypatch.setattr(enrolment, "sign_claim", lambda claim, *_: sign(claim, *of_server))
    assert "only its own roles" in app.change_roles(S, f"-join {line}").output
    monkeypatch.setattr(enrolment, "sign_claim", lambda claim, *own: sign(type(claim)(), *own))
    assert "for another request" in t1.change_roles(S, f"-join {line}").output
    assert t1.status()


def test_a_spent_invitation_gives_no_role_back_and_a_revocation_closes_all(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    new = federation.machine("dc2", "new", G)
    first, second = (federation.invite("dc2", "-role gateway -uses 1") for _ in range(2))
    shared = federation.invite("dc2", "-role client -uses 5")
    snapshot = federation.snapshot("dc1")
    federation.join(new, first)
    for roles, line in ((C, shared), (G, second), (C, shared)):
        assert new.change_roles(roles, f"-join {line}")
    s1.run(f"snapshot restore {snapshot}")
    for line in (first, second):
        assert "used up" in new.change_roles(G, f"-join {line}").output
    s1.run("machines revoke dc2/new")
    assert s1.run("federation invitations").count("revoked") == 3


@pytest.mark.ci
def test_a_gateway_that_adds_the_server_role_founds_its_datacenter(federation: Federation) -> None:
    first = federation.machine("dc3", "u1", G)
    join = f"-join {federation.invite('dc3')}"
    assert first.set_up(join)
    assert first.change_roles(BOTH, join)
    federation.until(first.status)


def test_the_primarys_leader_becomes_a_client_and_no_restore_undoes_that(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s2 = federation.add("dc1", "s2", BOTH)
    until_whole(federation)
    snapshot = federation.snapshot("dc1")
    token = s1.agent.tokens.replication
    result = s1.change_roles(C)
    assert result, result.output
    until_whole(federation)
    s2.run(f"snapshot restore {snapshot}")
    assert not s2.http("GET", "/v1/acl/token/self", token=token)
    until_whole(federation)
    assert [row["Node"] for row in s1.get("/v1/catalog/service/consul")] == ["s2"]


@pytest.mark.nightly
def test_machines_boot_with_new_addresses_and_need_help_only_if_all_do(
    federation: Federation,
) -> None:
    t1 = federation["t1"]
    app = federation["app"]
    for machine in federation.machines.values():
        machine.move()
        federation.sleep(20)
        until_whole(federation)
    t1.move()
    app.move()
    federation.sleep(30)
    assert "-via" in app.as_root("status").output
    assert app.converge(f"-via {t1.address}")
    until_whole(federation)


@pytest.mark.ci
def test_a_name_is_free_as_soon_as_members_does_not_show_it_alive(federation: Federation) -> None:
    t1 = federation["t1"]
    app = federation["app"]
    federation.sleep(5)
    app.power_off()
    federation.until(lambda: t1.try_run("members -status failed"))
    t1.run("force-leave -prune app")
    federation.until(lambda: not t1.get("/v1/catalog/node/app"))
    federation.add("dc2", "app", C)
    app.power_on()
    federation.until(lambda: not app.running, 30)
    until_whole(federation)


@pytest.mark.ci
@pytest.mark.parametrize("has_snapshot", [True, False])
def test_the_only_server_of_a_secondary_is_replaced_under_its_name(
    federation: Federation, has_snapshot: bool
) -> None:
    s1 = federation["s1"]
    app = federation["app"]
    old = federation["t1"]
    app.run("kv put kept yes")
    option = f"-from-snapshot {federation.snapshot('dc2')}" if has_snapshot else "-start-empty"
    old.power_off()
    new = federation.machine("dc2", "t1", BOTH)
    join = f"-join {federation.invite('dc2', '-uses 1')}"
    assert "shows it as alive" in new.set_up(f"{join} {option}").output
    federation.until(lambda: s1.try_run("members -wan -status failed"))
    assert "Add -from-snapshot FILE, or add -start-empty" in new.set_up(join).output
    result = new.set_up(f"{join} {option}")
    assert result, result.output
    until_whole(federation)
    assert bool(app.try_run("kv get kept")) == has_snapshot

    old.power_on()
    federation.until(lambda: "agent" not in old.running, 30)
    until_whole(federation)
    app.run("kv put later yes")
    assert new.run("kv get later") == "yes\n"


def test_a_replaced_only_server_that_reaches_no_other_gets_no_writes_from_a_redirected_client(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    app = federation["app"]
    old = federation["t1"]
    old.power_off()
    federation.until(lambda: s1.try_run("members -wan -status failed"))
    new = federation.machine("dc2", "t1", BOTH)
    app.power_off()
    assert new.set_up(f"-start-empty -join {federation.invite('dc2')}")
    federation.until(new.is_ready)
    s1.power_off()
    federation.cut([old], [new])
    federation.cut([new], [old])
    old.power_on()
    app.power_on()
    federation.sleep(2)
    old.run("kv put early yes")  # It reaches nobody, and works alone after its wait.
    assert app.converge(f"-via {new.address}")
    federation.sleep(15)
    app.try_run("kv put later yes")
    assert old.http("GET", "/v1/kv/later").status == 404


@pytest.mark.nightly
def test_a_client_leaves_a_replaced_server_that_returns_after_a_rotation(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    app = federation["app"]
    old = federation["t1"]
    old.power_off()
    federation.until(lambda: s1.try_run("members -wan -status failed"))
    new = federation.machine("dc2", "t1", BOTH)
    assert new.set_up(f"-start-empty -join {federation.invite('dc2')}")
    assert app.converge(f"-via {new.address}")
    until_whole(federation)
    s1.run("tls ca rotate")
    new.power_off()
    federation.cut([old], [s1])  # The primary would notify it.
    old.power_on()
    app.restart()
    federation.sleep(2)
    assert f"({old.address}:8300): peer's certificate" in app.try_run("kv put early yes").output
    new.power_on()
    federation.until(lambda: app.try_run("kv put later yes"), 45)
    assert old.running
    federation.until(new.is_ready, 5)  # it serves RPC a moment before it opens its HTTP port
    assert new.run("kv get later") == "yes\n"
    federation.heal()
    federation.until(lambda: "agent" not in old.running, 30)
    old.stop("agent", "gateway")
    until_whole(federation)


@pytest.mark.ci
def test_an_only_server_that_starts_alone_accepts_writes_after_15_s(federation: Federation) -> None:
    federation["s1"].power_off()
    (t1 := federation["t1"]).restart()
    federation.until(t1.is_ready, 5)

    async def write_is_held() -> bool:
        await asyncio.sleep(9)
        return t1.agent.core.server.context.store.kv.get("early").value is None

    was_held = t1.spawn(write_is_held())
    federation["app"].run("kv put early yes")
    assert was_held.result()
    assert t1.run("kv get early").strip() == "yes"


@pytest.mark.nightly
def test_the_status_reports_a_replacement_that_a_lost_primary_has_forgotten(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    old = federation.add("dc1", "job", C)
    federation.sleep(5)
    snapshot = federation.snapshot("dc1")
    old.power_off()
    t1.power_off()
    federation.sleep(30)
    federation.add("dc1", "job", C)
    s1.lose_disk()
    t1.power_on()
    federation.rebuild(s1, snapshot)
    federation.until(lambda: "machine-namesake" in s1.status().output)
    old.power_on()
    s1.run(re.findall(r"`proconsul (machines revoke [^`]*-key [^`]*)`", s1.status().output)[0])
    federation.until(lambda: not old.running, 30)
    until_whole(federation)


def test_no_server_starts_empty_beside_a_leader(federation: Federation) -> None:
    new = federation.machine("dc2", "t2", S)
    options = f"-start-empty -join {federation.invite('dc2')}"
    assert "leave -start-empty out" in new.set_up(options).output


@pytest.mark.ci
def test_one_command_rotates_the_gossip_key_and_absent_machines_follow(
    federation: Federation,
) -> None:
    def keys() -> set[str]:
        files = federation.directory.glob("*/data/serf/*.keyring")
        return {key for file in files for key in json.loads(file.read_text())}

    old = keys()
    snapshot = federation.snapshot("dc1")
    federation["app"].power_off()
    federation.sleep(30)
    federation["t1"].run("keyring -rotate")
    federation["s1"].run(f"snapshot restore {snapshot}")
    for machine in federation.machines.values():
        machine.power_off()
        machine.power_on()
    until_whole(federation)
    assert len(keys()) == len(keys() - old) == 1


def test_root_on_a_server_recovers_a_management_token_even_without_the_primary(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    s1.run(
        f"acl token delete -id {s1.get('/v1/acl/token/self')['AccessorID']}",
        token=s1.agent.tokens.replication,
    )
    assert "Only a server" in federation["app"].as_root("acl recover").output
    assert t1.as_root("acl recover")
    federation.token = (t1.config / "tokens/management").read_text().strip()
    assert "recovered by" in s1.run("acl token list")

    federation.sleep(5)
    s1.power_off()
    (t1.config / "tokens/management").unlink()
    result = t1.as_root("acl recover")
    assert "Taking an existing token" in result.output
    assert (t1.config / "tokens/management").read_text().strip() == federation.token
    federation.promote("dc2", force=True)
