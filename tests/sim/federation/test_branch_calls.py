"""Calls from and to a branch are explicit (docs/design/branches.md)."""

import re

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService

RULE = "intention create -replace -allow dc:dc2/till dc:dc1/orders"
ALLOW = f"the centre, if the service runs, allow the call with `proconsul {RULE}`"


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_branch_calls_only_after_the_intention_that_the_diagnosis_names(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    orders = AddedService(s1, "orders")
    printer = AddedService(t1, "printer")
    till = AddedService(t1, "till", ["orders", "printer"])
    s1.run("intention create * *")
    federation.until(lambda: till.calls(printer, "printer"))
    federation.until(lambda: ALLOW in " ".join(t1.as_root("status").output.split()))
    assert not till.calls(orders, "orders")
    assert "Denied" in s1.try_run("intention check dc:dc2/till orders").output
    why = s1.try_run("mesh why -datacenter dc2 till orders").output
    assert RULE in " ".join(why.split())
    assert ALLOW in t1.try_run("mesh why till orders").output.partition("Calls fail.")[2]
    s1.run(RULE)
    federation.until(lambda: till.calls(orders, "orders"))
    for machine, verdict in ((s1, "dc:dc1/orders allows the call"), (t1, "cannot tell for dc1")):
        why = machine.try_run("mesh why -datacenter dc2 till orders").output
        assert verdict in why
        assert "with a valid certificate" in why
    assert "which a branch cannot tell" in t1.as_root("status").output
    AddedService(s1, "office", ["printer.dc2", "till"])
    federation.until(lambda: s1.try_run("mesh why office printer"))
    assert "machines grant -branch" in s1.try_run("mesh why office till").output
    assert "add -branch" in s1.try_run("machines grant dc2 till").output
    for command in (
        "list",
        "get dc:dc2/till dc:dc1/orders",
        "match -source dc:dc2/till",
        "match orders",
    ):
        assert "dc:dc2/till" in s1.run(f"intention {command}")
    s1.run("intention delete dc:dc2/till dc:dc1/orders")
    federation.until(lambda: not till.calls(orders, "orders"))
    s1.run("intention create branches:till orders")
    federation.until(lambda: till.calls(orders, "orders"))
    assert "No datacenter dc9" in s1.run("intention create dc:dc9/till orders")
    hints = t1.as_root("services add printer -port 9100 -upstream orders").output
    assert "intention create dc:dc2/printer orders` at the centre" in hints
    s1.run("intention create dc:dc2/printer orders")
    assert re.findall(r"\S+ => \S+", s1.run("federation remove dc2")) == [
        "dc:dc2/printer => orders"
    ]


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_attracts_calls_and_queries_only_while_the_name_is_granted(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    pay = AddedService(t1, "pay")
    web = AddedService(s1, "web", ["pay", "pay.dc2"])
    s1.run("intention create web pay")
    s1.put("/v1/config", {"Kind": "service-failover", "Name": "*", "Mode": "nearest"})
    assert s1.http(
        "POST",
        "/v1/query",
        {"Name": "pay", "Service": {"Service": "pay", "Failover": {"NearestN": 3}}},
    )
    s1.run("machines grant -branch dc2 other")

    def attracts() -> set[bool]:
        answers = (s1.dig(f"pay.{kind}.consul") for kind in ("service", "connect", "query"))
        return {
            web.calls(pay, "pay"),
            *(isinstance(found, list) and bool(found) for found in answers),
        }

    federation.until(lambda: web.calls(pay))
    assert "is a branch" in t1.try_run("machines grant -branch dc2 pay").output
    federation.sleep(15)
    assert attracts() == {False}
    s1.run("machines grant -branch dc2 pay")
    federation.until(lambda: attracts() == {True})
    assert "fail over to dc2 for other, pay" in s1.run("machines list")
    assert "pay" in s1.try_run("federation what-if dc2").output
    snapshot = federation.snapshot("dc1")
    s1.run("machines withdraw -branch dc2 pay")
    federation.until(lambda: attracts() == {False}, 10)
    s1.run(f"snapshot restore -access=restore {snapshot}")
    federation.sleep(15)
    assert attracts() == {False}
    assert web.calls(pay)


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_neither_takes_nor_shares_a_name_that_it_merely_runs(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    local = AddedService(t1, "db")
    central = AddedService(s1, "db")
    till = AddedService(t1, "till", ["db", "db.dc1"])
    s1.run("intention create branches:till db")
    federation.until(lambda: till.calls(local, "db") and till.calls(central))
    assert s1.get("/v1/config/service-failover/db")["Datacenters"] == ["dc1"]
    federation.until(t1.status)
    local.remove()
    federation.sleep(15)
    assert not till.calls(central, "db")
    federation.cut_link("dc1", "dc2")
    AddedService(s1, "api", options="-protocol http")


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_one_branch_calls_another_by_its_granted_name(federation: Federation) -> None:
    s1 = federation["s1"]
    (u1,) = federation.add_branch("dc3", u1="server,gateway")
    stock = AddedService(u1, "stock")
    till = AddedService(federation["t1"], "till", ["stock", "stock.dc3"])
    s1.run("intention create branches:till stock")
    federation.until(lambda: till.calls(stock))
    assert not till.calls(stock, "stock")
    s1.run("machines grant -branch dc3 stock")
    federation.until(lambda: till.calls(stock, "stock"))
