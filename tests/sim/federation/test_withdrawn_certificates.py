"""The certificate of a service ends with its grant, and no other one does (docs/design/envoy.md)."""

import pytest

from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.mesh.envoy.names import datacenter_hint, source_hint
from tests.sim.federation.layouts import (
    clients_in_both,
    hub_and_branch,
    server_and_client,
    starts_from,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall, stolen_leaf
from tests.support.simulation.services import AddedService, Service

ENDED_S = 5
WEB = source_hint("web")


def is_authorized(leaf: IssuedCert, callee: Service) -> bool:
    body = {
        "Target": callee.name,
        "ClientCertURI": leaf.service_uri,
        "ClientCertSerial": leaf.serial_number,
    }
    return callee.machine.http("POST", "/v1/agent/connect/authorize", body).json()["Authorized"]


@starts_from(clients_in_both)
def test_a_withdrawal_ends_the_calls_of_one_service_on_one_machine(federation: Federation) -> None:
    s1 = federation["s1"]
    db = AddedService(federation["c1"], "db")
    web = AddedService(federation["c2"], "web", [db.label])
    neighbour = AddedService(federation["c2"], "api", [db.label])
    namesake = AddedService(federation["t1"], "web", [db.label])
    for pair in "web db", "api db", "web api":
        s1.run(f"intention create {pair}")
    federation.until(lambda: all(caller.calls(db) for caller in (web, neighbour, namesake)))
    leaf = stolen_leaf(web)
    held = [HeldCall(leaf, db, WEB), federation.until(lambda: HeldCall(leaf, neighbour, WEB))]
    unrelated = HeldCall(stolen_leaf(neighbour), db, source_hint("api"))
    assert all(held)
    assert is_authorized(leaf, db)

    s1.run("machines withdraw dc2/c2 web")
    federation.sleep(ENDED_S)
    assert not any([*held, web.calls(db), HeldCall(leaf, db), HeldCall(leaf, neighbour)])
    assert all([unrelated, neighbour.calls(db), namesake.calls(db)])

    web.deploy()
    federation.until(lambda: web.calls(db), ENDED_S)
    assert is_authorized(stolen_leaf(web), db)
    assert not any([is_authorized(leaf, db), HeldCall(leaf, db), HeldCall(leaf, neighbour)])


@pytest.mark.parametrize(
    ("where", "owner"),
    [
        ("t1", "t1"),
        pytest.param("s1", "t1", marks=pytest.mark.nightly),
        pytest.param("s1", "s1", marks=pytest.mark.nightly),
    ],
)
@starts_from(hub_and_branch)
def test_a_withdrawal_holds_on_both_sides_of_a_branchs_border(
    federation: Federation, where: str, owner: str
) -> None:
    home = federation[owner].datacenter
    callees = AddedService(federation["s1"], "db"), AddedService(federation["t1"], "till")
    web = AddedService(federation[owner], "web")
    for callee in callees:
        federation["s1"].run(f"intention create dc:{home}/web {callee.name}")

    def calls(leaf: IssuedCert) -> list[HeldCall]:
        return [HeldCall(leaf, callee, datacenter_hint(home)) for callee in callees]

    old = stolen_leaf(web)
    federation.until(lambda: all(calls(old)))
    held = calls(old)
    assert all(held)
    federation[where].run(f"machines withdraw {home}/{owner} web")
    federation.sleep(ENDED_S)
    assert not any([*held, *calls(old)])
    web.deploy()
    federation.sleep(ENDED_S)
    assert all(calls(stolen_leaf(web)))
    assert not any(calls(old))


@starts_from(hub_and_branch)
def test_a_branch_that_misses_a_withdrawal_and_the_next_grant_ends_the_old_token(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    web = AddedService(t1, "web")
    federation.sleep(ENDED_S)
    assert web.is_accepted_by(t1)
    t1.power_off()
    s1.run("machines withdraw dc2/t1 web")
    s1.run("machines grant dc2/t1 web")
    t1.power_on()
    federation.sleep(30)
    assert t1.http("GET", "/v1/acl/token/self", token=web.token).status == 403
    web.deploy()
    federation.sleep(ENDED_S)
    assert web.is_accepted_by(t1)


@starts_from(server_and_client)
def test_a_withdrawal_can_keep_connections_and_an_operators_token_gets_a_new_leaf(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    db = AddedService(s1, "db")
    web = Service(federation["c1"], "web", [db.label])
    s1.run("machines grant c1 web")
    s1.run("intention create web db")
    federation.until(lambda: web.calls(db))
    leaf = stolen_leaf(web)
    held = HeldCall(leaf, db, WEB)
    s1.run("machines withdraw -keep-connections c1 web")
    federation.sleep(ENDED_S)
    assert held
    assert not HeldCall(leaf, db)
    assert web.calls(db)
    s1.run("machines withdraw c1 web")
    federation.sleep(ENDED_S)
    assert not held


@pytest.mark.nightly
@starts_from(clients_in_both)
def test_no_restore_reboot_promotion_or_confinement_revives_a_leaf(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    (u1,) = federation.add_branch("dc3", u1="server,gateway")
    callees = AddedService(s1, "db"), AddedService(t1, "db2"), AddedService(u1, "till")
    for callee in callees:
        s1.run(f"intention create dc:dc1/web {callee.name}")
    withdrawn, kept = (stolen_leaf(AddedService(federation[name], "web")) for name in ("c1", "s1"))
    snapshot = federation.snapshot("dc1")
    hint = datacenter_hint("dc1")
    for event in (
        lambda: s1.run("machines withdraw c1 web"),
        lambda: s1.run(f"snapshot restore -access=restore {snapshot}"),
        s1.restart,
        lambda: federation.until(lambda: federation.promote("dc2")),
        lambda: federation.set_relays("dc2"),
        lambda: federation.confine("dc1"),
    ):
        event()
        federation.sleep(ENDED_S)
        federation.until(lambda: all(HeldCall(kept, callee, hint) for callee in callees))
        assert not any(HeldCall(withdrawn, callee, hint) for callee in callees)
