"""The ordinary operation of a branch (docs/design/branches.md)."""

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_the_centre_and_a_branch_call_each_other_and_are_green(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    orders = AddedService(s1, "orders", ["till.dc2"])
    till = AddedService(t1, "till", ["orders.dc1"])
    s1.run("intention create orders till")
    s1.run("intention create dc:dc2/till orders")
    federation.until(lambda: orders.calls(till))
    federation.until(lambda: till.calls(orders))
    federation.until(s1.status)
    federation.until(t1.status)
