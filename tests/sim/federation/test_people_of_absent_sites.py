"""A removal ends a person's connections even if the site that has signed for her is away.

See docs/design/certificates.md.
"""

from typing import Any
from unittest import mock

import pytest

from proconsul.domain.federation.removed_people import PersonRemoval
from proconsul.domain.mesh.ca.people import CERTIFIED_PEOPLE, CONFIRMATION_S
from proconsul.mesh.envoy.names import datacenter_hint, source_hint
from proconsul.rpc.table import Endpoint, EndpointTable
from proconsul.server.context import ServerContext
from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall, stolen_leaf
from tests.support.simulation.machine import Machine
from tests.support.simulation.people import LEAF, add, delete_token, leaf_of
from tests.support.simulation.services import AddedService

PROMISED_S = 30


def isolate(machine: Machine) -> None:
    federation = machine.federation
    others = [other for other in federation.machines.values() if other is not machine]
    federation.cut([machine], others)
    federation.cut(others, [machine])


@starts_from(two_datacenters)
def test_a_full_member_that_is_away_may_have_signed_any_identity(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    db = AddedService(s1, "db")
    s1.run("intention create billing db")
    hint = source_hint("billing")
    ada = add(s1, "-role admin ada")
    bob = add(s1, "-role admin bob")
    isolate(t1)
    saved = leaf_of(t1, ada, "billing")
    held = federation.until(lambda: HeldCall(saved, db, hint))
    delete_token(s1, ada)

    s1.run("people remove -keep-connections ada")
    federation.sleep(PROMISED_S)
    assert held

    assert "ALL CONNECTIONS OF THE MESH" in s1.run("people remove ada")
    federation.until(lambda: not held, PROMISED_S)
    assert not HeldCall(saved, db, hint)
    assert HeldCall(leaf_of(s1, bob, "billing"), db, hint)


@starts_from(hub_and_branch)
def test_a_branch_that_is_away_loses_only_its_own_connections(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    db = AddedService(s1, "db")
    for source in "dc:dc2/people", "people":
        s1.run(f"intention create {source} db")
    saved = leaf_of(t1, add(s1, "-role dial ada"))
    of_bob = leaf_of(s1, add(s1, "-role dial bob"))
    held = federation.until(lambda: HeldCall(saved, db, datacenter_hint("dc2")))
    at_hub = HeldCall(of_bob, db, source_hint("people"))

    isolate(t1)
    s1.run("people remove ada")
    federation.until(lambda: not held, PROMISED_S)
    assert not HeldCall(saved, db, datacenter_hint("dc2"))
    assert at_hub


@starts_from(hub_and_branch)
def test_a_site_of_an_older_release_keeps_its_connections(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    db = AddedService(s1, "db")
    till = AddedService(t1, "till")
    s1.run("intention create dc:dc2/till db")
    held = federation.until(lambda: HeldCall(stolen_leaf(till), db, datacenter_hint("dc2")))
    find = EndpointTable.find

    def find_as_before(table: EndpointTable, name: str) -> Endpoint:
        return find(table, name.replace("People.Certified", "Unknown.Certified"))

    add(s1, "ada")
    with mock.patch.object(EndpointTable, "find", find_as_before):
        s1.run("people remove ada")
        federation.sleep(PROMISED_S)
    assert held


def three_kinds_of_sites(federation: Federation) -> None:
    two_datacenters(federation)
    federation.add_branch("dc3", u1="server,gateway")


@pytest.mark.ci
@starts_from(three_kinds_of_sites)
def test_sites_that_confirm_keep_their_connections_and_are_asked_only_once(
    federation: Federation,
) -> None:
    s1, t1, u1 = federation.machines.values()
    db = AddedService(s1, "db")
    web = AddedService(t1, "web")
    for source in "dc:dc3/people", "web":
        s1.run(f"intention create {source} db")
    leaf_of(t1, add(s1, "-role dial ada"))
    of_bob = leaf_of(u1, add(s1, "-role dial bob"))
    from_branch = federation.until(lambda: HeldCall(of_bob, db, datacenter_hint("dc3")))
    from_member = federation.until(lambda: HeldCall(stolen_leaf(web), db, source_hint("web")))
    snapshot = federation.snapshot("dc1")

    s1.run("people remove ada")
    federation.sleep(CONFIRMATION_S)
    isolate(t1)
    isolate(u1)
    s1.run(f"snapshot restore {snapshot}")
    assert (
        "No answer came from dc2, dc3" in s1.try_run("people remove -keep-connections eve").output
    )
    federation.sleep(PROMISED_S)
    assert all([from_branch, from_member])


@pytest.mark.parametrize("event", ["restore", pytest.param("reboot", marks=pytest.mark.ci)])
@starts_from(two_datacenters)
def test_the_primary_finishes_a_removal_after_an_interruption(
    federation: Federation, event: str
) -> None:
    s1, t1 = federation.machines.values()
    db = AddedService(s1, "db")
    s1.run("intention create people db")
    snapshot = federation.snapshot("dc1")
    saved = leaf_of(t1, add(s1, "-role dial ada"))
    held = federation.until(lambda: HeldCall(saved, db, source_hint("people")))

    isolate(t1)
    s1.put("/v1/operator/people/remove?name=ada", b"")
    if event == "restore":
        s1.run(f"snapshot restore -access=restore {snapshot}")
    else:
        s1.restart()
    assert held
    federation.until(lambda: not held, PROMISED_S)


@starts_from(two_datacenters)
def test_a_new_primary_closes_the_connections_for_which_the_lost_one_has_signed(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    db = AddedService(t1, "db")
    s1.run("intention create people db")
    saved = leaf_of(s1, add(s1, "-role dial ada"))
    held = federation.until(lambda: HeldCall(saved, db, source_hint("people")))

    isolate(s1)
    federation.promote("dc2", force=True)
    assert held
    t1.run("people remove ada")
    federation.until(lambda: not held, PROMISED_S)
    assert not HeldCall(saved, db, source_hint("people"))


@starts_from(two_datacenters)
def test_a_removal_that_arrives_during_the_signing_leaves_her_without_a_leaf(
    federation: Federation,
) -> None:
    """The site may just have confirmed the removal without this identity, so nothing would close it."""
    s1, _ = federation.machines.values()
    ada = add(s1, "-role dial ada")
    update = ServerContext.update_record

    async def update_after_removal(context: ServerContext, record: Any, *arguments: Any) -> Any:
        if record is CERTIFIED_PEOPLE:
            removal = PersonRemoval("ada", context.unix_ns())
            await context.membership.commit(removal.row(closes=False))
        return await update(context, record, *arguments)

    with mock.patch.object(ServerContext, "update_record", update_after_removal):
        assert b"ada was removed" in s1.http("GET", f"{LEAF}/people", None, ada).body
