"""A branch pays little for the branches that it does not call (ADR 80)."""

from __future__ import annotations

import pytest

from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, FILTER, LISTENER, SECRET
from proconsul.mesh.xds.retirement import next_listener
from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

pytestmark = pytest.mark.slow


def two_branches(federation: Federation) -> None:
    hub_and_branch(federation)
    federation.add_outbound_only("dc3", "-branch", u1="server,gateway")
    federation.sleep(15)


def _configuration(machine: Machine, *units: str) -> dict[tuple[str, ...], bytes]:
    """Returns the resources of these proxies as Envoy gets them."""
    return {
        (unit, kind, name): next_listener(row.body, None, 0).body if kind == LISTENER else row.body
        for unit in units
        for kind in (CLUSTER, ENDPOINT, FILTER, LISTENER, SECRET)
        for name, row in machine.running[unit].program.resources.of_type(kind).items()
    }


@starts_from(two_branches)
def test_a_join_changes_no_envoy_of_a_branch_that_can_still_call_the_new_one(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    u1 = federation["u1"]
    orders = AddedService(s1, "orders")
    till = AddedService(u1, "till", ["orders"])
    s1.run("intention create branches:till orders")
    federation.until(lambda: till.calls(orders, "orders"))
    federation.sleep(5)
    of_hub = _configuration(s1, "gateway")
    of_branch = _configuration(u1, "gateway", "till")
    (v1,) = federation.add_outbound_only("dc4", "-branch", v1="server,gateway")
    federation.sleep(15)
    assert _configuration(s1, "gateway") != of_hub
    assert _configuration(u1, "gateway", "till") == of_branch

    stock = AddedService(v1, "stock")
    scanner = AddedService(u1, "scanner", ["stock.dc4"])
    s1.run("intention create dc:dc3/scanner stock")
    federation.until(lambda: scanner.calls(stock))
    assert u1.dig("stock.service.dc4.consul") == [v1.address]
